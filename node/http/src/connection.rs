//! Serves one connection of a host's port or of an etcd listener, in HTTP/1 or HTTP/2.
//!
//! Nothing here is generic, so that hyper's server is compiled once.

use std::error::Error;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::body::Body;

use crate::cork::cork;
use crate::{Response, http2};

/// What carries a connection.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Socket for S {}

/// Answers each request of a connection.
pub type Handler = Box<dyn Fn(http::Request<Body>) -> BoxFuture<'static, Result<Response, !>> + Send>;

/// Why a connection ended other than by being closed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectionError {
    /// Its socket failed.
    #[error(transparent)]
    Socket(#[from] std::io::Error),
    /// hyper gave it up.
    #[error(transparent)]
    Http(Box<dyn Error + Send + Sync>),
}

/// The limits that all listeners share. Each adds its own timeouts.
pub fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_buf_size(http2::FRAME_BYTES_MAX as usize);
    builder
        .http2()
        .timer(TokioTimer::new())
        .initial_stream_window_size(http2::STREAM_WINDOW_BYTES)
        .initial_connection_window_size(http2::CONNECTION_WINDOW_BYTES)
        .max_frame_size(http2::FRAME_BYTES_MAX)
        .max_concurrent_streams(http2::STREAMS_MAX)
        .max_pending_accept_reset_streams(http2::STREAMS_MAX as usize)
        .max_header_list_size(http2::HEADER_BYTES_MAX);
    builder
}

/// Serves until the connection ends. Once it is `dismissed` it gets a GOAWAY, which lets a client behind a balancer
/// reach another host. Calls in progress go on.
pub fn serve(
    builder: Builder<TokioExecutor>,
    socket: Box<dyn Socket>,
    handler: Handler,
    dismissed: BoxFuture<'static, ()>,
) -> BoxFuture<'static, Result<(), ConnectionError>> {
    let (socket, cork) = cork(socket);
    let service = service_fn(move |request: http::Request<Incoming>| handler(request.map(Body::new)));
    let mut connection = Box::pin(
        builder
            .serve_connection(TokioIo::new(socket), service)
            .into_owned(),
    );
    let connection = async move {
        tokio::select! {
            biased;
            ended = &mut connection => return ended,
            () = dismissed => {}
        }
        connection.as_mut().graceful_shutdown();
        connection.await
    };
    let served = cork.run(connection.boxed());
    Box::pin(async { served.await?.map_err(ConnectionError::Http) })
}
