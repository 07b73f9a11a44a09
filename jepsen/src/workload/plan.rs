//! How much of what is to be done.

use std::sync::Arc;
use std::time::Duration;

use client::{BoxFuture, Client, ConnectError, Connector, ReadMode, TcpConnector};

use super::name::WorkloadName;
use super::plain::Encoding;
use crate::swarm::{Part, Parts};

/// Connects logical client number so-and-so. Decides on deadlines, retries and page sizes.
pub type Connect = Arc<dyn Fn(u64) -> BoxFuture<Result<Client, ConnectError>> + Send + Sync>;

/// What the clients are to do.
#[derive(Clone, Debug)]
pub struct WorkloadPlan {
    /// The workloads; each operation draws one of them.
    pub names: Vec<WorkloadName>,
    /// Where every choice comes from.
    pub seed: u64,
    /// Logical clients at a time.
    pub clients: usize,
    /// Clients beside them that watch everything.
    pub watchers: usize,
    /// Operations a second that all clients together try for; 0: as fast as it goes.
    pub operations_per_s: u64,
    /// Operations on a key after which a fresh one takes its place.
    pub key_operations_max: usize,
    /// Unknown outcomes on a key after which a fresh one takes its place.
    pub key_unknown_max: usize,
    /// Keys (or sets, or scanned ranges) of each workload in use at a time.
    pub keys_live: usize,
    /// How reads are made linearizable.
    pub read_mode: ReadMode,
    /// Whether three clients in four follow the cluster's read rule instead.
    pub local_reads: bool,
    /// Whether some puts of the register workload have values of up to 1 MB.
    pub large_values: bool,
    /// Addresses of etcd's API. If there are any, clients use it instead of the SDK.
    pub etcd: Vec<String>,
    /// The pause between a host's serializable reads. Progress requests are no more frequent.
    pub etcd_poll_pause: Duration,
    /// Addresses of the plain service.
    pub plain: Vec<String>,
    /// Each of these makes one client in four use that service instead of the SDK.
    pub encodings: Vec<Encoding>,
    /// The credentials for both kinds of address, if they need TLS.
    pub etcd_tls: Option<client::tls::TlsConnector>,
    /// Connects to them otherwise.
    pub network: fn() -> Arc<dyn Connector>,
    /// The number in the first key.
    pub first_key: u64,
    /// Whether retention is so short that a fault can rightly cost a watcher its position.
    pub short_retention: bool,
}

impl Default for WorkloadPlan {
    fn default() -> Self {
        Self {
            names: WorkloadName::ALL.to_vec(),
            seed: 0,
            clients: 16,
            watchers: 2,
            operations_per_s: 400,
            key_operations_max: 500,
            key_unknown_max: 20,
            keys_live: 8,
            read_mode: ReadMode::default(),
            local_reads: false,
            large_values: false,
            etcd: Vec::new(),
            etcd_poll_pause: Duration::from_millis(20),
            plain: Vec::new(),
            encodings: Vec::new(),
            etcd_tls: None,
            network: || Arc::new(TcpConnector),
            first_key: 0,
            short_retention: false,
        }
    }
}

impl WorkloadPlan {
    /// The defaults, as the parts change them.
    pub(crate) fn of(parts: &Parts) -> Self {
        Self {
            local_reads: parts.read_rule().is_some(),
            large_values: parts.has(Part::LargeValues),
            short_retention: parts.has(Part::ShortRetention),
            ..Self::default()
        }
    }

    pub(crate) fn grpc_connector(&self) -> Arc<dyn Connector> {
        match self.etcd_tls.clone() {
            Some(tls) => Arc::new(tls.for_grpc()),
            None => (self.network)(),
        }
    }

    /// Sets how the client of this number reads.
    pub(crate) fn reader(&self, client: Client, number: u64) -> Client {
        match self.local_reads && number % 4 != 3 {
            true => client,
            false => client.with_read_mode(self.read_mode),
        }
    }

    /// The time between two operations of one client; zero: none.
    pub(super) fn interval(&self) -> Duration {
        let clients = u64::try_from(self.clients.max(1)).unwrap_or(u64::MAX);
        match self.operations_per_s {
            0 => Duration::ZERO,
            rate => Duration::from_nanos(clients.saturating_mul(1_000_000_000) / rate),
        }
    }
}
