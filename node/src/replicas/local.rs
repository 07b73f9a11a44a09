//! The replicas on this host: opened at start, created and destroyed by order.
//!
//! Destroying is tombstone first, durably, then the log and the file: a crash in between leaves a tombstone, and what
//! is left over is deleted at the next start. Creating refuses a replica that has a tombstone, so an order that was
//! late or repeated brings nothing back.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use placement::{KeyRange, ReplicaId, ShardId};
use raft::{Group, Machine, MachineFault, OpenGroupError, StartGroup, Urgency};
use storage::disk::Disk;
use storage::engine::Draft;
use storage::log::LogGroup;
use storage::shard::{
    CreateShardError, Heir, OpenShardError, ShardIdentity, ShardOptions, ShardStore, SweepLimits,
    UnknownLimit,
};

use super::Replicas;
use crate::host::{FolderError, Host, LocalPlacement, LocalShard, ShardAccount, open_files_max};
use crate::machine::feed::Feed;
use crate::machine::{HostParts, KvMachine, OpenPlacementError, PlacementMachine};
use crate::replica_disk::{ReadFailure, ReplicaDisk};
use crate::sync;

/// Why a replica cannot be had here.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// It was destroyed here.
    #[error("replica {0} was destroyed on this host")]
    Destroyed(ReplicaId),
    /// The replica of the shard that was split may still make it.
    #[error("replica {0} is to come from the shard that was split")]
    ToCome(ReplicaId),
    /// What it holds may still be needed by the replica that absorbs it.
    #[error("replica {0} may still need what it is to absorb, or is not here")]
    InUse(ReplicaId),
    /// It was absorbed, and nothing else is known to have its rows.
    #[error("replica {0} is the only copy of its keys: no replica that has absorbed them answers")]
    OnlyCopy(ReplicaId),
    /// Another replica of its shard runs here.
    #[error("another replica has taken the place of replica {0}")]
    Superseded(ReplicaId),
    /// The disk has failed a read of its file.
    #[error(transparent)]
    Unreadable(ReadFailure),
    /// It was taken out of its group for good.
    #[error("replica {0} was fenced on this host")]
    Fenced(ReplicaId),
    /// It was here, and may have voted and acknowledged, and its state is gone.
    #[error("the state of replica {0} is lost, so it has to be replaced under a new id")]
    StateLost(ReplicaId),
    /// A record of its log fails its checksum.
    #[error("a record of the replica in the WAL is corrupt")]
    DamagedLog,
    /// Its file would take one of the last descriptors.
    #[error("this host is near its limit of {0} open files; raise it (ulimit -n, LimitNOFILE)")]
    OpenFiles(usize),
    /// The host belongs to no cluster yet.
    #[error("this host belongs to no cluster")]
    NoCluster,
    /// Its state cannot be used.
    #[error(transparent)]
    Open(#[from] OpenShardError),
    /// Its state cannot be made.
    #[error(transparent)]
    Create(#[from] CreateShardError),
    /// The placement state cannot be used.
    #[error(transparent)]
    Placement(#[from] OpenPlacementError),
    /// Clients could not write here what the shard accepts.
    #[error(
        "a key and its value may have {pair} bytes in this cluster, and requests of this host {request} \
         (limits.batch_bytes_max)"
    )]
    Narrow {
        /// Bytes of the longest key and value.
        pair: u64,
        /// Bytes of the longest request.
        request: u64,
    },
    /// Its machine is to have a limit that this build does not know.
    #[error(transparent)]
    Limit(#[from] UnknownLimit),
    /// Its group does not start.
    #[error(transparent)]
    Group(#[from] OpenGroupError),
    /// The data folder fails.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The log fails.
    #[error(transparent)]
    Log(#[from] raft::DestroyError),
    /// The placement state cannot be written.
    #[error("the placement state cannot be written: {0}")]
    Checkpoint(#[from] MachineFault),
}

/// What a new replica begins with.
#[derive(Debug, Clone)]
pub(crate) struct Beginning {
    /// Its keys.
    pub(crate) range: KeyRange,
    /// The range's generation.
    pub(crate) generation: u64,
    /// What its machine accepts, by name; what is not named is as this host is configured.
    pub(crate) limits: BTreeMap<String, u64>,
}

/// A replica's store, and the disk that it was opened on.
pub(super) struct OpenFile {
    pub(super) store: ShardStore,
    disk: ReplicaDisk,
}

impl Replicas {
    /// Makes a replica, or finds it made already.
    pub(crate) async fn create_replica(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        beginning: Beginning,
    ) -> Result<(), ReplicaError> {
        let _changing = self.shared.changing.lock().await;
        if self.has_tombstone(replica) {
            return Err(ReplicaError::Destroyed(replica));
        }
        if self.fenced_by(replica).is_some() {
            return Err(ReplicaError::Fenced(replica));
        }
        if self.is_set_aside(replica) {
            return Err(ReplicaError::StateLost(replica));
        }
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        if raft.group(shard).is_some_and(|open| open.replica() == replica) {
            return Ok(());
        }
        if shard == ShardId::PLACEMENT {
            return self.open_placement(replica).await;
        }
        // Its file is there before it writes into the log, and no host starts without its log: who has left nothing there has
        // promised nothing.
        let was_here = self.host.log().groups().contains(&LogGroup(replica.0));
        if was_here && !self.host.folder().replicas()?.contains(&(shard, replica)) {
            return Err(ReplicaError::StateLost(replica));
        }
        check_descriptors(&self.host)?;
        let Beginning {
            range,
            generation,
            limits,
        } = beginning;
        let identity = ShardIdentity {
            start: range.start.into(),
            end: range.end.map(Bytes::from),
            r#gen: generation,
            ..self.shard_identity(shard, replica)?
        };
        let path = self.host.replica_file(shard, replica);
        let limits = self.host.shard_limits().with(&limits)?;
        let (pair, request) = (
            limits.key_bytes_max + limits.value_bytes_max,
            self.host.config().limits.batch_bytes_max,
        );
        if request < pair {
            return Err(ReplicaError::Narrow { pair, request });
        }
        let options = ShardOptions {
            limits,
            ..self.shard_options()
        };
        let made = self.open_with(move |disk| Ok(ShardStore::create(disk, &path, identity, options)?));
        match made.await {
            Ok((store, disk)) => self.start_shard(shard, replica, OpenFile { store, disk }).await,
            // Made before a crash, and not in use: go on with it.
            Err(ReplicaError::Create(CreateShardError::Exists)) => self.open_shard(shard, replica).await,
            Err(e) => Err(e),
        }
    }

    /// Destroys a replica for good, even one that never was here.
    pub(crate) async fn destroy_replica(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        let _changing = self.shared.changing.lock().await;
        self.write_tombstone(replica)?;
        self.pass_failpoint(
            storage::failpoint!(self.host.failpoints(), "replica.destroy.after_tombstone"),
            shard,
            replica,
        )?;
        self.delete_replica(shard, replica).await
    }

    pub(super) async fn delete_replica(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<(), ReplicaError> {
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        let mut store = None;
        if shard == ShardId::PLACEMENT {
            if self
                .host
                .placement()
                .is_some_and(|local| local.group.replica() == replica)
            {
                self.host.set_placement(None);
            }
        } else {
            let mut shards = self.host.locked_shards_mut();
            if shards
                .get(&shard)
                .is_some_and(|local| local.group.replica() == replica)
            {
                store = shards.remove(&shard).map(|local| local.store);
                self.host.neighbours().go(shard);
                if let Some(profiler) = self.host.profiler() {
                    profiler.retire(shard);
                }
            }
        }
        raft.destroy_replica(shard, replica).await?;
        // Freeing a large index would hold up a worker of the runtime.
        self.host.env().blocking(move || drop(store)).await;
        self.preserve_if_damaged(shard, replica);
        Ok(self
            .host
            .folder()
            .remove_replica(shard, replica, self.host.failpoints())?)
    }

    pub(super) fn pass_failpoint(
        &self,
        passed: io::Result<()>,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<(), FolderError> {
        passed.map_err(|source| FolderError::Io {
            path: self.host.replica_file(shard, replica),
            source,
        })
    }

    pub(super) fn write_tombstone(&self, replica: ReplicaId) -> Result<(), FolderError> {
        let mut orders = sync::lock(&self.shared.orders);
        if orders.tombstones.contains(&replica.0) {
            return Ok(());
        }
        let mut changed = orders.clone();
        changed.tombstones.insert(replica.0);
        changed.fenced.remove(&replica.0);
        self.host.folder().write_orders(&changed)?;
        *orders = changed;
        Ok(())
    }

    /// Whether this host has destroyed the replica, or has begun to.
    pub fn has_tombstone(&self, replica: ReplicaId) -> bool {
        sync::lock(&self.shared.orders).is_destroyed(replica.0)
    }

    pub(crate) async fn open_placement(&self, replica: ReplicaId) -> Result<(), ReplicaError> {
        let path = self.host.replica_file(ShardId::PLACEMENT, replica);
        let opening = self.open_with(move |disk| {
            let is_new = !disk.exists(&path).map_err(|source| FolderError::Io {
                path: path.clone(),
                source,
            })?;
            Ok((PlacementMachine::open(disk, &path)?, is_new))
        });
        let ((machine, is_new), _) = opening.await?;
        let group = self
            .start_group(ShardId::PLACEMENT, replica, Arc::new(machine.clone()))
            .await?;
        // The file marks the replica as present: without one a restart would not find it, and what it has promised as a
        // voter would be forgotten.
        if is_new && let Err(e) = self.first_checkpoint(&group).await {
            self.host
                .raft()
                .ok_or(ReplicaError::NoCluster)?
                .close_group(ShardId::PLACEMENT)
                .await;
            return Err(e);
        }
        self.host.set_placement(Some(LocalPlacement { group, machine }));
        Ok(())
    }

    async fn first_checkpoint(&self, group: &Group) -> Result<(), ReplicaError> {
        self.pass_failpoint(
            storage::failpoint!(self.host.failpoints(), "placement.create.before_checkpoint"),
            ShardId::PLACEMENT,
            group.replica(),
        )?;
        Ok(group.checkpoint(Urgency::Awaited).await?)
    }

    pub(super) async fn open_shard(&self, shard: ShardId, replica: ReplicaId) -> Result<(), ReplicaError> {
        let file = self.open_store(shard, replica).await?;
        self.start_shard(shard, replica, file).await
    }

    /// Opens a replica's state on a disk of its own, in a blocking job.
    async fn open_with<T: Send + 'static>(
        &self,
        open: impl FnOnce(Arc<dyn Disk>) -> Result<T, ReplicaError> + Send + 'static,
    ) -> Result<(T, ReplicaDisk), ReplicaError> {
        let disk = ReplicaDisk::new(self.host.disk());
        let given = Arc::new(disk.clone());
        let opened = self.host.blocking(move || open(given)).await;
        // A file that is cut short is damaged, and waiting does not help.
        match (opened, disk.failure().filter(|failure| !failure.is_truncated)) {
            (Err(_), Some(failure)) => Err(ReplicaError::Unreadable(failure.clone())),
            (opened, _) => Ok((opened?, disk.clone())),
        }
    }

    pub(super) async fn open_store(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<OpenFile, ReplicaError> {
        let identity = self.shard_identity(shard, replica)?;
        let (path, options) = (self.host.replica_file(shard, replica), self.shard_options());
        let opening = self.open_with(move |disk| {
            storage::failpoint!(options.failpoints, "replica.open.begin").map_err(OpenShardError::Io)?;
            Ok(ShardStore::open(disk, &path, &identity, options)?)
        });
        let (store, disk) = opening.await?;
        Ok(OpenFile { store, disk })
    }

    /// Opens a replica that was just made by a split, from what the old replica handed over.
    pub(super) async fn open_heir(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        heir: Arc<Heir>,
    ) -> Result<(), ReplicaError> {
        let identity = self.shard_identity(shard, replica)?;
        let (path, options) = (self.host.replica_file(shard, replica), self.shard_options());
        let opening =
            self.open_with(move |disk| Ok(ShardStore::open_heir(disk, &path, &identity, options, &heir)?));
        match opening.await {
            Ok((store, disk)) => self.start_shard(shard, replica, OpenFile { store, disk }).await,
            Err(error @ ReplicaError::Unreadable(_)) => self.tolerate_damage(shard, replica, error),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn start_shard(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        OpenFile { store, disk }: OpenFile,
    ) -> Result<(), ReplicaError> {
        let feed = Feed::new(store.revision());
        self.host.neighbours().come(shard, &store, &disk);
        let machine = Arc::new(self.machine(&store, feed.clone()));
        let group = match self.start_group(shard, replica, machine).await {
            Ok(group) => group,
            Err(error) => {
                let failure = disk.failure().filter(|it| !it.is_truncated).cloned();
                // Its tasks may still hold the store when the file is opened again.
                self.host.blocking(move || disk.revoke()).await;
                let Some(failure) = failure else { return Err(error) };
                self.host.neighbours().go(shard);
                return Err(ReplicaError::Unreadable(failure));
            }
        };
        let local = LocalShard::new(group, store.clone(), disk, feed);
        self.host.locked_shards_mut().insert(shard, local);
        // Its file may hold unfinished transactions.
        self.host.transactions().signal(shard);
        // What it applied before it was listed may have split it.
        self.host.successions().ask(&store);
        if store.is_frozen() {
            self.host.neighbours().frozen();
        }
        Ok(())
    }

    /// What drives a replica's state.
    pub(super) fn machine(&self, store: &ShardStore, feed: Feed) -> KvMachine {
        let account = ShardAccount::new(&self.host, ShardId(store.shard_id()));
        let parts = HostParts {
            successions: self.host.successions().clone(),
            neighbours: self.host.neighbours().clone(),
            env: self.host.env().clone(),
            applied: self.host.metrics().applied_entries.clone(),
            transactions: self.host.transactions().clone(),
            holder: Box::new(move || account.current().clone()),
        };
        KvMachine::new(store.clone(), feed, parts)
    }

    async fn start_group(
        &self,
        group: ShardId,
        replica: ReplicaId,
        machine: Arc<dyn Machine>,
    ) -> Result<Group, ReplicaError> {
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        Ok(raft
            .open_group(StartGroup {
                group,
                replica,
                machine,
            })
            .await?)
    }

    pub(super) fn shard_identity(
        &self,
        shard: ShardId,
        replica: ReplicaId,
    ) -> Result<ShardIdentity, ReplicaError> {
        Ok(ShardIdentity {
            cluster_id: self.host.cluster_id().ok_or(ReplicaError::NoCluster)?,
            shard_id: shard.0,
            replica_id: replica.0,
            start: Bytes::new(),
            end: None,
            r#gen: 0,
        })
    }

    pub(super) fn shard_options(&self) -> ShardOptions {
        ShardOptions {
            limits: self.host.shard_limits(),
            failpoints: self.host.failpoints().clone(),
            row_cache: self.host.row_cache().clone(),
            cache_bytes: usize::try_from(self.host.config().checkpoint.cache_bytes).unwrap_or(usize::MAX),
            draft: Draft {
                page_cache_bytes: self.host.config().snapshot.page_cache_bytes,
            },
            sweep: SweepLimits {
                rows_min: self.host.config().checkpoint.sweep_rows_min,
                dead_percent_max: self.host.config().checkpoint.dead_percent_max,
            },
            ..ShardOptions::default()
        }
    }
}

/// Refuses a new replica whose file would take a descriptor that the WAL may need.
pub(crate) fn check_descriptors(host: &Host) -> Result<(), ReplicaError> {
    match host.has_spare_descriptor() {
        true => Ok(()),
        false => Err(ReplicaError::OpenFiles(open_files_max())),
    }
}

#[cfg(test)]
mod tests {
    use storage::failpoint::{Action, Failpoints, Firing};
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::node::Node;
    use crate::serve::testing::{Served, eventually, on_a_runtime};

    /// The replica that a host has on this disk, after its first run.
    fn left_behind(disk: &Arc<SimDisk>) -> (ShardId, ReplicaId) {
        let replicas = on_a_runtime(async {
            let first = Served::start(disk, |_, _| {}).await;
            first.init().await;
            // By then the log knows them.
            eventually(|| first.host.shards().iter().all(|local| local.group.is_leader())).await;
            let replicas = first.host.folder().replicas().unwrap();
            first.stop().await;
            replicas
        });
        disk.crash();
        let mut replicas = replicas.into_iter();
        let found = replicas.find(|(shard, _)| *shard != ShardId::PLACEMENT);
        found.unwrap()
    }

    /// Whoever has voted and acknowledged must not begin anew under the same id.
    #[test]
    fn a_replica_that_has_lost_its_state_is_not_made_again() {
        let disk = Arc::new(SimDisk::new(1));
        let (shard, replica) = left_behind(&disk);
        let file = format!("/host/replicas/s{}-r{}", shard.0, replica.0);
        disk.remove(file.as_ref()).unwrap();
        on_a_runtime(async {
            let again = Served::start(&disk, |_, _| {}).await;
            eventually(|| again.host.is_member()).await;
            let beginning = Beginning {
                range: KeyRange::full(),
                generation: 1,
                limits: BTreeMap::new(),
            };
            let made = again
                .node
                .replicas
                .create_replica(shard, replica, beginning)
                .await;
            assert!(matches!(made, Err(ReplicaError::StateLost(_))), "{made:?}");
            again.stop().await;
        });
    }

    /// An order to destroy a replica may come while the host still opens what it has; the host must not end of it.
    #[test]
    fn replicas_are_not_destroyed_while_they_are_opened() {
        let disk = Arc::new(SimDisk::new(1));
        let (shard, replica) = left_behind(&disk);
        let ready = move |node: &Node, _: &str| {
            // An order has the lock before the host opens anything.
            let replicas: &'static Replicas = Box::leak(Box::new(node.replicas.clone()));
            let changing = replicas.shared.changing.try_lock().unwrap();
            tokio::spawn(async move {
                tokio::time::sleep(std::time::Duration::from_millis(50)).await;
                replicas.write_tombstone(replica).unwrap();
                drop(changing);
            });
        };
        on_a_runtime(async {
            let again = Served::start(&disk, ready).await;
            let folder = &again.host.folder();
            eventually(|| !folder.replicas().unwrap().contains(&(shard, replica))).await;
            eventually(|| again.host.placement().is_some()).await;
            assert!(again.host.shard(shard).is_none());
            again.stop().await;
        });
    }

    /// A replica that was acknowledged and could not be found after a restart was lost to the placement group as a voter.
    #[test]
    fn a_placement_replica_is_made_only_if_a_restart_finds_it() {
        const REPLICA: ReplicaId = ReplicaId(77);
        let disk = Arc::new(SimDisk::new(1));
        let registry = Failpoints::new(1);
        on_a_runtime(async {
            let served = Served::start_with(&disk, registry.host(0), |_, _| {}).await;
            served.init().await;
            let host = &served.host;
            // As on a host that has none yet.
            host.raft().unwrap().close_group(ShardId::PLACEMENT).await;
            let beginning = Beginning {
                range: KeyRange::full(),
                generation: 1,
                limits: BTreeMap::new(),
            };
            let make = || {
                served
                    .node
                    .replicas
                    .create_replica(ShardId::PLACEMENT, REPLICA, beginning.clone())
            };
            let point = "placement.create.before_checkpoint";
            registry.arm(0, point, Action::ReturnError, Firing::Nth(1));
            let refused = make().await;
            assert!(matches!(refused, Err(ReplicaError::Folder(_))), "{refused:?}");
            assert!(host.raft().unwrap().group(ShardId::PLACEMENT).is_none());
            make().await.expect("nothing is in the way any more");
            let found = host.folder().replicas().unwrap();
            assert!(found.contains(&(ShardId::PLACEMENT, REPLICA)), "{found:?}");
            served.stop().await;
        });
    }
}
