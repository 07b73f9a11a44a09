//! Merges in the simulated cluster: groups freeze, thaw and absorb at once if they can commit; a host gives an absorbed
//! replica up only once the one beside it has the entry that absorbs.

use placement::{
    Action, Command, ControllerTerm, MergeStep, MigrationKind, MigrationState, Placed, ProposalKind,
    ReplicaId, ShardId,
};

use crate::cluster::{Cluster, Order};
use crate::controller::Duties;
use crate::interleavings::limits;

impl Cluster {
    /// The leader of one of the two shards makes its step.
    pub(crate) fn step_merge(&mut self, order: &Order) -> Result<&'static str, &'static str> {
        let Action::StepMerge { shard, step } = order.action else {
            return Err("no step");
        };
        if let MergeStep::Absorb {
            absorbed,
            absorbed_generation,
            generation,
        } = step
        {
            let stays = self.groups.get(&shard).ok_or("no group")?;
            if stays.generation == generation {
                let other = self.groups.get(&absorbed).expect("what is absorbed is there");
                let is_frozen = other.frozen && other.generation == absorbed_generation;
                assert!(is_frozen, "{absorbed} is absorbed, and not frozen");
            }
        }
        let group = self.groups.get_mut(&shard).ok_or("no group")?;
        let done = group.obey(order, &self.up)?;
        if let MergeStep::Absorb { absorbed, .. } = step {
            self.groups.get_mut(&absorbed).ok_or("no group")?.is_absorbed = true;
        }
        Ok(done)
    }

    /// A host gives up what was absorbed, unless the replica beside it may need it.
    pub(crate) fn destroy_absorbed(
        &mut self,
        by: (ShardId, ReplicaId),
        generation: u64,
        doomed: Placed,
        term: ControllerTerm,
    ) -> Result<&'static str, &'static str> {
        let (shard, replica) = by;
        let known = self.placement.shard(shard).ok_or("no shard")?;
        for (voter, host) in known
            .voters()
            .filter(|(_, host)| !self.placement.host_is_lost(*host))
        {
            let group = self.groups.get(&shard).ok_or("no group")?;
            let has_absorbed = group
                .copies
                .get(&voter)
                .is_none_or(|copy| copy.matched >= group.absorbed_at);
            assert!(
                has_absorbed,
                "{voter} on {host} may never hear that {} is frozen",
                doomed.replica
            );
        }
        let disk = self.open_disk(doomed.host, term)?;
        if !disk.tombstones.contains(&replica) && !disk.damaged.contains(&replica) {
            let group = self.groups.get(&shard).ok_or("no group")?;
            let copy = group.copies.get(&replica).ok_or("it is not here")?;
            if group.generation < generation || copy.matched < group.absorbed_at {
                return Err("it is still needed");
            }
        }
        self.destroy_replica(doomed.host, doomed.replica, term)
    }
}

/// Two shards side by side, and the second one's id.
fn neighbours() -> (Cluster, ShardId) {
    let mut cluster = Cluster::new(3, 3, 2, limits(), 7);
    cluster.assert_comes_to_rest();
    let next = cluster.next_of(&cluster.first_shard());
    (cluster, next.expect("two shards"))
}

/// Once the merge has begun nobody could make it, and there is a point after which there is no way back.
#[test]
fn a_merge_waits_for_a_replica_that_is_missing() {
    let (mut cluster, next) = neighbours();
    cluster.leave_out(next);
    cluster.order(&cluster.first_shard(), ProposalKind::Merge { next });
    cluster.round(Duties::Migrations);
    assert!(cluster.is_in(MigrationKind::Merge, MigrationState::Proposed));
    cluster.assert_comes_to_rest();
    assert!(cluster.placement.shard(next).is_none(), "it is merged");
    cluster.assert_agreement();
}

/// A new replica that is sent the log from its beginning would refuse whatever was written before the merge.
#[test]
fn a_shard_that_was_not_merged_begins_as_before() {
    let (mut cluster, next) = neighbours();
    let first = cluster.placement.shard(next).unwrap().first_range();
    cluster.order(&cluster.first_shard(), ProposalKind::Merge { next });
    while !cluster.is_in(MigrationKind::Merge, MigrationState::Freezing) {
        cluster.tick();
    }
    let (migration, _) = cluster.placement.migrations().last_key_value().unwrap();
    let cancel = Command::Cancel {
        migration: *migration,
        now_ms: cluster.now_ms,
    };
    cluster.apply(cancel);
    cluster.assert_comes_to_rest();
    let known = cluster.placement.shard(next).expect("it goes on");
    assert!(known.epoch.generation > first.generation);
    assert_eq!(known.first_range(), first);
}

/// A host that missed the freeze could never apply the entry that absorbs.
#[test]
fn a_merge_thaws_if_a_host_is_lost_before_it_has_frozen() {
    let (mut cluster, next) = neighbours();
    cluster.order(&cluster.first_shard(), ProposalKind::Merge { next });
    while !cluster.is_in(MigrationKind::Merge, MigrationState::Freezing) {
        cluster.tick();
    }
    cluster.crash(placement::HostId(3));
    while cluster.is_in(MigrationKind::Merge, MigrationState::Freezing) {
        cluster.tick();
    }
    assert!(cluster.is_in(MigrationKind::Merge, MigrationState::Thawing));
}
