//! An open replica of a shard, as requests and tasks see it.

use std::sync::Arc;

use raft::Group;
use storage::shard::ShardStore;

use super::leases::LeaseClock;
use crate::host::Host;
use crate::machine::feed::Feed;
use crate::replica_disk::ReplicaDisk;

/// A shard's replica on this host.
#[derive(Clone)]
pub struct LocalShard {
    /// Its group.
    pub group: Group,
    /// Its state.
    pub store: ShardStore,
    /// What the store reads and writes through.
    pub(crate) disk: ReplicaDisk,
    /// The service layer's request queues, which end with the replica.
    pub(crate) queues: Arc<std::sync::OnceLock<Box<<Self as crate::host::Extended>::Extension>>>,
    pub(crate) timestamps: Arc<super::sessions::Timestamps>,
    /// Who watches it.
    pub(crate) feed: Feed,
    /// How old its leases are.
    pub(crate) lease_clock: Arc<LeaseClock>,
    pub(crate) ttl_timer: Arc<super::expiry::TtlTimer>,
    /// Held while an entry that keeps a snapshot is proposed.
    pub(crate) keeping: Arc<tokio::sync::Mutex<()>>,
    pub(crate) is_keyspace: bool,
    /// A keyspace's memory. Native shards are counted together.
    pub(crate) holding: Arc<crate::host::Holding>,
}

impl LocalShard {
    /// A replica that has just started.
    pub(crate) fn new(group: Group, store: ShardStore, disk: ReplicaDisk, feed: Feed) -> Self {
        Self {
            is_keyspace: store.limits().is_keyspace(),
            holding: Arc::default(),
            group,
            store,
            disk,
            queues: Arc::default(),
            timestamps: Arc::default(),
            feed,
            lease_clock: Arc::default(),
            ttl_timer: Arc::default(),
            keeping: Arc::default(),
        }
    }

    /// Signals each new revision that this replica applies.
    pub fn revisions(&self) -> tokio::sync::watch::Receiver<u64> {
        self.feed.revisions()
    }

    /// What remains of a lease's TTL, on the host that leads the shard.
    pub fn lease_left_ms(&self, host: &Host, lease: &storage::shard::LeaseState) -> u64 {
        self.lease_clock.left_ms(host, lease)
    }
}
