//! The replicas that a periodic task has to visit, without a pass over those that hibernate.

use std::collections::BTreeSet;

use placement::ShardId;
use raft::ChangeCursor;

use crate::host::{Host, LocalShard};

/// Finds the replicas with a property that only applying an entry, or opening the replica, can give them.
#[derive(Default)]
pub(crate) struct Worklist {
    cursor: ChangeCursor,
    /// These may hibernate and still have the property.
    selected: BTreeSet<ShardId>,
}

impl Worklist {
    /// The replicas that pass `test`, which runs under the lock of the list.
    pub(crate) fn select(&mut self, host: &Host, test: impl Fn(&LocalShard) -> bool) -> Vec<LocalShard> {
        let Some(raft) = host.raft() else {
            return Vec::new();
        };
        let active = raft.active_groups(&mut self.cursor);
        let shards = host.locked_shards();
        let candidates = active.union(&self.selected).filter_map(|shard| shards.get(shard));
        let found: Vec<LocalShard> = candidates.filter(|local| test(local)).cloned().collect();
        self.selected = found.iter().map(|local| local.group.id()).collect();
        found
    }
}
