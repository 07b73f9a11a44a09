//! How a host with certificates connects to hosts. Once the mode says TLS, it never falls back.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use client::proto::{Greeting, GreetingReply};
use client::tls::{Rejection, handshake};
use client::{BoxFuture, ByteStream, Connector};
use godwit_control::proto::Departures;
use placement::auth::Mode;
use tokio::io::AsyncWriteExt;

use super::connection::Presented;
use super::{Actor, Connection, Principal, Secured, Security};
use crate::host::{Host, HostEnv, PeerConnector};

const DEPARTURES_BYTES_MAX: usize = 1 << 20;

#[derive(Clone)]
struct HostConnector {
    security: Arc<Security>,
    transport: Arc<dyn Connector>,
    tls_from: Mode,
    /// An encoded [`Principal`]; empty for the host's own rights.
    on_behalf_of: Bytes,
}

impl Security {
    /// Makes both of a host's connectors follow the mode.
    pub(crate) fn wrap_connectors(self: &Arc<Self>, env: &mut HostEnv) {
        if self.certificates.is_some() {
            env.connector = Arc::new(self.connector());
            env.raft.connector = Arc::new(PeerConnector(env.connector.clone()));
        }
    }

    fn track(&self, stream: Box<dyn ByteStream>, connection: Arc<Connection>) -> Box<dyn ByteStream> {
        self.connections.add(&connection);
        Box::new(Secured::new(stream, None, connection))
    }

    fn connector(self: &Arc<Self>) -> HostConnector {
        HostConnector {
            security: self.clone(),
            transport: self.transport.clone(),
            tls_from: Mode::Prefer,
            on_behalf_of: Bytes::new(),
        }
    }
}

pub(super) fn connector_for(host: &Host, actor: &Actor) -> (Bytes, Arc<dyn Connector>) {
    let mut connector = HostConnector {
        transport: host.security().forwarding.clone(),
        ..host.security().connector()
    };
    let mut principal = &Principal::Anonymous;
    // Sessions are bound to their user, so a connector must not change its principal between retries.
    if host.security().mode() > Mode::Off && *actor.principal != Principal::Anonymous {
        (principal, connector.tls_from) = (&actor.principal, Mode::Off);
    }
    connector.on_behalf_of = serde_json::to_vec(principal)
        .expect("plain fields make a document")
        .into();
    let (caller, traffic) = (connector.on_behalf_of.clone(), &host.metrics().region_traffic);
    (
        caller,
        traffic.count_dialed(Arc::new(connector), raft::Usage::Forwarded),
    )
}

/// Fails unless a host accepts this one's certificate and has a good one itself, whatever the mode.
pub(super) async fn probe_tls(host: &Host, address: &str) -> io::Result<()> {
    let connector = HostConnector {
        tls_from: Mode::Off,
        ..host.security().connector()
    };
    connector.connect(address).await.map(drop)
}

/// What a host sends after it has refused this one's certificate as revoked.
pub(super) async fn departures_at(security: &Security, address: &str) -> io::Result<Option<Departures>> {
    let Some(tls) = security
        .certificates
        .as_ref()
        .map(|certificates| certificates.current())
    else {
        return Ok(None);
    };
    let stream = security.transport.connect(address).await?;
    let (mut stream, chain) = handshake(stream, address.to_owned(), tls.client.clone(), None).await?;
    Presented::verify(chain, &tls, &security.rights().auth).map_err(io::Error::other)?;
    stream.write_u8(wire::GREETING).await?;
    let mut writer = wire::Writer::new(&mut stream, usize::MAX);
    writer.push(&Greeting::default()).await?;
    writer.send().await?;
    let mut reader = wire::Reader::new(stream, DEPARTURES_BYTES_MAX);
    let _refusal: Option<GreetingReply> = reader.next().await?;
    reader.next().await
}

impl Connector for HostConnector {
    fn connect(&self, address: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let (security, connecting) = (self.security.clone(), self.transport.connect(address));
        let Some(certificates) = &security.certificates else {
            return connecting;
        };
        if security.mode() < self.tls_from {
            // Tracked so that it ends with the mode `prefer`, and is dialed again with TLS.
            return Box::pin(async move {
                let connection = Connection::new(None);
                connection.mark_peer();
                Ok(security.track(connecting.await?, connection))
            });
        }
        let (tls, address) = (certificates.current(), address.to_owned());
        let greeting = Greeting {
            login: None,
            on_behalf_of: self.on_behalf_of.clone(),
        };
        Box::pin(async move {
            let established = handshake(
                connecting.await?,
                address.clone(),
                tls.client.clone(),
                Some(greeting),
            )
            .await;
            let (stream, chain) = established.inspect_err(|error| {
                if let Some(rejection) = Rejection::find(error) {
                    security.warn(format_args!("cannot connect to {address}: {rejection}"));
                }
            })?;
            let presented =
                Presented::verify(chain, &tls, &security.rights().auth).map_err(io::Error::other)?;
            let connection = Connection::new(None);
            connection.presented.get_or_init(|| presented);
            Ok(security.track(stream, connection))
        })
    }

    fn resolve_all(&self, address: &str) -> BoxFuture<Vec<String>> {
        self.transport.resolve_all(address)
    }
}
