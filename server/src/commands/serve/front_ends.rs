//! Attaches the plain gRPC service and the web console to a host.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use client::{BoxFuture, ByteStream, ClientConfig, Connector};
use godwit_console::{Check, Console, Gate, Opened, Role};
use godwit_node::config::HostConfig;
use godwit_node::host::Host;
use godwit_node::keyspace::{FrontEnd, RequestKind};
use godwit_node::security::{Actor, Port};
use godwit_node::serve::ServeError;
use godwit_plain::{Backend, CallKind};
use placement::auth::ClusterRole;
use tokio::net::TcpStream;
use tonic::service::Routes;

/// Builds a front end around the plain service's routes. `seed` is for simulations, which have only one user:
/// see [`ClientConfig::seed`].
pub fn with_plain_service(
    host: &Host,
    seed: Option<u64>,
    build: impl FnOnce(Routes) -> FrontEnd,
) -> FrontEnd {
    let mut backend = plain_backend(host);
    backend.client.seed = seed;
    let mut front_end = build(godwit_plain::routes(backend));
    front_end.schemas.push(&godwit_plain::SCHEMA);
    front_end
}

/// Calls that name no origin count as accesses from the host's zone, since that is where they enter the cluster.
fn plain_backend(host: &Host) -> Backend {
    let request_bytes_max = usize::try_from(host.config().limits.batch_bytes_max).unwrap_or(usize::MAX);
    let mut client = ClientConfig::new([host.address()]);
    client.origin = host.config().zone.clone();
    client.connector = host.connector();
    client.limits.request_bytes_max = request_bytes_max;
    let (host, delegating, timing) = (host.clone(), host.clone(), host.clone());
    let authenticating = host.clone();
    Backend {
        client,
        log_in: Box::new(move |extensions, user, password| {
            authenticating.serve_login(extensions, user, password)
        }),
        delegate: Box::new(move |extensions| delegating.connector_for(&Actor::of(extensions))),
        user_name: |extensions| Some(Actor::of(extensions).user()?.name.clone()),
        request_bytes_max,
        watch_bytes_max: host.config().watch.queue_bytes_max,
        start_timer: Box::new(move |kind| Box::new(timing.time_request(request_kind(kind)))),
        unready_reason: Box::new(move || host.unready_reason()),
    }
}

fn request_kind(kind: CallKind) -> RequestKind {
    match kind {
        CallKind::Get => RequestKind::Get,
        CallKind::Put => RequestKind::Put,
        CallKind::Delete => RequestKind::Delete,
        CallKind::Scan => RequestKind::Scan,
        CallKind::Transaction => RequestKind::Transaction,
        CallKind::GrantLease => RequestKind::GrantLease,
        CallKind::KeepLease => RequestKind::KeepLease,
        CallKind::RevokeLease => RequestKind::RevokeLease,
        CallKind::LeaseStatus => RequestKind::LeaseStatus,
    }
}

/// Takes the console's port, if it has one, so that a conflict shows before the host starts.
pub(crate) async fn bind_console(config: &HostConfig) -> Result<Option<Console>, ServeError> {
    let Some(address) = config.console.listen.clone() else {
        return Ok(None);
    };
    let bound = Console::bind(&address).await;
    bound
        .map(Some)
        .map_err(|source| ServeError::Listen { address, source })
}

pub(crate) fn start_console(host: &Host, console: Console) {
    let (config, address) = (&host.config().console, host.address().to_owned());
    let names = config
        .allowed_hosts
        .iter()
        .chain(&config.listen)
        .chain([&address])
        .cloned()
        .collect();
    let scheme = if host.config().security.ca().is_some() {
        "https"
    } else {
        "http"
    };
    let url = console.url().replacen("http", scheme, 1);
    tracing::info!(url, "serving the web console");
    host.spawn(console.serve(vec![address], names, Box::new(ViewersOnly(host.clone()))));
}

struct ViewersOnly(Host);

impl Gate for ViewersOnly {
    fn open(&self, stream: TcpStream, remote: SocketAddr) -> BoxFuture<io::Result<Opened>> {
        let host = self.0.clone();
        Box::pin(async move {
            let stream = host.accept(Box::new(stream), remote, Port::Web).await?;
            let connection = stream.connection();
            let check: Check = Box::new(move |headers, role| {
                let role = match role {
                    Role::Viewer => ClusterRole::Viewer,
                    Role::Operator => ClusterRole::Operator,
                };
                let (host, connection) = (host.clone(), connection.clone());
                Box::pin(async move {
                    let admitted = host
                        .admit_http(&connection, &headers, "console", Some(role))
                        .await;
                    admitted.map_err(|denied| (denied.http_status(), denied.to_string()))
                })
            });
            Ok((Box::new(stream) as Box<dyn ByteStream>, check))
        })
    }

    fn connector(&self) -> Arc<dyn Connector> {
        self.0.connector()
    }
}
