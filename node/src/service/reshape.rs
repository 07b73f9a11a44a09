//! A controller's orders that change a shard's range.

use std::time::Duration;

use godwit_control::proto::step_merge_order::Step;
use godwit_control::proto::{SplitShardOrder, StageMergeOrder, StageSplitOrder, StepMergeOrder};
use placement::{HostId, MigrationId, ReplicaId, ShardId};
use raft::founding_mark_with_learners;
use storage::seeded_bug;
use storage::shard::{
    Absorb, Freeze, MergeStep, Outcome, OutcomeKind, Split, Thaw, encode_merge_step, encode_split,
};

use super::control::ControlService;
use crate::host::{DiskClaim, DiskJob, LocalShard, NoRoom};

/// How long an order to copy ahead waits for that to be done; a small shard is ready at once.
const STAGE_WAIT: Duration = Duration::from_secs(2);

impl ControlService {
    /// Has the shard's log part its range; nothing to do if it has.
    pub(super) async fn split(&self, order: SplitShardOrder) -> Result<(), String> {
        let (_, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let local = self.host.shard(group.id()).ok_or("a shard without a range")?;
        if local.store.generation() > order.r#gen {
            return Ok(());
        }
        let members = order.successors.iter();
        let members = members.map(|made| (ReplicaId(made.replica_id), HostId(made.host_id)));
        // Seeded bug B31: a split gives standbys a vote in the new shard.
        let standbys = order
            .successors
            .iter()
            .filter(|made| made.standby && !seeded_bug::is_on("B31"));
        let standbys = Vec::from_iter(standbys.map(|made| ReplicaId(made.replica_id)));
        let split = Split {
            r#gen: order.r#gen,
            key: order.at,
            shard: order.new_shard_id,
            // Without successors the upper keys are dropped: a forced recovery has superseded them.
            mark: match order.successors.is_empty() {
                true => Default::default(),
                false => founding_mark_with_learners(&members.collect(), &standbys),
            },
            successors: order
                .successors
                .iter()
                .map(|made| storage::shard::Successor {
                    of: made.of,
                    replica: made.replica_id,
                })
                .collect(),
        };
        local.log_lease_ages(&self.host).await;
        let entry = encode_split(self.host.entry_timestamp_ms(group.id()), split);
        let (_, answer) = group.propose(entry).await.map_err(|e| e.to_string())?;
        let outcomes: Vec<Outcome> = answer.take().ok_or("a split without an outcome")?;
        match outcomes.first().map(|outcome| &outcome.kind) {
            Some(OutcomeKind::Split) => Ok(()),
            other => Err(format!("the shard does not split: {other:?}")),
        }
    }

    /// Copies ahead what this host's replica will part with. Whether that is done; if not, it goes on.
    pub(super) async fn stage(&self, order: StageSplitOrder) -> Result<bool, String> {
        let (_, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let local = self.host.shard(group.id()).ok_or("a shard without a range")?;
        if local.store.generation() > order.r#gen {
            return Ok(true);
        }
        // A copy that fails after `STAGE_WAIT` would begin again with each order, and always seem to be pending.
        if let Some(cause) = local.store.corruption() {
            return Err(format!("the replica is damaged: {cause}"));
        }
        // Other jobs may have taken the room since the controller asked.
        let Ok(claim) = self.claim_for_split(&local, DiskJob::BegunSplit) else {
            return Ok(false);
        };
        let (tell, told) = tokio::sync::oneshot::channel();
        let host = self.host.clone();
        self.host.spawn(async move {
            // At normal priority: shards split when their hosts are busy, and this copy must overtake the writers.
            let staging = host.blocking(move || local.store.stage_split(order.r#gen, &order.at));
            let staged = staging.await;
            drop(claim);
            // Nobody may be waiting any more.
            drop(tell.send(staged));
        });
        match tokio::time::timeout(STAGE_WAIT, told).await {
            Ok(Ok(staged)) => staged.map_err(|e| e.to_string()),
            Ok(Err(_)) => Err("the host stops".to_owned()),
            Err(_) => Ok(false),
        }
    }

    pub(super) fn claim_for_split(&self, local: &LocalShard, job: DiskJob) -> Result<DiskClaim, NoRoom> {
        let bytes = local.store.split_bytes();
        self.host.claim_disk(local.group.id(), job, bytes)
    }

    /// As [`Self::stage`], for what this host's replica will absorb.
    pub(super) async fn stage_absorbed(&self, order: StageMergeOrder) -> Result<bool, String> {
        let (_, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let target = self.host.native_shard(group.id());
        let source = self.host.native_shard(ShardId(order.absorbed_shard_id));
        let (target, source) = target.zip(source).ok_or("the host lacks one of the two shards")?;
        let copying = self
            .replicas
            .copy_ahead(MigrationId(order.migration), target, source);
        let staged = tokio::time::timeout(STAGE_WAIT, copying).await;
        staged.unwrap_or(Ok(false)).map_err(|e| e.to_string())
    }

    /// Has the shard's log make its step of a merge; nothing to do if it has.
    pub(super) async fn step_merge(&self, order: StepMergeOrder) -> Result<(), String> {
        let (_, group) = self.admit(order.order.as_ref(), order.shard_id)?;
        let local = self.host.shard(group.id()).ok_or("a shard without a range")?;
        let (step, after) = match order.step.ok_or("no step was named")? {
            Step::Freeze(_) => (MergeStep::Freeze(Freeze { r#gen: order.r#gen }), order.r#gen + 1),
            Step::Thaw(_) => (MergeStep::Thaw(Thaw { r#gen: order.r#gen }), order.r#gen + 2),
            Step::Absorb(other) => {
                let absorb = Absorb {
                    r#gen: order.r#gen,
                    shard: other.shard_id,
                    shard_gen: other.r#gen,
                };
                (MergeStep::Absorb(absorb), absorb.gen_after())
            }
        };
        if local.store.generation() >= after {
            return Ok(());
        }
        if !local.store.is_frozen() {
            local.log_lease_ages(&self.host).await;
        }
        let entry = encode_merge_step(self.host.entry_timestamp_ms(group.id()), step);
        let (_, answer) = group.propose(entry).await.map_err(|e| e.to_string())?;
        let outcomes: Vec<Outcome> = answer.take().ok_or("a step without an outcome")?;
        match outcomes.first().map(|outcome| &outcome.kind) {
            Some(OutcomeKind::MergeStep) => Ok(()),
            other => Err(format!("the shard does not merge: {other:?}")),
        }
    }
}
