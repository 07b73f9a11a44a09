//! How a host puts TLS and its roles in front of the console.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use client::{BoxFuture, ByteStream, Connector, TcpConnector};
use http::{HeaderMap, StatusCode};
use tokio::net::TcpStream;

/// What a request needs in a secure cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// For all but the search for an entity.
    Viewer,
    /// For that search, which reveals whether the entity exists.
    Operator,
}

/// Admits one request of a connection, or gives the status and text of its refusal.
pub type Check = Box<dyn Fn(HeaderMap, Role) -> BoxFuture<Result<(), (StatusCode, String)>> + Send + Sync>;
/// A connection that is ready for HTTP.
pub type Opened = (Box<dyn ByteStream>, Check);

/// Guards the console's port, and connects the console to the cluster.
pub trait Gate: Send + Sync {
    /// Does what precedes HTTP on a new connection.
    fn open(&self, stream: TcpStream, remote: SocketAddr) -> BoxFuture<io::Result<Opened>>;

    /// For the console's own calls. It has the host's rights, so a request must have the [`Role`] for the call it causes.
    fn connector(&self) -> Arc<dyn Connector>;
}

/// Plaintext, for everybody.
pub(crate) struct OpenGate;

impl Gate for OpenGate {
    fn open(&self, stream: TcpStream, _: SocketAddr) -> BoxFuture<io::Result<Opened>> {
        let opened: Opened = (Box::new(stream), Box::new(|_, _| Box::pin(async { Ok(()) })));
        Box::pin(async { Ok(opened) })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(TcpConnector)
    }
}
