//! What a host's front ends share: the [`meter`] of each call's memory, the [`connection`]s and the JSON [`gateway`] of
//! both APIs, and the small [`server`] of the console and the metrics. It knows no API, host or account of a user.

mod base64_check;
pub mod connection;
mod cork;
pub mod cost;
pub mod failure;
pub mod gateway;
pub mod grpc;
pub mod http2;
pub mod meter;
pub mod server;
pub mod text;

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use tonic::body::Body;

/// A response of any front end.
pub type Response = http::Response<Body>;

/// The content type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";
/// The content type of JSON.
pub const JSON: &str = "application/json";

/// The headers that name the application's user. etcd's gateway takes metadata with a prefix.
const USER_HEADERS: [&str; 2] = ["godwit-user", "grpc-metadata-godwit-user"];
/// Each forwarded call carries its user's id.
const USER_BYTES_MAX: usize = 1_024;

/// The id of the application's user, for access statistics. It grants nothing.
pub fn user_id(headers: &HeaderMap) -> Option<&str> {
    let id = USER_HEADERS.into_iter().find_map(|name| headers.get(name))?;
    id.to_str().ok()?.get(..id.len().min(USER_BYTES_MAX))
}

/// A response with a complete body.
pub fn response(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::new(http_body_util::Full::new(body.into())));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
