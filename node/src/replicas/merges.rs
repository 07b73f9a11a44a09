//! What merges ask of a host: a replica that absorbs another finds it here, and one that was absorbed goes only once the
//! other can do without it. Where the other is lost, it goes only once another host [has its
//! rows](super::copies).

use std::collections::BTreeSet;

use placement::{HostId, KeyRange, ReplicaId, ShardId};
use raft::{Group, MachineFault, Urgency};

use super::copies::keys_of;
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
        self.outlive(shard, replica, by).await?;
        self.destroy_replica(shard, replica).await
    }

    async fn outlive(&self, source: ShardId, replica: ReplicaId, by: Absorber) -> Result<(), ReplicaError> {
        self.wait_until_opened().await;
        if self.has_tombstone(replica) {
            return Ok(());
        }
        if self.has_tombstone(by.replica) || self.is_set_aside(by.replica) || self.has_lost(by.shard) {
            // The source may be set aside too. Whichever replica has that generation has all of its rows.
            let start = self.host.map().route(by.shard).map(|route| route.start.to_vec());
            let start = start.ok_or(ReplicaError::InUse(by.replica))?;
            let first_key = KeyRange {
                end: Some([&start[..], &[0]].concat()),
                start,
            };
            let hosts = self.host.shard(source).map(|local| hosts_of(&local));
            let has_copy = self.has_later_copy(&first_key, by.generation, hosts.unwrap_or_default());
            return has_copy
                .await
                .then_some(())
                .ok_or(ReplicaError::OnlyCopy(replica));
        }
        let local = self.host.shard(by.shard);
        let local = local.filter(|local| local.group.replica() == by.replica);
        let local = local.ok_or(ReplicaError::InUse(by.replica))?;
        if local.store.generation() < by.generation {
            return Err(ReplicaError::InUse(by.replica));
        }
        leave_merge_behind(&local.group).await
    }

    /// Succeeds once the frozen `source` of a merge that has ended may be deleted.
    pub(super) async fn outlive_merged(&self, source: &LocalShard) -> Result<(), ReplicaError> {
        self.release_from_neighbours(source).await?;
        let range = source.store.range();
        let (generation_min, keys) = (range.r#gen + 1, keys_of(range));
        let has_copy = self.has_later_copy(&keys, generation_min, hosts_of(source)).await;
        has_copy
            .then_some(())
            .ok_or(ReplicaError::OnlyCopy(source.group.replica()))
    }

    /// Lets the replicas here do without the frozen `source`, after a merge that has ended. Which of them absorbs it is not
    /// known any more: one whose range ends at its start, or reaches over it. Once that has applied all that is committed, it
    /// is past the merge.
    pub(super) async fn release_from_neighbours(&self, source: &LocalShard) -> Result<(), ReplicaError> {
        let start = source.store.range().start;
        let open = {
            let _changing = self.shared.changing.lock().await;
            // A forced recovery closes a replica and then replays its log, which may hold the merge.
            let fenced = sync::lock(&self.shared.orders).fenced.clone();
            if let Some((closed, _)) = fenced.into_iter().find(|(_, by)| !by.is_superseded()) {
                return Err(ReplicaError::InUse(ReplicaId(closed)));
            }
            self.host.shards()
        };
        for local in open {
            let range = local.store.range();
            if !local.store.limits().is_keyspace()
                && range.start < start
                && range.end.is_none_or(|end| end >= start)
            {
                let caught_up = local.group.read_index_here().await;
                caught_up.map_err(|_| ReplicaError::InUse(local.group.replica()))?;
                leave_merge_behind(&local.group).await?;
            }
        }
        Ok(())
    }
}

fn hosts_of(local: &LocalShard) -> BTreeSet<HostId> {
    local.group.status().hosts.into_values().collect()
}

/// What a replica has absorbed is asked for neither after a crash, nor by a member that would be sent the log.
async fn leave_merge_behind(group: &Group) -> Result<(), ReplicaError> {
    group.checkpoint(Urgency::Awaited).await?;
    let left_behind = group.leave_log_behind().await;
    left_behind.map_err(|e| ReplicaError::Checkpoint(MachineFault::Storage(e.to_string())))
}

#[cfg(test)]
pub(super) mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use bytes::Bytes;
    use placement::Era;
    use raft::{ConfStamp, MemberChange};
    use storage::shard::{Absorb, Freeze, MergeStep, Split, Successor, encode_merge_step, encode_split};
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::host::Host;
    use crate::serve::testing::{Served, eventually};

    /// The shard that [`split`] makes. Its replica has the same number.
    pub(in crate::replicas) const UPPER: ShardId = ShardId(90);

    /// Splits a shard at "m", behind the controller's back.
    pub(in crate::replicas) async fn split(host: &Host, lower: &LocalShard) {
        eventually(|| lower.group.is_leader()).await;
        let split = Split {
            r#gen: lower.store.generation(),
            key: "m".into(),
            shard: UPPER.0,
            successors: vec![Successor {
                of: lower.group.replica().0,
                replica: UPPER.0,
            }],
            mark: raft::founding_mark(&[(ReplicaId(UPPER.0), host.id())].into()),
        };
        let entry = encode_split(host.entry_timestamp_ms(lower.group.id()), split);
        lower.group.propose(entry).await.unwrap();
    }

    /// Freezes [`UPPER`], once it runs.
    pub(in crate::replicas) async fn freeze(host: &Host) -> LocalShard {
        eventually(|| host.shard(UPPER).is_some_and(|it| it.group.is_leader())).await;
        let upper = host.shard(UPPER).unwrap();
        let freeze = MergeStep::Freeze(Freeze {
            r#gen: upper.store.generation(),
        });
        let entry = encode_merge_step(host.entry_timestamp_ms(UPPER), freeze);
        upper.group.propose(entry).await.unwrap();
        upper
    }

    /// The entry with which `lower` absorbs `upper`.
    pub(in crate::replicas) fn absorption(host: &Host, lower: &LocalShard, upper: &LocalShard) -> Bytes {
        let absorb = MergeStep::Absorb(Absorb {
            r#gen: lower.store.generation(),
            shard: UPPER.0,
            shard_gen: upper.store.generation(),
        });
        encode_merge_step(host.entry_timestamp_ms(lower.group.id()), absorb)
    }

    /// A host whose only shard was split, and has absorbed the other half again. Returns the absorber and
    /// that half.
    async fn after_a_merge() -> (Served, LocalShard, LocalShard) {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let lower = host.shards().remove(0);
        split(host, &lower).await;
        let upper = freeze(host).await;
        lower
            .group
            .propose(absorption(host, &lower, &upper))
            .await
            .unwrap();
        (served, lower, upper)
    }

    async fn lose(replicas: &Replicas, local: &LocalShard) {
        local.store.note_corruption("the file is lost");
        assert!(replicas.stop_if_damaged(local.group.id()).await);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_absorbed_replica_stays_while_its_absorber_is_lost_and_the_other_hosts_are_down() {
        let (served, absorber, absorbed) = after_a_merge().await;
        let (replicas, replica) = (&served.node.replicas, absorbed.group.replica());
        lose(replicas, &absorber).await;
        let learner = MemberChange::AddLearner {
            replica: ReplicaId(91),
            host: HostId(77),
        };
        let in_force = absorbed.group.newest_members().index;
        let added = absorbed
            .group
            .change_members(learner, ConfStamp::default(), in_force);
        added.await.unwrap();
        eventually(|| hosts_of(&absorbed).len() == 2).await;
        let by = Absorber {
            shard: absorber.group.id(),
            replica: absorber.group.replica(),
            generation: absorber.store.generation(),
        };
        let ordered = replicas.destroy_absorbed(UPPER, replica, by).await;
        assert_matches!(ordered, Err(ReplicaError::OnlyCopy(of)) if of == replica);
        assert_matches!(
            replicas.outlive_merged(&absorbed).await,
            Err(ReplicaError::OnlyCopy(_))
        );
        served.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_absorbed_replica_of_an_earlier_era_stays_while_its_absorber_is_lost() {
        let (served, absorber, absorbed) = after_a_merge().await;
        let replicas = &served.node.replicas;
        lose(replicas, &absorber).await;
        served.host.publish_era(Era(1));
        assert_matches!(
            replicas.outlive_merged(&absorbed).await,
            Err(ReplicaError::OnlyCopy(_))
        );
        served.stop().await;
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
