//! From an accepted socket to a connection with a principal. Every listener passes through here.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use client::proto::{Greeting, GreetingReply};
use client::{BoxFuture, ByteStream};
use godwit_tls::Identity;
use godwit_tls::rustls::pki_types::CertificateDer;
use placement::auth::Mode;
use tokio::io::AsyncReadExt;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::certificates::Tls;
use super::connection::{Presented, Session};
use super::{Actor, Connection, Denied, Event, Principal, Secured, User};
use crate::host::Host;

/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;
/// For everything up to the first byte of the protocol.
const OPENING_TIMEOUT: Duration = Duration::from_secs(10);
const GREETING_BYTES_MAX: usize = 4 << 10;
const STRANGERS_MAX: usize = 1_024;

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// The host's own address: framed streams, gRPC and JSON.
    Host,
    /// gRPC and JSON.
    Etcd,
    /// HTTP/1 only.
    Web,
}

pub(super) fn accept(
    host: &Host,
    stream: Box<dyn ByteStream>,
    remote: SocketAddr,
    port: Port,
) -> BoxFuture<io::Result<Secured>> {
    let (host, connection) = (host.clone(), register(host, remote, port));
    Box::pin(async move { secure(&host, &connection, port, open(&host, stream, &connection, port)).await })
}

pub(super) fn register(host: &Host, remote: SocketAddr, port: Port) -> Arc<Connection> {
    let (security, connection) = (host.security(), Connection::new(Some(remote)));
    connection.is_web.store(port == Port::Web, SeqCst);
    if security.mode() == Mode::Require {
        let most = (host.connections().counts().limit / 4).clamp(8, STRANGERS_MAX);
        security.connections.add_stranger(&connection, most);
    }
    if security.certificates.is_some() || port == Port::Etcd {
        security.connections.add(&connection);
    }
    connection
}

/// Waits for `opening`, unless the host ends the connection first.
pub(super) async fn secure(
    host: &Host,
    connection: &Arc<Connection>,
    port: Port,
    opening: impl Future<Output = io::Result<(Box<dyn ByteStream>, u8)>>,
) -> io::Result<Secured> {
    let (stream, first) = tokio::select! {
        biased;
        error = connection.closed() => return Err(error),
        opened = timeout(OPENING_TIMEOUT, opening) => opened??,
    };
    let (security, mut secured) = (
        host.security(),
        Secured::new(stream, Some(first), connection.clone()),
    );
    connection.check_again(&security.rights().auth);
    // The gate holds single requests of the others.
    let is_clients = match port {
        Port::Etcd => true,
        Port::Host if connection.is_hosts() => [wire::CLIENT_STREAM, wire::RELAY].contains(&first),
        Port::Host => connection.is_judged(security.mode()),
        Port::Web => false,
    };
    secured.gate = is_clients.then(|| security.gate.clone());
    Ok(secured)
}

pub(super) fn audit_handshake(host: &Host, connection: &Connection, error: &io::Error) {
    if let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref()) {
        host.security().record(
            Event::Refusal,
            &connection.anonymous(),
            "TLS handshake",
            &godwit_tls::explain(cause),
        );
    }
}

/// Returns the stream, and the first byte of its protocol.
async fn open(
    host: &Host,
    mut stream: Box<dyn ByteStream>,
    connection: &Connection,
    port: Port,
) -> io::Result<(Box<dyn ByteStream>, u8)> {
    match (stream.read_u8().await?, &host.security().certificates) {
        (HANDSHAKE, Some(certificates)) => {
            Box::pin(open_tls(host, stream, &certificates.current(), connection, port)).await
        }
        (first, _) => Ok((stream, first)),
    }
}

async fn open_tls(
    host: &Host,
    stream: Box<dyn ByteStream>,
    tls: &Tls,
    connection: &Connection,
    port: Port,
) -> io::Result<(Box<dyn ByteStream>, u8)> {
    let acceptor = TlsAcceptor::from(if port == Port::Web { &tls.http1 } else { &tls.http2 }.clone());
    let accepted = acceptor
        .accept_with(stream, |session| drop(session.read_tls(&mut &[HANDSHAKE][..])))
        .await;
    let stream = accepted.inspect_err(|error| audit_handshake(host, connection, error))?;
    let session = stream.get_ref().1;
    let server_name = session.server_name().map(str::to_owned);
    let mut actor = match session.peer_certificates() {
        Some(chain) => certified(host, connection, tls, chain),
        None => Ok(connection.anonymous()),
    };
    let mut stream: Box<dyn ByteStream> = Box::new(stream);
    let mut first = stream.read_u8().await?;
    if first == wire::GREETING && port == Port::Host {
        let certified =
            actor.map_err(|denied| host.security().refuse(&connection.anonymous(), "connect", denied));
        actor = Ok(answer_greeting(host, &mut stream, connection, certified).await?);
        first = stream.read_u8().await?;
    }
    let is_authenticated = actor
        .as_ref()
        .is_ok_and(|actor| *actor.principal != Principal::Anonymous);
    connection.session.get_or_init(|| Session { actor, server_name });
    if is_authenticated {
        connection.mark_authenticated();
    }
    Ok((stream, first))
}

fn certified(
    host: &Host,
    connection: &Connection,
    tls: &Tls,
    chain: &[CertificateDer<'static>],
) -> Result<Actor, Denied> {
    let presented = Presented::verify(chain.to_vec(), tls, &host.security().rights().auth)?;
    let leaf = &connection.presented.get_or_init(|| presented).leaf;
    let principal = match leaf.identity.clone() {
        Identity::Host(name) => Principal::Host(name),
        Identity::User { name, keyspace } => Principal::User(User {
            name,
            keyspace,
            password_version: None,
        }),
        Identity::Authority | Identity::Unclear => {
            return Err(Denied::Certificate(godwit_tls::Problem::NoIdentity.to_string()));
        }
    };
    let actor = Actor {
        principal: Arc::new(principal),
        remote: connection.remote(),
    };
    if !actor.is_host() {
        host.security()
            .record(Event::Login, &actor, "certificate", &leaf.serial);
    }
    Ok(actor)
}

async fn answer_greeting(
    host: &Host,
    stream: &mut Box<dyn ByteStream>,
    connection: &Connection,
    certified: Result<Actor, Denied>,
) -> io::Result<Actor> {
    let greeting = wire::Reader::new(&mut *stream, GREETING_BYTES_MAX).next().await?;
    let greeting = greeting.ok_or(io::ErrorKind::UnexpectedEof)?;
    let actor = async { greeted(host, connection, certified?, greeting).await }.await;
    let reply = actor.as_ref().err().map(|denied| GreetingReply {
        refused: denied.to_string(),
        is_temporary: denied.is_temporary(),
    });
    let mut writer = wire::Writer::new(stream, usize::MAX);
    writer.push(&reply.unwrap_or_default()).await?;
    if matches!(actor, Err(Denied::Revoked(_))) {
        writer.push(&host.departures()).await?;
    }
    writer.send().await?;
    actor.map_err(io::Error::other)
}

async fn greeted(
    host: &Host,
    connection: &Connection,
    actor: Actor,
    greeting: Greeting,
) -> Result<Actor, Denied> {
    match greeting.login {
        Some(login) => {
            // Clients take a refusal as final, and the stored rights may lack the user or its new password.
            host.security().gate.pass(connection).await?;
            let password = login.password.unwrap_or_default().text;
            Ok(actor.as_user(host.log_in(&actor, None, &login.user, &password).await?))
        }
        None if greeting.on_behalf_of.is_empty() => Ok(actor),
        None if actor.is_host() => {
            let principal = serde_json::from_slice(&greeting.on_behalf_of).map_err(|_| Denied::Unknown)?;
            Ok(Actor { principal, ..actor })
        }
        None => Err(host
            .security()
            .refuse(&actor, "act for another user", Denied::NotHost)),
    }
}
