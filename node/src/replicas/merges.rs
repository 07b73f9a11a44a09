//! What merges ask of a host: a replica that absorbs another finds it here, and one that was absorbed goes only once the
//! other can do without it.

use placement::{Era, ReplicaId, ShardId};
use raft::{Group, MachineFault, Urgency};

use super::{ReplicaError, Replicas};
use crate::host::LocalShard;
use crate::sync;

/// The replica that has absorbed another one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absorber {
    pub(crate) shard: ShardId,
    pub(crate) replica: ReplicaId,
    /// The version of the range that has it all.
    pub(crate) generation: u64,
}

impl Replicas {
    /// Destroys a replica that was absorbed, once the one that has absorbed it needs it no more: not after a crash, and
    /// not for a member that would be sent the log.
    pub(crate) async fn destroy_absorbed(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        by: Absorber,
    ) -> Result<(), ReplicaError> {
        self.outlive(shard, by).await?;
        self.destroy_replica(shard, replica).await
    }

    async fn outlive(&self, source: ShardId, by: Absorber) -> Result<(), ReplicaError> {
        self.wait_until_opened().await;
        let is_lost = self.is_set_aside(by.replica) || self.has_lost(by.shard);
        // Once its absorber is lost, a lone member has the only copy of its rows.
        let is_lone = self.host.shard(source).is_some_and(|local| is_lone(&local));
        if self.has_tombstone(by.replica) || is_lost && !is_lone {
            return Ok(());
        }
        let local = self.host.shard(by.shard);
        let local = local.filter(|local| local.group.replica() == by.replica);
        let local = local.ok_or(ReplicaError::InUse(by.replica))?;
        if local.store.generation() < by.generation {
            return Err(ReplicaError::InUse(by.replica));
        }
        leave_merge_behind(&local.group).await
    }

    /// Lets the replicas here do without the frozen `source`, after a merge that has ended. Which of them absorbs it is not
    /// known any more: one whose range ends at its start, or reaches over it. Once that has applied all that is committed, it
    /// is past the merge.
    pub(super) async fn outlive_merged(&self, source: &LocalShard) -> Result<(), ReplicaError> {
        let (start, replica) = (source.store.range().start, source.group.replica());
        let open = {
            let _changing = self.shared.changing.lock().await;
            // A forced recovery closes a replica and then replays its log, which may hold the merge.
            let fenced = sync::lock(&self.shared.orders).fenced.clone();
            if let Some((closed, _)) = fenced.into_iter().find(|(_, by)| !by.is_superseded()) {
                return Err(ReplicaError::InUse(ReplicaId(closed)));
            }
            self.host.shards()
        };
        // Without its absorber, a lone member has the only copy of its rows. Those of an earlier era are only fenced.
        // The map cannot show that the absorber has moved away: after a restart, it may be older than the absorber.
        let mut is_only_copy = is_lone(source) && Era::of(replica) == self.host.era();
        for local in open {
            let range = local.store.range();
            if !local.store.limits().is_keyspace()
                && range.start < start
                && range.end.is_none_or(|end| end >= start)
            {
                let caught_up = local.group.read_index_here().await;
                caught_up.map_err(|_| ReplicaError::InUse(local.group.replica()))?;
                leave_merge_behind(&local.group).await?;
                is_only_copy = false;
            }
        }
        match is_only_copy {
            true => Err(ReplicaError::OnlyCopy(replica)),
            false => Ok(()),
        }
    }
}

fn is_lone(local: &LocalShard) -> bool {
    local.group.status().hosts.len() == 1
}

/// What a replica has absorbed is asked for neither after a crash, nor by a member that would be sent the log.
async fn leave_merge_behind(group: &Group) -> Result<(), ReplicaError> {
    group.checkpoint(Urgency::Awaited).await?;
    let left_behind = group.leave_log_behind().await;
    left_behind.map_err(|e| ReplicaError::Checkpoint(MachineFault::Storage(e.to_string())))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use storage::shard::{Absorb, Freeze, MergeStep, Split, Successor, encode_merge_step, encode_split};
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::serve::testing::{Served, eventually};

    /// A host whose only shard was split, and has absorbed the other half again. Returns the absorber and that half.
    async fn after_a_merge() -> (Served, LocalShard, LocalShard) {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let lower = host.shards().remove(0);
        eventually(|| lower.group.is_leader()).await;
        let now_ms = || host.entry_timestamp_ms(lower.group.id());
        let split = Split {
            r#gen: lower.store.generation(),
            key: "m".into(),
            shard: 90,
            successors: vec![Successor {
                of: lower.group.replica().0,
                replica: 90,
            }],
            mark: raft::founding_mark(&[(ReplicaId(90), host.id())].into()),
        };
        lower.group.propose(encode_split(now_ms(), split)).await.unwrap();
        eventually(|| host.shard(ShardId(90)).is_some_and(|it| it.group.is_leader())).await;
        let upper = host.shard(ShardId(90)).unwrap();
        let freeze = MergeStep::Freeze(Freeze {
            r#gen: upper.store.generation(),
        });
        let freeze = encode_merge_step(now_ms(), freeze);
        upper.group.propose(freeze).await.unwrap();
        let absorb = MergeStep::Absorb(Absorb {
            r#gen: lower.store.generation(),
            shard: 90,
            shard_gen: upper.store.generation(),
        });
        let absorb = encode_merge_step(now_ms(), absorb);
        lower.group.propose(absorb).await.unwrap();
        (served, lower, upper)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_absorbed_replica_stays_while_a_forced_recovery_has_closed_its_absorber() {
        let (served, absorber, absorbed) = after_a_merge().await;
        let (replicas, closed) = (&served.node.replicas, absorber.group.replica());
        assert_matches!(replicas.outlive_merged(&absorbed).await, Ok(()));
        let fenced = replicas.fence_replica(absorber.group.id(), closed, 1);
        fenced.await.unwrap();
        let kept = replicas.outlive_merged(&absorbed).await;
        assert_matches!(kept, Err(ReplicaError::InUse(by)) if by == closed);
        served.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_lone_absorbed_replica_stays_once_its_absorber_is_gone_whatever_the_map_says() {
        let (served, absorber, absorbed) = after_a_merge().await;
        let replicas = &served.node.replicas;
        let destroyed = replicas.destroy_replica(absorber.group.id(), absorber.group.replica());
        destroyed.await.unwrap();
        let mut map = (*served.host.map()).clone();
        map.version += 1_000;
        for route in &mut map.shards {
            route.hosts = vec![served.host.id().0 + 1];
        }
        served.host.set_map(map);
        let kept = replicas.outlive_merged(&absorbed).await;
        assert_matches!(kept, Err(ReplicaError::OnlyCopy(of)) if of == absorbed.group.replica());
        served.stop().await;
    }

    /// Its state would stay in memory, and its file on the disk once it is deleted.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_fenced_replica_is_nobodys_neighbour() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let group = host.shards().remove(0).group;
        let is_there = || host.neighbours().stores().contains_key(&group.id());
        assert!(is_there());
        served
            .node
            .replicas
            .fence_replica(group.id(), group.replica(), 1)
            .await
            .unwrap();
        assert!(!is_there());
        served.stop().await;
    }
}
