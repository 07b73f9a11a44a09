//! What the parts of a running host share.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use client::{Client, ClientConfig, ConnectError, Connector};
use futures_util::future::BoxFuture;
use placement::{Command, HostId, Refusal, ReplicaId, Response, ShardId};
use raft::Usage;
use storage::clock::Clock;
use storage::disk::Disk;
use storage::failpoint::HostFailpoints;
use storage::log::LogHub;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{
    Channels, DataFolder, FolderError, Identity, ProposeFailure, cluster, profiling, resources, routing,
    shards,
};
use crate::config::HostConfig;
use crate::metrics::Metrics;

/// What a host is handed by its composition root.
#[derive(Clone)]
pub struct HostEnv {
    /// Clock, chance and work of the Raft groups.
    pub raft: raft::Env,
    /// How other hosts are reached.
    pub connector: Arc<dyn Connector>,
    /// Where the data folder lies.
    pub disk: Arc<dyn Disk>,
    /// Mechanism time.
    pub clock: Arc<dyn Clock>,
    /// The process's anonymous memory in bytes, if it is known.
    pub used_memory: Arc<dyn Fn() -> Option<u64> + Send + Sync>,
    /// Armed by tests; without debug assertions they are nothing.
    pub failpoints: HostFailpoints,
}

/// One running host.
#[derive(Clone)]
pub struct Host {
    pub(super) shared: Arc<Shared>,
}

/// Each subject's state is private to its directory.
pub(super) struct Shared {
    config: HostConfig,
    address: String,
    machinery: Machinery,
    channels: Channels,
    started_ms: u64,
    stop: CancellationToken,
    /// Why the host stops by itself.
    failure: OnceLock<HostFailure>,
    pub(super) cluster: cluster::State,
    pub(super) routing: routing::State,
    pub(super) shards: shards::State,
    pub(super) resources: resources::State,
    pub(super) profiling: profiling::State,
    pub(super) entities: super::entities::State,
    pub(super) alarms: super::alarms::State,
    pub(super) memory_sizes: std::sync::RwLock<crate::memory::Sizes>,
    pub(super) tenants: std::sync::Mutex<super::tenants::Ledger>,
}

/// What is opened before the host.
pub(crate) struct Machinery {
    pub(crate) env: HostEnv,
    pub(crate) folder: DataFolder,
    pub(crate) log: LogHub,
    pub(crate) metrics: Metrics,
    pub(crate) auth: <Host as Extended>::Extension,
}

/// Lets a layer above name the type of the state that it keeps in a host or a replica.
pub(crate) trait Extended {
    type Extension;
}

/// Where membership and proposals need the security layer, which lies above the host.
pub(crate) trait AuthHooks: Send + Sync {
    /// What a new cluster's first entry must also do.
    fn founding_command(&self, host: &Host) -> Option<Command>;
    /// Takes a cluster's rights before this host becomes its member.
    fn adopt<'f>(
        &'f self,
        host: &'f Host,
        seed: &'f str,
        cluster_id: String,
    ) -> BoxFuture<'f, Result<(), Status>>;
    /// Whether this host refuses clients until it has fetched the rights again.
    fn lacks_rights(&self) -> bool;
    /// Reports a seed that does not accept this host's credentials.
    fn refused_by(&self, seed: &str, status: &Status);
    /// Asks a host that refuses this one's certificate which hosts have left the cluster.
    fn departures_at<'f>(
        &'f self,
        address: &'f str,
    ) -> BoxFuture<'f, Option<godwit_control::proto::Departures>>;
    /// Proposes a command, and audits it if a caller asked for it.
    fn propose<'f>(
        &'f self,
        host: &'f Host,
        command: &'f Command,
    ) -> BoxFuture<'f, Result<Response, ProposeFailure>>;
}

/// Why a host stops by itself.
#[derive(Debug, Clone, thiserror::Error)]
pub enum HostFailure {
    /// A replica's disk failed. What the disk holds is not known any more: it must be read anew.
    #[error("a replica failed: {shard}: {reason}")]
    Replica {
        /// The shard.
        shard: ShardId,
        /// What failed.
        reason: String,
    },
    /// The disk failed under the file that binds the WAL to the checkpoints.
    #[error("cannot write replicas/wal.anchor: {0}")]
    Anchor(String),
    /// The cluster has no place for this host any more.
    #[error("the cluster does not take this host back: {0}")]
    NotTakenBack(Refusal),
    /// The host has left the cluster for good.
    #[error(
        "this host ({0}) was decommissioned and has left the cluster for good; to use the machine again, start with an \
         empty data folder"
    )]
    Decommissioned(HostId),
}

impl Host {
    pub(crate) fn new(
        config: HostConfig,
        address: String,
        identity: Identity,
        machinery: Machinery,
    ) -> Result<Self, FolderError> {
        let Machinery {
            env, folder, metrics, ..
        } = &machinery;
        let counted = |usage| metrics.region_traffic.count_dialed(env.connector.clone(), usage);
        let channels = Channels::new(counted(Usage::Control), counted(Usage::Forwarded));
        let shared = Arc::new(Shared {
            channels,
            started_ms: env.clock.now_ms(),
            stop: CancellationToken::new(),
            failure: OnceLock::new(),
            cluster: cluster::State::new(identity),
            routing: routing::State::open(folder)?,
            shards: shards::State::new(&config),
            resources: resources::State::new(&config),
            profiling: Default::default(),
            entities: Default::default(),
            alarms: Default::default(),
            memory_sizes: crate::memory::Sizes::of(&config).into(),
            tenants: Default::default(),
            config,
            address,
            machinery,
        });
        let host = Self { shared };
        // Requests are authorized by the stored map until a newer one arrives.
        host.follow_collections();
        Ok(host)
    }

    /// The host's randomness and executors.
    pub fn env(&self) -> &raft::Env {
        &self.shared.machinery.env.raft
    }

    /// The disk that the data folder lies on.
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        self.shared.machinery.env.disk.clone()
    }

    pub(crate) fn used_memory_bytes(&self) -> Option<u64> {
        (self.shared.machinery.env.used_memory)()
    }

    pub(crate) fn folder(&self) -> &DataFolder {
        &self.shared.machinery.folder
    }

    pub(crate) fn log(&self) -> &LogHub {
        &self.shared.machinery.log
    }

    pub(crate) fn auth(&self) -> &dyn AuthHooks {
        self.extension()
    }

    pub(crate) fn extension(&self) -> &<Self as Extended>::Extension {
        &self.shared.machinery.auth
    }

    pub(crate) fn started_ms(&self) -> u64 {
        self.shared.started_ms
    }

    pub(crate) fn failure(&self) -> Option<&HostFailure> {
        self.shared.failure.get()
    }

    /// Where others reach this host.
    pub fn address(&self) -> &str {
        &self.shared.address
    }

    /// The configuration at the start. The sizes that follow the memory limit may have changed since.
    pub fn config(&self) -> &HostConfig {
        &self.shared.config
    }

    /// Mechanism time, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.shared.machinery.env.clock.now_ms()
    }

    /// How long this host's clock has run; it never goes back.
    pub(crate) fn uptime(&self) -> std::time::Duration {
        self.shared.machinery.env.raft.context.uptime()
    }

    /// What is counted as it happens.
    pub(crate) fn metrics(&self) -> &Metrics {
        &self.shared.machinery.metrics
    }

    /// The fail points of this host.
    pub fn failpoints(&self) -> &HostFailpoints {
        &self.shared.machinery.env.failpoints
    }

    /// How this host connects to others, for its own affairs.
    pub fn connector(&self) -> Arc<dyn Connector> {
        self.connector_as(Usage::Control)
    }

    /// The same for bytes that count as `usage`.
    pub fn connector_as(&self, usage: Usage) -> Arc<dyn Connector> {
        let connector = self.shared.machinery.env.connector.clone();
        self.metrics().region_traffic.count_dialed(connector, usage)
    }

    /// The bytes to and from other regions, on the connections that this host has opened since it started.
    pub(crate) fn region_traffic(&self) -> client::Traffic {
        let map = self.map();
        let regions = map
            .hosts
            .values()
            .map(|it| (it.address.as_str(), it.region.as_str()));
        self.metrics()
            .region_traffic
            .totals(&self.config().region, &regions.collect())
    }

    /// Connects an SDK client with this host's rights, network and randomness.
    pub(crate) async fn connect_client(&self, deadline: std::time::Duration) -> Result<Client, ConnectError> {
        self.connect_client_as(Usage::Control, deadline).await
    }

    /// The same for bytes that count as `usage`.
    pub(crate) async fn connect_client_as(
        &self,
        usage: Usage,
        deadline: std::time::Duration,
    ) -> Result<Client, ConnectError> {
        let mut config = ClientConfig::new([self.address()]);
        config.cluster_id = self.cluster_id();
        config.origin.clone_from(&self.config().zone);
        config.seed = Some(self.env().context.next_u64());
        config.connector = self.connector_as(usage);
        config.deadline = deadline;
        Box::pin(Client::connect(config)).await
    }

    /// Channels to other hosts.
    pub fn channels(&self) -> &Channels {
        &self.shared.channels
    }

    /// Cancelled when the host is to stop.
    pub fn stop(&self) -> &CancellationToken {
        &self.shared.stop
    }

    /// Stops the host. The first reason is the one that is told.
    pub(crate) fn fail(&self, failure: HostFailure) {
        if self.shared.stop.is_cancelled() {
            return;
        }
        tracing::error!(%failure, "the host stops");
        // A second failure says nothing new.
        let _ = self.shared.failure.set(failure);
        self.shared.stop.cancel();
    }

    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        self.shared.machinery.env.clock.clone()
    }

    /// Runs work that blocks or computes for long, beside the host's own tasks.
    pub(crate) async fn blocking<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        self.shared.machinery.env.raft.blocking(job).await
    }

    /// Runs work that blocks or computes for long and that no request waits for, behind what one does.
    pub(crate) async fn background<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        self.shared.machinery.env.raft.background(job).await
    }

    /// Spawns a task in this host's context; it ends when the host stops.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// Boxed, since each wrapper would copy the task and multiply its size.
    fn spawn_boxed(&self, task: client::BoxFuture<()>) {
        let stop = self.shared.stop.clone();
        drop(self.shared.machinery.env.raft.spawn(async move {
            stop.run_until_cancelled(task).await;
        }));
    }

    pub(crate) fn replica_file(&self, shard: ShardId, replica: ReplicaId) -> PathBuf {
        self.shared.machinery.folder.replica(shard, replica)
    }
}

impl std::fmt::Debug for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host")
            .field("id", &self.id())
            .field("address", &self.shared.address)
            .finish_non_exhaustive()
    }
}
