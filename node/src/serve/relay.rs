//! Relays a client's connection to a host that the client cannot reach.
//!
//! Only members are dialed, and on the caller's behalf, so the target applies the caller's own rights. Both
//! sockets count as client connections, and each direction has one fixed buffer.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::ByteStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, split};
use tokio::time::timeout;

use crate::host::Host;
use crate::security::{Actor, Secured};

/// For everything up to the first relayed byte.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
/// A DNS name and a port fit.
const ADDRESS_BYTES_MAX: u16 = 512;
/// The first byte of the HTTP/2 preface.
const HTTP2: u8 = b'P';

/// Serves a connection that began with [`wire::RELAY`], until either side closes.
pub(super) async fn serve(host: Host, actor: Actor, remote: SocketAddr, mut caller: Secured) {
    let relaying = async {
        let target = timeout(OPENING_TIMEOUT, open(&host, &actor, remote, &mut caller)).await??;
        let (mut from_caller, mut to_caller) = split(caller);
        let (mut from_target, mut to_target) = split(target);
        tokio::select! {
            biased;
            ended = copy(&mut from_caller, &mut to_target) => ended,
            ended = copy(&mut from_target, &mut to_caller) => ended,
        }
    };
    if let Err(error) = relaying.await {
        tracing::debug!(%remote, %error, "a relayed connection failed");
    }
}

async fn open(
    host: &Host,
    actor: &Actor,
    remote: SocketAddr,
    caller: &mut Secured,
) -> io::Result<Box<dyn ByteStream>> {
    let mut named = vec![0; caller.read_u16().await?.min(ADDRESS_BYTES_MAX).into()];
    caller.read_exact(&mut named).await?;
    let address = str::from_utf8(&named).map_err(io::Error::other)?;
    if !host.map().hosts.values().any(|member| member.address == address) {
        return Err(io::Error::other("no member has this address"));
    }
    let (connections, connection) = (host.connections(), caller.connection());
    let account = connection.account(host, &actor.principal.to_string());
    connection
        .admit_client(host, remote, &account)
        .map_err(io::Error::other)?;
    let (_, connector) = host.connector_for(actor);
    let mut target = connections.count(connector.connect(address).await?, remote);
    connections.leave_reserve(remote).map_err(io::Error::other)?;
    caller.write_u8(wire::RELAY).await?;
    caller.flush().await?;
    // With nested relays, one connection of a client could hold any number between hosts.
    let first @ (wire::CLIENT_STREAM | HTTP2) = caller.read_u8().await? else {
        return Err(io::Error::other("only client streams and gRPC are relayed"));
    };
    target.write_u8(first).await?;
    Ok(Box::new(target))
}
