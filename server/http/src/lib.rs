//! HTTP for a host's front ends: the JSON [`gateway`] of both APIs, and the small [`server`] of the console
//! and the metrics. It knows no API, host or user.

pub mod gateway;
pub mod server;

use http::{HeaderValue, StatusCode, header};
use tonic::body::Body;

/// A response of any front end.
pub type Response = http::Response<Body>;

/// The content type of plain text.
pub const TEXT: &str = "text/plain; charset=utf-8";
/// The content type of JSON.
pub const JSON: &str = "application/json";

/// A response with a complete body.
pub fn response(status: StatusCode, content_type: &'static str, body: impl Into<bytes::Bytes>) -> Response {
    let mut response = Response::new(Body::new(http_body_util::Full::new(body.into())));
    *response.status_mut() = status;
    let content_type = HeaderValue::from_static(content_type);
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}
