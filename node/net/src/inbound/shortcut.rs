//! Connections of a host to itself, in memory.
//!
//! The plain service is a client of its own host. Over a socket, each call would cost four more system calls. These
//! connections arrive at the listener like any other, so TLS, rights and limits apply to them alike.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use client::{BoxFuture, ByteStream, Connector};
use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio_util::either::Either;

use super::accept::Listener;

/// In each direction. A connection keeps what it has once used.
const BUFFER_BYTES: usize = 32 << 10;
/// Connections that wait to be accepted. Further ones wait to connect.
const BACKLOG: usize = 128;

/// Connects to the host's own address in memory, and to all others through the network.
pub struct Shortcut {
    address: String,
    arrivals: mpsc::Sender<DuplexStream>,
    network: Arc<dyn Connector>,
}

/// A listener that also accepts the connections of a [`Shortcut`].
pub struct WithShortcut<L> {
    listener: L,
    arrivals: mpsc::Receiver<DuplexStream>,
    accepted: u64,
}

impl Shortcut {
    /// `listener` is that of `address`. Its `accept` must be safe to cancel.
    pub fn to<L>(address: String, listener: L, network: Arc<dyn Connector>) -> (Self, WithShortcut<L>) {
        let (sender, arrivals) = mpsc::channel(BACKLOG);
        let shortcut = Self {
            address,
            arrivals: sender,
            network,
        };
        let listener = WithShortcut {
            listener,
            arrivals,
            accepted: 0,
        };
        (shortcut, listener)
    }

    /// Whether a connection that was accepted from `remote` came through a shortcut.
    pub fn is_origin_of(remote: SocketAddr) -> bool {
        matches!(remote, SocketAddr::V4(remote) if remote.ip().octets()[0] == 0)
    }
}

impl Connector for Shortcut {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        if address != self.address {
            return self.network.connect(address);
        }
        let (arrivals, (near, far)) = (self.arrivals.clone(), duplex(BUFFER_BYTES));
        Box::pin(async move {
            match arrivals.send(far).await {
                Ok(()) => Ok(Box::new(near) as _),
                Err(_) => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }

    fn resolve_all(&self, address: &str) -> BoxFuture<Vec<String>> {
        self.network.resolve_all(address)
    }
}

impl<L: Listener> Listener for WithShortcut<L> {
    type Stream = Either<L::Stream, DuplexStream>;

    async fn accept(&mut self) -> io::Result<(Self::Stream, SocketAddr)> {
        tokio::select! {
            biased;
            Some(stream) = self.arrivals.recv() => {
                self.accepted += 1;
                Ok((Either::Right(stream), unique_address(self.accepted)))
            }
            accepted = self.listener.accept() => accepted.map(|(stream, remote)| (Either::Left(stream), remote)),
        }
    }
}

/// Connections are told apart by their remote address. No socket has one in 0.0.0.0/8.
fn unique_address(number: u64) -> SocketAddr {
    let [.., a, b, c, high, low] = number.to_be_bytes();
    (Ipv4Addr::new(0, a, b, c), u16::from_be_bytes([high, low])).into()
}

#[cfg(test)]
mod tests {
    use client::TcpConnector;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_the_own_address_is_reached_without_a_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = listener.local_addr().unwrap().to_string();
        let (shortcut, mut listener) = Shortcut::to("own:1".to_owned(), listener, Arc::new(TcpConnector));
        let mut remotes = Vec::new();
        for address in ["own:1", &socket, "own:1"] {
            shortcut
                .connect(address)
                .await
                .unwrap()
                .write_u8(7)
                .await
                .unwrap();
            let (mut stream, remote) = listener.accept().await.unwrap();
            assert_eq!(stream.read_u8().await.unwrap(), 7);
            assert_eq!(matches!(stream, Either::Left(_)), address == socket);
            assert_eq!(Shortcut::is_origin_of(remote), address != socket);
            remotes.push(remote);
        }
        assert_ne!(remotes[0], remotes[2]);
        drop(listener);
        assert!(shortcut.connect("own:1").await.is_err());
    }
}
