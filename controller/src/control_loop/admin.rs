//! What the admin service asks of the controller. Each call goes to the part that owns the answer.

use client::proto::{CopyProgress, PlanOutcome, ReadLeases};
use futures_util::future::BoxFuture;
use placement::planner::quorum::QuorumRounds;
use placement::planner::{Account, Plan};
use placement::{HostId, MigrationId, ReplicaId, ShardId, WindowId};

use super::Controller;
use crate::config::PolicyName;
use crate::partitioner::AffinityGain;
use crate::rebalancer::{BalanceError, Outlook};

type Answer<'a, T> = BoxFuture<'a, Result<T, BalanceError>>;

impl Controller {
    /// Polls all hosts now, for a decision that must know what the operator has just been shown. Returns whether all that
    /// are up have answered in time.
    pub fn poll_hosts(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.observer.hear_all())
    }

    /// Whether any host has reported that a running replica is corrupt.
    pub fn is_corrupt(&self, shard: ShardId, replica: ReplicaId) -> bool {
        self.observer.is_corrupt(shard, replica)
    }

    /// Chooses the policy, and carries out its first plan for the `open` window: of homes, or of `replicas` too.
    pub fn set_balancer(
        &self,
        policy: Option<PolicyName>,
        open: WindowId,
        replicas: bool,
    ) -> Answer<'_, PlanOutcome> {
        Box::pin(self.rebalancer.set_balancer(policy, open, replicas))
    }

    /// What would be proposed for the open window, of homes and replicas.
    pub fn dry_run(&self) -> Answer<'_, Outlook<Plan>> {
        Box::pin(self.rebalancer.dry_run())
    }

    /// What a shard's places are worth, and what would be proposed. `None` if the shard or its home is unknown.
    pub fn explain(&self, shard: ShardId) -> Answer<'_, Outlook<Option<(Account, Plan)>>> {
        Box::pin(self.rebalancer.explain(shard))
    }

    /// What writes wait for their quorums, and what they would wait under the survival goal `zone`.
    pub fn quorum_rounds(&self) -> Answer<'_, QuorumRounds> {
        Box::pin(self.rebalancer.quorum_rounds())
    }

    /// Who holds a shard's read leases, and what that saves.
    pub fn explain_leases(&self, shard: ShardId) -> Option<ReadLeases> {
        self.rebalancer.explain_leases(shard)
    }

    /// What the read rule `local` would save the mean access that is under `index` now.
    pub fn local_reads_gain_micros(&self) -> Option<u64> {
        self.rebalancer.local_reads_gain_micros()
    }

    /// `None` if partitioning by affinity is on, or too little is known yet.
    pub fn affinity_gain(&self) -> Option<AffinityGain> {
        self.partitioner.affinity_gain()
    }

    /// The hosts that kept the cluster version from rising at the last poll.
    pub fn upgrade_blockers(&self) -> Vec<HostId> {
        self.repairer.upgrade_blockers()
    }

    /// Completes "it waits for". `None` for a migration that has just made a step.
    pub fn waits_for(&self, migration: MigrationId) -> Option<String> {
        self.migrator.waits_for(migration)
    }

    /// How far a learner's copy is.
    pub fn copy_progress(&self, shard: ShardId, learner: ReplicaId) -> Option<CopyProgress> {
        self.observer.copy_progress(shard, learner)
    }
}
