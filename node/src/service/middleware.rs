//! Middleware around every service of the host's port, which has each request authorized and metered.
//!
//! It ends a call at its `grpc-timeout`, and it confines HTTP/1 to the JSON gateway and `/readyz`: tonic ignores the
//! content type, so a web page could otherwise make a browser call any gRPC method.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use client::BoxFuture;
use client::grpc::{TIMEOUT_HEADER, parse_timeout};
use futures_util::{FutureExt, TryFutureExt};
use godwit_http::connection::Handler;
use godwit_http::{TEXT, failure, gateway, meter, response};
use http::{Request, Response, StatusCode, Version};
use tonic::Code;
use tonic::body::Body;
use tonic::service::Routes;

use super::metering::{self, Schemas};
use crate::host::Host;
use crate::security::{Connection, Denied, authorize};

pub(super) const GATEWAY_PREFIX: &str = "/v1/";
const READY_PATH: &str = "/readyz";
const STORE_PREFIX: &str = "/godwit.store.v1.";

/// All services of a host's own port.
#[derive(Clone)]
pub(crate) struct Router {
    host: Host,
    schemas: Schemas,
    routes: Routes,
}

impl Router {
    pub(super) fn new(host: Host, schemas: Schemas, routes: Routes) -> Self {
        Self {
            host,
            schemas,
            routes,
        }
    }

    /// Answers the requests of one connection.
    pub(crate) fn handler(&self, connection: Arc<Connection>) -> Handler {
        let router = self.clone();
        Box::new(move |request| router.call(&connection, request))
    }

    fn call(
        &self,
        connection: &Arc<Connection>,
        mut request: Request<Body>,
    ) -> BoxFuture<Result<Response<Body>, !>> {
        let is_gateway = request.uri().path().starts_with(GATEWAY_PREFIX);
        let is_store = request.uri().path().starts_with(STORE_PREFIX);
        // Only the metrics' port has the strict checks, and a script must not take these for them.
        let is_strict = request
            .uri()
            .query()
            .is_some_and(|query| query.contains("strict"));
        let is_probe = request.uri().path() == READY_PATH && !is_strict;
        if is_probe || request.version() != Version::HTTP_2 && !is_gateway {
            if connection.is_forbidden_plaintext() {
                return Box::pin(async {
                    Ok(response(
                        StatusCode::BAD_REQUEST,
                        TEXT,
                        format!("{}\n", Denied::Plaintext),
                    ))
                });
            }
            if is_probe {
                let answer = readiness(&self.host);
                return Box::pin(async { Ok(answer) });
            }
            let text = format!(
                "This port serves gRPC over HTTP/2, and JSON under {GATEWAY_PREFIX}. For etcd's API, \
                 see --listen-etcd\n"
            );
            return Box::pin(async { Ok(response(StatusCode::NOT_FOUND, TEXT, text)) });
        }
        if is_gateway || is_store {
            connection.is_application.store(true, Relaxed);
        }
        request.extensions_mut().insert(connection.clone());
        let header = request.headers().get(TIMEOUT_HEADER);
        let timeout = header.and_then(|value| parse_timeout(value.as_bytes()));
        let is_json = is_gateway || !meter::is_grpc(request.headers());
        let drain = is_json.then(|| gateway::drain_later(request.body_mut()));
        let Self {
            host,
            schemas,
            routes,
        } = self.clone();
        let call = authorize(host.clone(), request, move |request| {
            metering::serve(host, schemas, request, routes)
        });
        let call = match timeout {
            None => call.left_future(),
            Some(timeout) => tokio::time::timeout(timeout, call)
                .unwrap_or_else(move |_| {
                    let text = format!("no answer within the deadline of {timeout:?}");
                    let status = failure::Reason::UnknownOutcome.status(Code::DeadlineExceeded, text);
                    // The service would have answered in time, had this host not been slow.
                    let status = failure::redirect_if(status, || true);
                    Ok(match is_gateway {
                        true => failure::json_response(StatusCode::GATEWAY_TIMEOUT, &status),
                        false => status.into_http(),
                    })
                })
                .right_future(),
        };
        Box::pin(async move {
            let mut response = call.await?;
            if is_store {
                failure::complete(response.headers_mut());
            }
            // The wait must not outlast the caller's deadline.
            if let Some(drain) = drain.filter(|_| !response.status().is_success() && timeout.is_none()) {
                drain.await;
            }
            Ok(response)
        })
    }
}

/// Needs no login, like gRPC's health check, and tells no more than that.
fn readiness(host: &Host) -> Response<Body> {
    match host.unready_reason() {
        None => response(StatusCode::OK, TEXT, "ready\n"),
        Some(_) => response(StatusCode::SERVICE_UNAVAILABLE, TEXT, "not ready\n"),
    }
}
