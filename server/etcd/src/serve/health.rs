//! `/version`, `/health`, `/livez` and `/readyz`.

use std::time::Duration;

use http::request::Parts;
use http::{Method, Response, StatusCode};
use serde_json::json;
use tokio::time::timeout;
use tonic::body::Body;

use super::gateway::{document, plain};
use crate::codec::decode;
use crate::error::Error;
use crate::front::Binding;
use crate::home::ETCD_VERSION;
use crate::pb::AlarmResponse;
use crate::proto::{Empty, forwarded::Call};

const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn serve(binding: &Binding, request: &Parts) -> Response<Body> {
    let query = request.uri.query().unwrap_or_default();
    match request.uri.path() {
        "/version" | "/health" | "/livez" | "/readyz"
            if ![Method::GET, Method::HEAD].contains(&request.method) =>
        {
            plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n")
        }
        "/version" => document(
            StatusCode::OK,
            &json!({ "etcdserver": ETCD_VERSION, "etcdcluster": "3.5.0" }),
        ),
        "/health" => match problem(binding, query).await {
            None => document(StatusCode::OK, &json!({ "health": "true", "reason": "" })),
            Some(reason) => document(
                StatusCode::SERVICE_UNAVAILABLE,
                &json!({ "health": "false", "reason": reason }),
            ),
        },
        "/livez" => plain(StatusCode::OK, "ok\n"),
        "/readyz" => match problem(binding, "exclude=NOSPACE").await {
            None => plain(StatusCode::OK, "ok\n"),
            Some(reason) => plain(StatusCode::SERVICE_UNAVAILABLE, &format!("{reason}\n")),
        },
        _ => plain(StatusCode::NOT_FOUND, "404 page not found\n"),
    }
}

async fn problem(binding: &Binding, query: &str) -> Option<String> {
    match timeout(CHECK_TIMEOUT, alarm(binding, query)).await {
        Ok(Ok(alarm)) => alarm.map(|name| format!("ALARM {name}")),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("RAFT NO LEADER".to_owned()),
    }
}

async fn alarm(binding: &Binding, query: &str) -> Result<Option<&'static str>, Error> {
    let has = |name, value| {
        query
            .split('&')
            .any(|pair| pair.split_once('=') == Some((name, value)))
    };
    let store = binding.store().await?;
    if has("serializable", "true") {
        return Ok(None);
    }
    let raised: AlarmResponse = decode(store.call(&Call::Alarms(Empty {})).await?.body)?;
    Ok(raised
        .alarms
        .iter()
        .map(|raised| raised.alarm().as_str_name())
        .find(|name| !has("exclude", *name)))
}
