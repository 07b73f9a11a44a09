//! Bringing [changed limits](placement::DataLimits) to the shards.
//!
//! Limits decide what applying an entry does, so a home writes them into its shard's log: before its next write, or
//! when it is idle, from `upkeep`. There the limits of keys, values and actions only rise, to the highest that the cluster
//! has had. The home enforces lower ones before the proposal, where it can tell new data from stored data.

use std::time::Duration;

use storage::shard::Limits;

use crate::host::{Host, LocalShard};

const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

impl Host {
    /// `limits` with the changes that the cluster has made: what new data must keep to.
    pub(crate) fn limits_in_force(&self, limits: Limits) -> Limits {
        limits.with(&self.map().data_limits.set).unwrap_or(limits)
    }

    /// The retention period of the shards that are not keyspaces.
    pub(crate) fn retention_ms(&self) -> u64 {
        self.limits_in_force(self.shard_limits()).retention_ms
    }

    /// The limits that a shard which has `own` should have.
    pub(crate) fn limits_wanted(&self, own: Limits) -> Limits {
        let map = self.map();
        if map.data_limits.changes == 0 || own.is_keyspace() {
            return own;
        }
        let [set, highest] = [&map.data_limits.set, &map.data_limits.highest];
        let [set, highest] = [set, highest].map(|named| own.with(named).unwrap_or(own));
        // The map of a host that no controller polls may have an earlier, shorter retention.
        let wanted = if self.is_unobserved() { own } else { set };
        wanted.with_room_for(&highest).with_room_for(&own)
    }
}

impl LocalShard {
    /// Whether this replica leads, and its log lacks a change of the limits.
    pub(crate) fn lacks_limits(&self, host: &Host) -> bool {
        let own = self.store.limits();
        host.limits_wanted(own) != own
            && self.group.is_leader()
            && !self.store.is_frozen()
            && host.has_quorum(self.group.id())
    }

    /// The next write or pass repeats a proposal that fails.
    pub(crate) async fn log_limits(&self, host: &Host) {
        let wanted = host.limits_wanted(self.store.limits());
        let entry = wanted.encode_change(self.next_timestamp_ms(host));
        drop(tokio::time::timeout(PROPOSAL_TIMEOUT, self.group.propose(entry)).await);
    }
}
