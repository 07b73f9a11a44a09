//! The HTTP server. A connection carries one request; their number, size and duration are bounded.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::access::Access;
use crate::api;
use crate::gate::{Check, Gate, OpenGate};
use crate::poll::Poller;

/// Further connections wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 64;
const HEAD_BYTES_MAX: usize = 32 << 10;
const HEAD_TIMEOUT: Duration = Duration::from_secs(3);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(20);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Nothing from other origins, nothing inline, and no string is ever parsed as markup.
const CONTENT_POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; \
                              frame-ancestors 'none'; require-trusted-types-for 'script'";
const CHALLENGE: &str = "Basic realm=\"Godwit\", charset=\"UTF-8\"";
const TEXT: &str = "text/plain; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Path, content type and content.
const ASSETS: [(&str, &str, &str); 9] = [
    (
        "/",
        "text/html; charset=utf-8",
        include_str!("../assets/index.html"),
    ),
    ("/console.css", "text/css", include_str!("../assets/console.css")),
    ("/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    ("/main.js", SCRIPT, include_str!("../assets/main.js")),
    ("/dom.js", SCRIPT, include_str!("../assets/dom.js")),
    ("/cluster.js", SCRIPT, include_str!("../assets/cluster.js")),
    ("/heat.js", SCRIPT, include_str!("../assets/heat.js")),
    ("/shard.js", SCRIPT, include_str!("../assets/shard.js")),
    ("/balancer.js", SCRIPT, include_str!("../assets/balancer.js")),
];

/// A console that has its port and does not serve yet.
pub struct Console {
    listener: TcpListener,
    address: SocketAddr,
}

struct Site {
    access: Access,
    gate: Box<dyn Gate>,
    poller: Poller,
}

impl Console {
    /// Listens on `address`. Port 0 takes a free one.
    pub async fn bind(address: &str) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        Ok(Self {
            address: listener.local_addr()?,
            listener,
        })
    }

    /// Serves the cluster of `hosts` on a free loopback port until the returned task is dropped. Also returns
    /// the URL.
    pub async fn start_local(hosts: &[String]) -> io::Result<(String, JoinSet<()>)> {
        let console = Self::bind("127.0.0.1:0").await?;
        let (url, mut task) = (console.url(), JoinSet::new());
        task.spawn(console.serve(hosts.to_vec(), Vec::new(), Box::new(OpenGate)));
        Ok((url, task))
    }

    /// Where a browser finds the console.
    pub fn url(&self) -> String {
        format!("http://{}/", self.address)
    }

    /// Serves the cluster that `hosts` belong to, until the future is dropped. Browsers may address the
    /// console by IP address, as `localhost`, or by one of `allowed_names`.
    pub async fn serve(self, hosts: Vec<String>, allowed_names: Vec<String>, gate: Box<dyn Gate>) {
        let site = Arc::new(Site {
            access: Access::new(&allowed_names),
            poller: Poller::new(hosts, gate.connector()),
            gate,
        });
        tokio::join!(site.poller.run(), self.accept(&site));
    }

    async fn accept(&self, site: &Arc<Site>) {
        let mut connections = JoinSet::new();
        loop {
            if connections.len() == CONNECTIONS_MAX {
                connections.join_next().await;
            }
            match self.listener.accept().await {
                Ok((stream, remote)) => {
                    drop(connections.spawn(site.clone().serve_connection(stream, remote)))
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            }
        }
    }
}

impl Site {
    async fn serve_connection(self: Arc<Self>, stream: TcpStream, remote: SocketAddr) {
        let Ok(Ok((stream, check))) =
            tokio::time::timeout(HEAD_TIMEOUT, self.gate.open(stream, remote)).await
        else {
            return;
        };
        let service =
            service_fn(|request| async { Ok::<_, Infallible>(self.respond(request, &check).await) });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEAD_TIMEOUT)
            .max_buf_size(HEAD_BYTES_MAX)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        drop(tokio::time::timeout(CONNECTION_TIMEOUT, connection).await);
    }

    async fn respond(&self, request: Request<Incoming>, check: &Check) -> Response<Full<Bytes>> {
        if let Err(denied) = self.access.check(&request) {
            return response(denied.status(), TEXT, denied.to_string());
        }
        if let Err((status, text)) = check(request.headers().clone()).await {
            let mut refusal = response(status, TEXT, text);
            refusal
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
            return refusal;
        }
        let path = request.uri().path();
        if let Some((_, kind, content)) = ASSETS.iter().find(|asset| asset.0 == path) {
            return response(StatusCode::OK, kind, *content);
        }
        match self.document(path).await {
            Some(document) => response(StatusCode::OK, "application/json", document.to_string()),
            None => response(StatusCode::NOT_FOUND, TEXT, "Not found."),
        }
    }

    async fn document(&self, path: &str) -> Option<Value> {
        let segments: Vec<_> = path.strip_prefix("/api/")?.split('/').collect();
        let poller = &self.poller;
        poller.note_viewer();
        match segments[..] {
            ["overview"] => Some(api::overview(&poller.state(), poller.now())),
            ["heat", resolution, first, end] => api::heat(
                &poller.state(),
                resolution.parse().ok()?,
                first.parse().ok()?..end.parse().ok()?,
            ),
            ["locate", key] => api::locate(&poller.state(), key),
            ["shard", id] => api::shard(&poller.state(), id.parse().ok()?),
            ["plan", id] => Some(match poller.explain(id.parse().ok()?).await {
                Ok(explanation) => api::message("ExplainReply", &explanation),
                Err(status) => json!({"error": status.message()}),
            }),
            _ => None,
        }
    }
}

fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
        (header::ALLOW, "GET, HEAD"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
