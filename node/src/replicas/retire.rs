//! Stopping the replicas that a [`Roster`] supersedes.
//!
//! A shard's replica is fenced, not deleted. The controller deletes it once every range is served, since until then it
//! may be the last copy of some keys. A frozen replica serves nothing, and stays while its neighbor may have to absorb it.

use std::path::PathBuf;

use placement::{Era, ReplicaId, Roster, ShardId};
use storage::shard::ShardStore;

use super::{RecoverError, ReplicaError, Replicas};
use crate::host::{FencedBy, FolderError, LocalShard, ShardMap};
use crate::sync;

impl Replicas {
    /// Returns how many it has stopped. `map` is the roster's. The caller holds `changing`.
    ///
    /// A shard that the map lacks is judged by its range, so before replicas are open it is left to the opening.
    pub(crate) async fn retire_superseded(
        &self,
        roster: &Roster,
        map: &ShardMap,
    ) -> Result<usize, RecoverError> {
        let listed = std::collections::BTreeSet::from_iter(map.routes().map(|route| ShardId(route.shard_id)));
        let mut count = 0;
        for (shard, replica) in self.host.folder().replicas()? {
            if self.fenced_by(replica).is_some() || self.has_tombstone(replica) {
                continue;
            }
            let fence = match self
                .host
                .shard(shard)
                .filter(|local| local.group.replica() == replica)
            {
                _ if shard.is_placement() || listed.contains(&shard) => roster
                    .supersedes(shard, replica, None)
                    .then(|| FencedBy::roster(shard)),
                Some(local) if !local.store.is_frozen() => fence_of_unlisted(roster, replica, &local.store),
                _ => None,
            };
            if let Some(fence) = fence {
                self.retire(replica, fence).await?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// The same for frozen replicas, once their neighbors can do without them.
    pub(crate) async fn retire_frozen(&self, roster: &Roster) -> Result<(), RecoverError> {
        for local in self.host.shards_where(|local| local.store.is_frozen()) {
            let replica = local.group.replica();
            if let Some(fence) = fence_of_unlisted(roster, replica, &local.store)
                && self.release_frozen(&local).await.is_ok()
            {
                let _changing = self.shared.changing.lock().await;
                self.retire(replica, fence).await?;
            }
        }
        Ok(())
    }

    /// One of an earlier era must stop even if it is the last copy of its keys. The fence keeps its file.
    async fn release_frozen(&self, local: &LocalShard) -> Result<(), ReplicaError> {
        match Era::of(local.group.replica()) < self.host.era() {
            true => self.release_from_neighbours(local).await,
            false => self.outlive_merged(local).await,
        }
    }

    /// Fences a replica whose group has not started, if it is superseded. Returns whether it is.
    pub(super) fn retire_unstarted(
        &self,
        roster: &Roster,
        replica: ReplicaId,
        store: &ShardStore,
    ) -> Result<bool, FolderError> {
        let fence = fence_of_unlisted(roster, replica, store).filter(|_| !store.is_frozen());
        fence.map_or(Ok(false), |fence| self.write_fence(replica, fence).map(|()| true))
    }

    /// The stopped replicas of keyspaces that the cluster does not know, while their files exist.
    pub(crate) fn unknown_keyspaces(&self) -> Vec<(ShardId, PathBuf)> {
        let fenced = sync::lock(&self.shared.orders).fenced.clone();
        let kept = fenced.into_iter().filter(|(_, by)| by.is_kept);
        kept.map(|(replica, by)| {
            (
                ShardId(by.shard),
                self.host.replica_file(ShardId(by.shard), ReplicaId(replica)),
            )
        })
        .filter(|(_, file)| self.host.disk().exists(file).unwrap_or(true))
        .collect()
    }

    pub(super) async fn retire(&self, replica: ReplicaId, fence: FencedBy) -> Result<(), RecoverError> {
        let (shard, is_running) = (ShardId(fence.shard), self.host.raft().is_some());
        if shard.is_placement() || (self.is_set_aside(replica) && !self.may_return(replica)) {
            self.write_tombstone(replica)?;
            if is_running {
                self.delete_replica(shard, replica).await?;
            }
        } else if !self.has_tombstone(replica) {
            if is_running {
                self.stop_replica(shard, replica).await?;
            }
            self.write_fence(replica, fence)?;
            // If it has failed a read, it must not be reopened.
            sync::lock(&self.shared.damaged).remove(&replica);
        }
        Ok(())
    }
}

fn fence_of_unlisted(roster: &Roster, replica: ReplicaId, store: &ShardStore) -> Option<FencedBy> {
    let (shard, is_keyspace) = (ShardId(store.shard_id()), store.limits().is_keyspace());
    let start = (!is_keyspace).then(|| store.range().start);
    roster
        .supersedes(shard, replica, start.as_deref())
        .then(|| FencedBy {
            is_kept: is_keyspace && roster.may_have_missed(replica),
            ..FencedBy::roster(shard)
        })
}
