//! The console's routes and response headers.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use godwit_http::{Response, TEXT, server};
use http::{HeaderValue, Request, StatusCode, header};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::access::Access;
use crate::gate::{Check, Gate, OpenGate, Role};
use crate::poll::Poller;
use crate::{api, collections, search};

const CONNECTIONS_MAX: usize = 64;

/// Nothing from other origins, nothing inline, and no string is ever parsed as markup.
const CONTENT_POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; \
                              frame-ancestors 'none'; require-trusted-types-for 'script'";
const CHALLENGE: &str = "Basic realm=\"Godwit\", charset=\"UTF-8\"";
const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Path, content type and content.
const ASSETS: [(&str, &str, &str); 13] = [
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
    ("/account.js", SCRIPT, include_str!("../assets/account.js")),
    ("/alarms.js", SCRIPT, include_str!("../assets/alarms.js")),
    ("/charts.js", SCRIPT, include_str!("../assets/charts.js")),
    ("/tables.js", SCRIPT, include_str!("../assets/tables.js")),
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
        Self::start_at("127.0.0.1:0", hosts).await
    }

    /// Like [`Self::start_local`], on `address`. There is no login, so it should be a loopback address.
    pub async fn start_at(address: &str, hosts: &[String]) -> io::Result<(String, JoinSet<()>)> {
        let console = Self::bind(address).await?;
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
        let serve = |stream, remote| site.clone().serve_connection(stream, remote);
        let accepting = server::accept(self.listener, CONNECTIONS_MAX, server::WhenFull::Wait, serve);
        tokio::join!(site.poller.run(), site.poller.count_entities(), accepting);
    }
}

impl Site {
    async fn serve_connection(self: Arc<Self>, stream: TcpStream, remote: SocketAddr) {
        let opening = tokio::time::timeout(server::HEAD_TIMEOUT, self.gate.open(stream, remote));
        if let Ok(Ok((stream, check))) = opening.await {
            server::answer(stream, |request| self.respond(request, &check)).await;
        }
    }

    async fn respond(&self, request: Request<()>, check: &Check) -> Response {
        if let Err(denied) = self.access.check(&request) {
            return response(denied.status(), TEXT, denied.to_string());
        }
        let path = request.uri().path();
        let role = match path.starts_with("/api/entity/") {
            true => Role::Operator,
            false => Role::Viewer,
        };
        if let Err((status, text)) = check(request.headers().clone(), role).await {
            let mut refusal = response(status, TEXT, text);
            refusal
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(CHALLENGE));
            return refusal;
        }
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
            ["locate", key] => search::locate(&poller.state(), key),
            ["entity", name] => {
                let (collection, id) = collections::entity_named(&poller.state(), &hex::decode(name).ok()?)?;
                Some(match poller.explain_entity(collection, id).await {
                    Ok(reply) => api::message("ExplainEntityReply", &reply),
                    Err(status) => json!({"refused": status.message()}),
                })
            }
            ["shard", id] => api::shard(&poller.state(), id.parse().ok()?),
            ["plan", id] => Some(match poller.explain(id.parse().ok()?).await {
                Ok(explanation) => api::plan(explanation),
                Err(status) => json!({"error": status.message()}),
            }),
            _ => None,
        }
    }
}

fn response(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = godwit_http::response(status, kind, body);
    let headers = [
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
