//! Binding, accepting and bounding connections.

use super::dismissal::Dismissal;
use futures_util::TryFutureExt;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::BoxFuture;
use futures_util::{FutureExt, StreamExt};
use godwit_budget::Stage;
use godwit_http::connection::{self, ConnectionError};
use godwit_http::meter::{self, Encoding, Meter};
use godwit_net::incoming;
use godwit_node::config::EtcdConfig;
use godwit_node::host::{Host, RunError};
use godwit_node::keyspace::FrontEnd;
use godwit_node::node::Node;
use godwit_node::security::{ListenerTls, Port, Secured};
use godwit_node::serve::{ServeError, listen};
use placement::Keyspace;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::service::Routes;

use super::select::Selector;
use super::{gateway, grpc};
use crate::api::Access;
use crate::codec::{ADMIN_SCHEMA, SCHEMA};
use crate::error::Error;
use crate::front::{Binding, Front};
use crate::{admin, link};

/// How long an HTTP/1 connection may be idle, or take over its headers.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Clients that are stopped in a debugger or a long collection must not lose their connection.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// A host's etcd listeners, bound before it starts so that a taken port fails early.
pub struct Listeners(Vec<Listener>);

struct Listener {
    keyspace: String,
    socket: TcpListener,
    address: SocketAddr,
    tls: Option<Arc<ListenerTls>>,
}

impl Listeners {
    /// Binds the configured addresses.
    pub async fn bind(config: &EtcdConfig) -> Result<Self, ServeError> {
        let mut listeners = Vec::new();
        for entry in &config.listen {
            let (keyspace, address) = EtcdConfig::split(entry);
            let socket = listen(address).await?;
            let address = socket.local_addr().map_err(|source| ServeError::System {
                what: "listen address",
                source,
            })?;
            listeners.push(Listener {
                keyspace: keyspace.to_owned(),
                socket,
                address,
                tls: ListenerTls::read(config, entry).map_err(RunError::from)?,
            });
        }
        Ok(Self(listeners))
    }

    fn addresses(&self) -> impl Iterator<Item = (&str, SocketAddr)> {
        self.0
            .iter()
            .map(|listener| (listener.keyspace.as_str(), listener.address))
    }

    /// Starts the front end beside `routes`. A host without listeners needs it too, as a keyspace's home.
    pub fn start(self, node: &Node, routes: Routes) -> FrontEnd {
        let host = &node.host;
        let front = Front::start(node, self.urls(host));
        let named = self
            .addresses()
            .map(|(name, _)| name)
            .filter(|name| *name != EtcdConfig::SHARED);
        let probed = named
            .min_by_key(|name| *name != Keyspace::DEFAULT)
            .unwrap_or(Keyspace::DEFAULT);
        let probed = Binding::new(front.clone(), probed.to_owned());
        for Listener {
            keyspace,
            socket,
            address,
            tls,
        } in self.0
        {
            tracing::info!(keyspace, %address, "serving etcd's API");
            if let Some(tls) = &tls {
                host.spawn(tls.clone().follow_files(host.clone()));
            }
            host.spawn(accept(
                host.clone(),
                socket,
                address,
                tls,
                Arc::new(Binding::new(front.clone(), keyspace)),
            ));
        }
        front_end(front, routes, probed)
    }

    /// Starts the front end with one listener on another network, such as a simulated one, for the default keyspace.
    pub fn start_on(node: &Node, socket: impl godwit_net::Listener, port: u16, routes: Routes) -> FrontEnd {
        let host = &node.host;
        let front = Front::start(node, BTreeMap::new());
        let binding = || Binding::new(front.clone(), Keyspace::DEFAULT.to_owned());
        let bound = SocketAddr::from(([0; 4], port));
        host.spawn(accept(host.clone(), socket, bound, None, Arc::new(binding())));
        front_end(front.clone(), routes, binding())
    }

    fn urls(&self, host: &Host) -> BTreeMap<String, Vec<String>> {
        let advertised = Vec::from_iter(
            host.config()
                .etcd
                .advertise
                .iter()
                .map(|entry| EtcdConfig::split(entry)),
        );
        let hostname = host.address().rsplit_once(':').map_or("", |(name, _)| name);
        let mut urls: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (keyspace, address) in self.addresses() {
            let urls = urls.entry(keyspace.to_owned()).or_default();
            let mut given = advertised.iter().filter(|(name, _)| *name == keyspace).peekable();
            match given.peek() {
                Some(_) => *urls = given.map(|(_, address)| format!("http://{address}")).collect(),
                None if address.ip().is_unspecified() => {
                    urls.push(format!("http://{hostname}:{}", address.port()))
                }
                None => urls.push(format!("http://{address}")),
            }
        }
        urls
    }
}

fn front_end(front: Arc<Front>, routes: Routes, probed: Binding) -> FrontEnd {
    FrontEnd {
        routes: admin::add_to(routes, front.clone()),
        monitored: Some(Arc::new(probed)),
        schemas: vec![&ADMIN_SCHEMA],
        accept: Box::new(move |stream| front.host.spawn(link::serve(front.clone(), stream))),
    }
}

/// The connections count against the limit that all of the host's listeners share.
async fn accept(
    host: Host,
    socket: impl godwit_net::Listener,
    bound: SocketAddr,
    tls: Option<Arc<ListenerTls>>,
    binding: Arc<Binding>,
) {
    let mut connections = incoming(host.connections().apply(socket)).boxed();
    while let Some((stream, peer)) = connections.next().await {
        let opening = match &tls {
            Some(tls) => tls.accept(&host, Box::new(stream), peer),
            None => host.accept(Box::new(stream), peer, Port::Etcd),
        };
        let served = serve(opening, peer, bound, binding.clone(), host.clone());
        host.spawn(async move {
            if let Err(error) = served.await {
                tracing::debug!(%error, "an etcd client's connection failed");
            }
        });
    }
}

async fn serve(
    opening: BoxFuture<std::io::Result<Secured>>,
    peer: SocketAddr,
    bound: SocketAddr,
    binding: Arc<Binding>,
    host: Host,
) -> Result<(), ConnectionError> {
    let stream = opening.await?;
    let selector = Selector::new(binding, bound, stream.connection());
    let mut builder = connection::builder();
    builder.http1().header_read_timeout(IDLE_TIMEOUT);
    builder
        .http2()
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE);
    let dismissal = Dismissal::default();
    let dismissed = dismissal.clone().until_due(host).boxed();
    let handler = move |request: http::Request<Body>| {
        let call = dismissal.begin_call(request.uri().path());
        let routed = route(selector.admit(&request, peer), request);
        routed.inspect_ok(|response| call.end(response.headers())).boxed()
    };
    connection::serve(builder, Box::new(stream), Box::new(handler), dismissed).await
}

async fn route(
    admitted: Result<(Arc<Binding>, Access), Error>,
    mut request: http::Request<Body>,
) -> Result<http::Response<Body>, !> {
    if meter::is_grpc(request.headers()) {
        let encoding = Encoding::Grpc(SCHEMA.shape(request.uri().path()));
        let served = serve_metered(admitted, encoding, request).await;
        return Ok(served.unwrap_or_else(|error| tonic::Status::from(error).into_http()));
    }
    let drain = godwit_http::gateway::drain_later(request.body_mut());
    let served = serve_metered(admitted, Encoding::Json, request).await;
    let response = served.unwrap_or_else(|error| gateway::failure(&error));
    if !response.status().is_success() {
        drain.await;
    }
    Ok(response)
}

async fn serve_metered(
    admitted: Result<(Arc<Binding>, Access), Error>,
    encoding: Encoding,
    mut request: http::Request<Body>,
) -> Result<http::Response<Body>, Error> {
    let (binding, access) = admitted?;
    let meter = Meter::admit(access.account.clone(), encoding, &mut request)?;
    let response = match encoding {
        Encoding::Grpc(_) => grpc::serve(&binding, access, request).await,
        Encoding::Json => Box::pin(gateway::serve(&binding, access, request)).await,
    };
    Ok(meter.respond(Stage::Response, response))
}
