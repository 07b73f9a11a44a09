//! Dispatches the connections at the host's own address, by their first byte inside TLS.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use client::{BoxFuture, ByteStream};
use futures_util::{FutureExt, TryFutureExt};
use godwit_http::connection;
use godwit_net::Rank;
use tokio::sync::oneshot;

use crate::host::Host;
use crate::membership::Membership;
use crate::security::{Port, Secured, admit_at_port};
use crate::service::{KvService, Router, serve_client};

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Dispatcher {
    pub(super) host: Host,
    pub(super) membership: Membership,
    pub(super) kv: KvService,
    pub(super) keyspaces: Box<dyn Fn(Box<dyn ByteStream>) + Send + Sync>,
    pub(super) http: Router,
}

impl Dispatcher {
    /// Each connection opens in a task of its own, so that a slow handshake holds up no other.
    pub(super) fn take(self: &Arc<Self>, stream: Box<dyn ByteStream>, remote: SocketAddr) {
        self.host.spawn(
            self.clone()
                .dispatch(self.host.accept(stream, remote, Port::Host), remote),
        );
    }

    /// An application's connection gets a GOAWAY once the host stays unready. gRPC clients and TCP balancers keep a
    /// connection that answers pings, whatever its calls return. Calls in progress go on, in a task of their own, also when
    /// the host stops and drops this future.
    async fn serve_http(&self, stream: Secured) {
        let (connection, (dismiss, dismissed)) = (stream.connection(), oneshot::channel::<()>());
        let mut builder = connection::builder();
        builder
            .http2()
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            // hyper would count the late frames of cancelled calls over the connection's whole life.
            .max_local_error_reset_streams(None);
        let handler = self.http.handler(connection.clone());
        let served = connection::serve(builder, Box::new(stream), handler, dismissed.map(drop).boxed());
        let served = served.unwrap_or_else(|error| tracing::debug!(%error, "a connection has failed"));
        let is_due = async {
            loop {
                self.host.until_unready().await;
                if connection.is_application.load(Relaxed) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            _ = tokio::spawn(served) => {}
            () = is_due => drop(dismiss),
        }
    }

    async fn dispatch(self: Arc<Self>, opening: BoxFuture<std::io::Result<Secured>>, remote: SocketAddr) {
        let Ok(mut stream) = opening.await else { return };
        let Some((mark, name, need)) = stream.take_mark() else {
            return self.serve_http(stream).await;
        };
        let (host, connection) = (&self.host, stream.connection());
        let admitting = async {
            let actor = connection.begin_request()?;
            let admitted = admit_at_port(host, &connection, &actor, name, Some(need)).await;
            admitted.map(|()| actor)
        };
        let actor = admitting.await;
        if mark == wire::CLIENT_STREAM {
            let account = connection.account(host, &actor.clone().unwrap_or_default().principal.to_string());
            let admitted = connection.admit_client(host, remote, &account);
            return host.spawn(serve_client(self.kv.clone(), admitted, actor, account, stream));
        }
        let Ok(actor) = actor else { return };
        if mark == wire::RELAY {
            host.spawn(super::relay::serve(host.clone(), actor, remote, stream));
        } else {
            host.connections().raise(remote, Rank::Peer);
            let raft = host.raft_slot();
            match mark {
                wire::PEER_STREAM => {
                    self.membership.note_member_call(None);
                    let stream = host.metrics().peer_traffic.count(stream);
                    host.spawn(async move { raft::serve_peer(&raft, stream).await });
                }
                _ => (self.keyspaces)(Box::new(stream)),
            }
        }
    }
}
