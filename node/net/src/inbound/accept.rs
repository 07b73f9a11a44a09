//! Accepting connections: without Nagle's delay, and never ended by an error.
//!
//! A host's limit is in `limit`. An accept that fails for want of
//! descriptors or memory is retried after a growing pause; one whose client went away, at once. Were
//! the stream to end on an error, as tonic's own does for some, one burst of clients would stop the
//! host from ever accepting again.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::stream::{self, Stream};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};

/// Keeps firewalls from forgetting an idle connection, and ends one whose peer has vanished.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(15))
    .with_interval(Duration::from_secs(15));
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Where connections come from: a TCP listener, or a simulated one.
pub trait Listener: Send + 'static {
    /// An accepted byte stream.
    type Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static;

    /// Waits for the next connection.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Stream, SocketAddr)>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;

    async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        let (stream, peer) = TcpListener::accept(self).await?;
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
        Ok((stream, peer))
    }
}

/// The listener's connections, each with its remote address. Never ends.
pub fn incoming<L: Listener>(listener: L) -> impl Stream<Item = (L::Stream, SocketAddr)> + Send {
    stream::unfold(listener, |mut listener| async move {
        Some((accept_one(&mut listener).await, listener))
    })
}

async fn accept_one<L: Listener>(listener: &mut L) -> (L::Stream, SocketAddr) {
    let mut pause = PAUSE_MIN;
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) if is_of_one_connection(&error) => {}
            Err(error) => {
                tracing::warn!(%error, pause_ms = pause.as_millis() as u64, "cannot accept connections");
                tokio::time::sleep(pause).await;
                pause = (2 * pause).min(PAUSE_MAX);
            }
        }
    }
}

/// Whether the failure concerns the connection that was being accepted, not the listener.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted, NotConnected};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted | NotConnected
    )
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::pin::pin;

    use futures_util::StreamExt;
    use tokio::io::{DuplexStream, duplex};
    use tokio::time::Instant;

    use super::*;

    const EMFILE: i32 = 24;

    /// Fails as scripted, then accepts for ever.
    struct Scripted(VecDeque<io::Error>);

    impl Listener for Scripted {
        type Stream = DuplexStream;

        async fn accept(&mut self) -> io::Result<(DuplexStream, SocketAddr)> {
            match self.0.pop_front() {
                Some(error) => Err(error),
                None => Ok((duplex(1).0, SocketAddr::from(([127, 0, 0, 1], 1)))),
            }
        }
    }

    #[tokio::test]
    async fn an_accepted_socket_sends_keepalives() {
        let mut listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = Listener::accept(&mut listener).await.unwrap();
        let socket = SockRef::from(&stream);
        assert!(
            socket.keepalive().unwrap() && socket.tcp_keepalive_time().unwrap() < Duration::from_secs(30)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn accepting_outlives_errors_and_backs_off() {
        let out_of_files = || io::Error::from_raw_os_error(EMFILE);
        let errors = VecDeque::from([
            io::ErrorKind::ConnectionAborted.into(),
            out_of_files(),
            out_of_files(),
            io::ErrorKind::ConnectionReset.into(),
            out_of_files(),
        ]);
        let mut connections = pin!(incoming(Scripted(errors)));
        let started = Instant::now();
        connections.next().await.unwrap();
        assert_eq!(started.elapsed(), PAUSE_MIN + 2 * PAUSE_MIN + 4 * PAUSE_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_is_bounded() {
        let errors = (0..20).map(|_| io::Error::from_raw_os_error(EMFILE)).collect();
        let mut connections = pin!(incoming(Scripted(errors)));
        let started = Instant::now();
        connections.next().await.unwrap();
        assert!(started.elapsed() < 20 * PAUSE_MAX, "{:?}", started.elapsed());
    }

    #[tokio::test]
    async fn accepted_sockets_do_not_wait_for_more_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = pin!(incoming(listener));
        let client = TcpStream::connect(address).await.unwrap();
        let (accepted, remote) = connections.next().await.unwrap();
        assert!(accepted.nodelay().unwrap());
        assert_eq!(remote, client.local_addr().unwrap());
    }
}
