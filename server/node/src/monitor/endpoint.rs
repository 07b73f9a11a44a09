//! The HTTP endpoint: `/metrics`, `/healthz`, `/readyz`.

use std::sync::Arc;

use godwit_http::{Response as Answer, TEXT, response, server};
use http::{Method, Request, StatusCode};
use placement::auth::ClusterRole;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::metrics;
use crate::host::{Check, Host, checks, strict_checks};
use crate::security::Port;

/// Connections beyond those being answered. One more closes the oldest, so silent ones keep no probe out.
const WAITING_MAX: usize = 32;

/// Prometheus' text format, in the version that all its readers know.
const METRICS_TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Answers until the host stops.
pub(crate) async fn serve(host: Host, listener: TcpListener) {
    let most = usize::try_from(host.config().monitoring.connections_max).unwrap_or(Semaphore::MAX_PERMITS);
    let room = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
    let context = &host.env().context;
    let answering = |stream, remote| context.scope(answer_one(host.clone(), stream, remote, room.clone()));
    let open_max = most.saturating_add(WAITING_MAX);
    server::accept(listener, open_max, server::WhenFull::CloseOldest, answering).await;
}

async fn answer_one(host: Host, stream: TcpStream, remote: std::net::SocketAddr, room: Arc<Semaphore>) {
    let opening = tokio::time::timeout(
        server::HEAD_TIMEOUT,
        host.accept(Box::new(stream), remote, Port::Web),
    );
    let Ok(Ok(stream)) = opening.await else { return };
    let caller = stream.connection();
    server::answer(stream, move |request| {
        let (host, room, caller) = (host.clone(), room.clone(), caller.clone());
        async move {
            let path = request.uri().path();
            let role = (!["/healthz", "/readyz"].contains(&path)).then_some(ClusterRole::Monitor);
            if !host.config().security.open_metrics
                && let Err(denied) = host.admit_http(&caller, request.headers(), path, role).await
            {
                return plain(denied.http_status(), format!("{denied}\n"));
            }
            let _permit = room.acquire().await;
            answer(&host, &request).await
        }
    })
    .await;
}

async fn answer<B>(host: &Host, request: &Request<B>) -> Answer {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        return plain(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD\n");
    }
    match request.uri().path() {
        "/metrics" => told_metrics(host).await,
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

async fn told_metrics(host: &Host) -> Answer {
    let reading = host.clone();
    match host.blocking(move || metrics::text(&reading)).await {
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
