//! The HTTP endpoint: `/metrics`, `/healthz`, `/readyz`, and etcd's probes.

use std::sync::Arc;

use godwit_http::{Response as Answer, TEXT, response, server};
use http::{Method, Request, StatusCode};
use placement::auth::ClusterRole;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::{Families, Monitored, etcd, metrics};
use crate::host::{Check, Host, checks, strict_checks};
use crate::security::Port;
use crate::upkeep::alarms::Alarms;

/// Connections beyond those being answered. One more closes the oldest, so silent ones keep no probe out.
const WAITING_MAX: usize = 32;

/// Prometheus' text format, in the version that all its readers know.
const METRICS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

type FrontEnd = Option<Arc<dyn Monitored>>;

/// Answers until the host stops.
pub(crate) async fn serve(host: Host, alarms: Alarms, front: FrontEnd, listener: TcpListener) {
    let most = usize::try_from(host.config().monitoring.connections_max).unwrap_or(Semaphore::MAX_PERMITS);
    let room = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
    let context = &host.env().context;
    let answering = |stream, remote| {
        context.scope(answer_one(
            host.clone(),
            alarms.clone(),
            front.clone(),
            stream,
            remote,
            room.clone(),
        ))
    };
    let open_max = most.saturating_add(WAITING_MAX);
    server::accept(listener, open_max, server::WhenFull::CloseOldest, answering).await;
}

async fn answer_one(
    host: Host,
    alarms: Alarms,
    front: FrontEnd,
    stream: TcpStream,
    remote: std::net::SocketAddr,
    room: Arc<Semaphore>,
) {
    let opening = tokio::time::timeout(
        server::HEAD_TIMEOUT,
        host.accept(Box::new(stream), remote, Port::Web),
    );
    let Ok(Ok(stream)) = opening.await else { return };
    let caller = stream.connection();
    server::answer(stream, move |request| {
        let (host, front, room, caller) = (host.clone(), front.clone(), room.clone(), caller.clone());
        let alarms = alarms.clone();
        async move {
            let path = request.uri().path();
            // Probes need no credentials and no TLS: kubeadm's have neither.
            let is_probe = ["/healthz", "/readyz"].contains(&path) || etcd::is_probe(request.uri());
            let role = Some(ClusterRole::Monitor);
            if !is_probe
                && !host.config().security.open_metrics
                && let Err(denied) = host.admit_http(&caller, request.headers(), path, role).await
            {
                return plain(denied.http_status(), format!("{denied}\n"));
            }
            // A probe that waits for a leader must not hold up the others.
            let _permit = if is_probe { None } else { room.acquire().await.ok() };
            answer(&host, alarms, front, &request).await
        }
    })
    .await;
}

async fn answer<B>(host: &Host, alarms: Alarms, front: FrontEnd, request: &Request<B>) -> Answer {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n");
    }
    if let Some(front) = front.clone().filter(|_| etcd::is_probe(request.uri())) {
        return front.probe(request.uri().clone()).await;
    }
    match request.uri().path() {
        "/metrics" => told_metrics(host, alarms, front).await,
        "/healthz" => plain(StatusCode::OK, "ok\n"),
        "/readyz" if is_strict(request) => readiness(&strict_checks(host)),
        "/readyz" => readiness(&checks(host)),
        _ => plain(
            StatusCode::NOT_FOUND,
            "there are /metrics, /healthz and /readyz\n",
        ),
    }
}

fn is_strict<B>(request: &Request<B>) -> bool {
    let mut pairs = request.uri().query().unwrap_or_default().split('&');
    pairs.any(|pair| matches!(pair, "strict" | "strict=" | "strict=1" | "strict=true"))
}

async fn told_metrics(host: &Host, alarms: Alarms, front: FrontEnd) -> Answer {
    let reading = host.clone();
    let collect = move || {
        let mut families = Families::default();
        if let Some(front) = front {
            front.collect(&mut families);
        }
        metrics::text_with(&reading, &alarms, families)
    };
    scraped(host.blocking(collect).await)
}

pub(super) fn scraped(text: prometheus::Result<Vec<u8>>) -> Answer {
    match text {
        Ok(text) => response(StatusCode::OK, METRICS_TEXT, text),
        Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// A line a check, and whether all is well in the status.
fn readiness(checks: &[Check]) -> Answer {
    let line = |check: &Check| match &check.problem {
        None => format!("[+] {}: ok\n", check.name),
        Some(problem) => format!("[-] {}: {problem}\n", check.name),
    };
    let status = match checks.iter().all(|check| check.problem.is_none()) {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    plain(status, checks.iter().map(line).collect::<String>())
}

fn plain(status: StatusCode, text: impl Into<String>) -> Answer {
    response(status, TEXT, text.into())
}
