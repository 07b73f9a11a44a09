//! Middleware around every service of the host's port.
//!
//! It reports an expired `grpc-timeout` as `DEADLINE_EXCEEDED`, where tonic would report `CANCELLED`. And it
//! confines HTTP/1 to the JSON gateway: tonic ignores the content type, so a web page could otherwise make a
//! browser call any gRPC method.

use std::sync::Arc;
use std::task::{Context, Poll};

use client::BoxFuture;
use client::grpc::{TIMEOUT_HEADER, parse_timeout};
use http::{Request, Response, StatusCode, Version};
use tonic::Status;
use tonic::body::Body;
use tower::{Layer, Service};

use crate::security::{Connection, Denied};

const GATEWAY_PREFIX: &str = "/v1/";

#[derive(Clone)]
pub(crate) struct MiddlewareLayer;

impl<S> Layer<S> for MiddlewareLayer {
    type Service = Middleware<S>;

    fn layer(&self, inner: S) -> Middleware<S> {
        Middleware(inner)
    }
}

#[derive(Clone)]
pub(crate) struct Middleware<S>(S);

impl<S> Service<Request<Body>> for Middleware<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let is_gateway = request.uri().path().starts_with(GATEWAY_PREFIX);
        if request.version() != Version::HTTP_2 && !is_gateway {
            if let Some(connection) = request.extensions().get::<Arc<Connection>>()
                && connection.is_forbidden_plaintext()
            {
                return Box::pin(async {
                    Ok(text_response(
                        StatusCode::BAD_REQUEST,
                        format!("{}\n", Denied::Plaintext),
                    ))
                });
            }
            let text = format!("This port serves gRPC over HTTP/2, and JSON under {GATEWAY_PREFIX}\n");
            return Box::pin(async { Ok(text_response(StatusCode::NOT_FOUND, text)) });
        }
        let header = request.headers().get(TIMEOUT_HEADER);
        let Some(timeout) = header.and_then(|value| parse_timeout(value.as_bytes())) else {
            return Box::pin(self.0.call(request));
        };
        // Started before tonic's own timer, and polled before it.
        let call = tokio::time::timeout(timeout, self.0.call(request));
        Box::pin(async move {
            call.await.unwrap_or_else(|_| {
                let text = format!("no answer within the deadline of {timeout:?}");
                Ok(match is_gateway {
                    true => text_response(StatusCode::GATEWAY_TIMEOUT, text),
                    false => Status::deadline_exceeded(text).into_http(),
                })
            })
        })
    }
}

fn text_response(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(text));
    *response.status_mut() = status;
    response
}
