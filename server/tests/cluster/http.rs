//! One HTTP/1 request on a connection of its own.

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

type Headers<'a> = &'a [(&'static str, &'a str)];

/// `line` is the method and the path, as in `GET /`.
pub(crate) async fn open(address: &str, line: &str, headers: Headers<'_>, body: &str) -> Response<Incoming> {
    let stream = TokioIo::new(TcpStream::connect(address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .body(body.to_owned())
        .unwrap();
    for (name, value) in [("host", address)].iter().chain(headers) {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    sender.send_request(request).await.unwrap()
}

/// The status and the whole body.
pub(crate) async fn fetch(address: &str, line: &str, headers: Headers<'_>, body: &str) -> (u16, String) {
    let (head, body) = open(address, line, headers, body).await.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), String::from_utf8_lossy(&body).into_owned())
}
