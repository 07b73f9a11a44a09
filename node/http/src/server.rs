//! An HTTP/1 server. A connection carries one request; their number, size and duration are bounded.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::FutureExt;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};

const HEAD_BYTES_MAX: usize = 32 << 10;
/// For a TLS handshake, and then for the request's head.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// After a failed accept: descriptors may have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What a connection beyond the limit does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenFull {
    /// Waits for another to end, so that a burst loses no request.
    Wait,
    /// Closes the oldest, so that silent ones keep no probe out.
    CloseOldest,
}

/// Runs `serve` for each connection, until this future is dropped.
pub async fn accept<F>(
    listener: TcpListener,
    connections_max: usize,
    when_full: WhenFull,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let (mut tasks, mut open) = (JoinSet::new(), VecDeque::<AbortHandle>::new());
    loop {
        let Ok((stream, remote)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        while tasks.try_join_next().is_some() {}
        open.retain(|task| !task.is_finished());
        if tasks.len() >= connections_max {
            if when_full == WhenFull::CloseOldest
                && let Some(oldest) = open.pop_front()
            {
                oldest.abort();
            }
            // Frees a descriptor before the next is taken.
            tasks.join_next().await;
        }
        open.push_back(tasks.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, serve(stream, remote))));
    }
}

/// Answers the one request of a connection. Its body is not read.
pub async fn answer<F>(stream: impl AsyncRead + AsyncWrite + Unpin, respond: impl Fn(http::Request<()>) -> F)
where
    F: Future<Output = crate::Response>,
{
    let service = service_fn(move |request| respond(request.map(drop)).map(Ok::<_, !>));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    drop(connection.await);
}
