//! The replicas that are open on this host, and the clocks that each keeps for its sessions, leases and TTLs.

pub(super) mod expiry;
mod kept_snapshots;
mod lease_ages;
mod leases;
mod limits;
pub(super) mod local;
mod quorum_clock;
mod sessions;
mod snapshots;
mod stopwatch;
pub(super) mod worklist;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use placement::ShardId;
use raft::{Group, RaftHost};
use storage::shard::{Limits, RowCache};

use crate::config::HostConfig;
use crate::host::{Host, LocalShard};
use crate::machine::{Neighbours, OpenTransactions, PlacementMachine, Successions};
use crate::sync;

/// This host's replica of the placement group.
#[derive(Clone)]
pub(crate) struct LocalPlacement {
    /// The group.
    pub(crate) group: Group,
    /// Its state.
    pub(crate) machine: PlacementMachine,
}

pub(super) struct State {
    row_cache: RowCache,
    raft: Arc<OnceLock<RaftHost>>,
    placement: RwLock<Option<LocalPlacement>>,
    shards: RwLock<BTreeMap<ShardId, LocalShard>>,
    successions: Arc<Successions>,
    neighbours: Neighbours,
    transactions: Arc<OpenTransactions>,
}

impl State {
    pub(super) fn new(config: &HostConfig) -> Self {
        Self {
            row_cache: RowCache::new(config.checkpoint.row_cache_bytes),
            raft: Default::default(),
            placement: Default::default(),
            shards: Default::default(),
            successions: Default::default(),
            neighbours: Default::default(),
            transactions: Default::default(),
        }
    }
}

impl Host {
    /// The Raft groups, once the host belongs to a cluster.
    pub fn raft(&self) -> Option<&RaftHost> {
        self.shared.shards.raft.get()
    }

    /// This host's replica of the placement group, if it has one.
    pub(crate) fn placement(&self) -> Option<LocalPlacement> {
        sync::read(&self.shared.shards.placement).clone()
    }

    /// The same, unless the host has withdrawn from its groups. The host then relies on the other replicas.
    pub(crate) fn live_placement(&self) -> Option<LocalPlacement> {
        self.placement().filter(|local| !local.group.is_withdrawn())
    }

    /// Looks at the placement state as applied here; `None` where there is no replica of it.
    pub fn look_at_placement<T>(&self, look: impl FnOnce(&placement::Placement) -> T) -> Option<T> {
        self.placement().map(|local| look(&local.machine.state()))
    }

    /// A shard's replica on this host.
    pub fn shard(&self, shard: ShardId) -> Option<LocalShard> {
        self.locked_shards().get(&shard).cloned()
    }

    /// The same for the native protocol, which does not reach keyspaces.
    pub(crate) fn native_shard(&self, shard: ShardId) -> Option<LocalShard> {
        self.shard(shard)
            .filter(|local| !local.store.limits().is_keyspace())
    }

    /// Every shard with a replica here.
    pub fn shards(&self) -> Vec<LocalShard> {
        self.locked_shards().values().cloned().collect()
    }

    /// The ids of the shards' replicas on this host.
    pub fn shard_replicas(&self) -> Vec<(ShardId, placement::ReplicaId)> {
        let shards = self.locked_shards();
        shards
            .iter()
            .map(|(id, local)| (*id, local.group.replica()))
            .collect()
    }

    /// The local replicas that pass `test`, which runs under the lock of the list.
    pub(crate) fn shards_where(&self, test: impl Fn(&LocalShard) -> bool) -> Vec<LocalShard> {
        let shards = self.locked_shards();
        shards.values().filter(|local| test(local)).cloned().collect()
    }

    pub(crate) fn set_placement(&self, local: Option<LocalPlacement>) {
        *sync::write(&self.shared.shards.placement) = local;
    }

    pub(crate) fn raft_slot(&self) -> Arc<OnceLock<RaftHost>> {
        self.shared.shards.raft.clone()
    }

    pub(crate) fn neighbours(&self) -> &Neighbours {
        &self.shared.shards.neighbours
    }

    pub(crate) fn successions(&self) -> &Arc<Successions> {
        &self.shared.shards.successions
    }

    pub(crate) fn transactions(&self) -> &Arc<OpenTransactions> {
        &self.shared.shards.transactions
    }

    pub(crate) fn row_cache(&self) -> &RowCache {
        &self.shared.shards.row_cache
    }

    /// The replicas, under the lock of their list.
    pub(crate) fn locked_shards(&self) -> RwLockReadGuard<'_, BTreeMap<ShardId, LocalShard>> {
        sync::read(&self.shared.shards.shards)
    }

    /// The same, to add or remove one.
    pub(crate) fn locked_shards_mut(&self) -> RwLockWriteGuard<'_, BTreeMap<ShardId, LocalShard>> {
        sync::write(&self.shared.shards.shards)
    }

    pub(crate) fn groups(&self) -> Vec<Group> {
        let shards = self.shards().into_iter().map(|local| local.group);
        shards.chain(self.placement().map(|local| local.group)).collect()
    }

    /// What shards accept where nothing else was said: as this host is configured.
    pub(crate) fn shard_limits(&self) -> Limits {
        let limits = &self.config().limits;
        Limits {
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
            transaction_actions_max: limits.transaction_actions_max,
            transaction_pairs_max: limits.transaction_pairs_max,
            transaction_bytes_max: limits.transaction_bytes_max,
            leases_max: limits.leases_max,
            lease_keys_max: limits.lease_keys_max,
            retention_ms: limits.retention_ms,
            ..Limits::default()
        }
    }
}
