//! Orders that change a shard's range: rows are copied ahead, then the split or the steps of the merge are ordered.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use placement::{
    ClusterVersion, Command, HostId, HostState, MergeStep, Migration, MigrationState, ShardId, SplitPlan,
};

use super::Controller;
use crate::control::step_merge_order::Step;
use crate::control::{
    AbsorbedShard, SplitShardOrder, StageMergeOrder, StageSplitOrder, StageSplitReply, StepMergeOrder,
    Successor,
};

/// How long a split waits for hosts that copy ahead, if the new shard can serve without them.
const STAGE_PATIENCE_MS: u64 = 120_000;
/// How long a host may take to say how far it has copied.
const STAGE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the replicas of a frozen shard are polled, before that is left to the regular rounds.
const FREEZE_WAIT: Duration = Duration::from_secs(1);
const FREEZE_POLL_PAUSE: Duration = Duration::from_millis(4);
const FREEZE_POLLS_MAX: usize = 8;

impl Controller {
    /// Orders a split, once what it parts with is copied ahead on every host that answers.
    pub(super) async fn split(
        &self,
        shard: ShardId,
        generation: u64,
        plan: &SplitPlan,
        migration: Option<&Migration>,
    ) -> Result<(), String> {
        let since_ms = migration.map_or(0, |migration| migration.since_ms);
        let staging = self.hosts_staging(shard, generation, plan).await;
        let host = self.leader_host(shard)?;
        let parent = self.local.machine.state().shard(shard).cloned();
        let parent = parent.ok_or_else(|| format!("no shard {shard}"))?;
        let voters = plan.successors.iter().filter(|(of, _)| parent.is_voter(**of));
        let voters = Vec::from_iter(voters.map(|(_, made)| made.host));
        if must_wait(
            &staging,
            host,
            &voters,
            self.clock.now_ms().saturating_sub(since_ms),
        ) {
            return Err("what the split parts with is still being copied ahead".to_owned());
        }
        let successors = plan.successors.iter().map(|(of, made)| Successor {
            of: of.0,
            replica_id: made.replica.0,
            host_id: made.host.0,
            standby: !parent.is_voter(*of),
        });
        let order = SplitShardOrder {
            order: self.order(host),
            shard_id: shard.0,
            r#gen: generation,
            at: plan.at.clone().into(),
            new_shard_id: plan.shard.0,
            successors: successors.collect(),
        };
        let reply = self.control(host)?.split_shard(order).await;
        self.obeyed(host, reply)
    }

    /// The hosts that are still copying ahead. One that is down or cannot is not waited for.
    async fn hosts_staging(&self, shard: ShardId, generation: u64, plan: &SplitPlan) -> Vec<HostId> {
        let hosts: Vec<HostId> = {
            let state = self.local.machine.state();
            let hosts = plan.successors.values().map(|made| made.host);
            let is_up = |host: &HostId| {
                state
                    .host(*host)
                    .is_some_and(|known| known.state == HostState::Up)
            };
            hosts.filter(is_up).collect()
        };
        let staging = hosts
            .iter()
            .map(|host| self.stage(shard, generation, plan, *host));
        let answers = join_all(staging).await.into_iter().zip(hosts);
        answers
            .filter(|(is_done, _)| !is_done)
            .map(|(_, host)| host)
            .collect()
    }

    async fn stage(&self, shard: ShardId, generation: u64, plan: &SplitPlan, host: HostId) -> bool {
        let Ok(mut control) = self.control(host) else {
            return true;
        };
        let order = StageSplitOrder {
            order: self.order(host),
            shard_id: shard.0,
            r#gen: generation,
            at: plan.at.clone().into(),
        };
        is_done(shard, host, control.stage_split(order).await)
    }

    /// Whether `command` would start a merge for which hosts are still copying ahead. Until it starts, a merge can be
    /// cancelled, superseded or left to expire at no cost. Afterwards both shards pause for whatever is left to copy.
    pub(super) async fn is_staging_merge(&self, migration: &Migration, command: &Command) -> bool {
        let starts = matches!(command, Command::Advance(step) if step.next == MigrationState::Freezing);
        let Some(plan) = migration.merge.as_ref().filter(|_| starts) else {
            return false;
        };
        // Watches and splits of earlier releases would misread the copied rows after a rollback.
        if !self.supports(ClusterVersion::LOCALITY) {
            return false;
        }
        let hosts: Vec<HostId> = plan.replicas.values().map(|placed| placed.host).collect();
        let staging = hosts
            .into_iter()
            .map(|host| self.stage_merge(migration, plan.shard, host));
        join_all(staging).await.contains(&false)
    }

    async fn stage_merge(&self, migration: &Migration, absorbed: ShardId, host: HostId) -> bool {
        let Ok(mut control) = self.control(host) else {
            return true;
        };
        let order = StageMergeOrder {
            order: self.order(host),
            shard_id: migration.shard.0,
            absorbed_shard_id: absorbed.0,
            migration: migration.id.0,
        };
        // A host that does not answer would not freeze either.
        match tokio::time::timeout(STAGE_TIMEOUT, control.stage_merge(order)).await {
            Ok(reply @ Ok(_)) => is_done(migration.shard, host, reply),
            _ => false,
        }
    }

    /// Orders a step of a merge.
    pub(super) async fn step_merge(&self, shard: ShardId, step: MergeStep) -> Result<(), String> {
        let host = self.leader_host(shard)?;
        let freezes = matches!(step, MergeStep::Freeze { .. });
        let (generation, step) = match step {
            MergeStep::Freeze { generation } => (generation, Step::Freeze(true)),
            MergeStep::Thaw { generation } => (generation, Step::Thaw(true)),
            MergeStep::Absorb {
                generation,
                absorbed,
                absorbed_generation,
            } => {
                let absorbed = AbsorbedShard {
                    shard_id: absorbed.0,
                    r#gen: absorbed_generation,
                };
                (generation, Step::Absorb(absorbed))
            }
        };
        let order = StepMergeOrder {
            order: self.order(host),
            shard_id: shard.0,
            r#gen: generation,
            step: Some(step),
        };
        let reply = self.control(host)?.step_merge(order).await;
        self.obeyed(host, reply)?;
        if freezes {
            let hosts: Vec<HostId> = {
                let state = self.local.machine.state();
                let replicas = state
                    .shard(shard)
                    .into_iter()
                    .flat_map(|known| known.replicas.values());
                replicas.map(|replica| replica.host).collect()
            };
            let polls = hosts
                .into_iter()
                .map(|host| self.poll_until_past(shard, generation, host));
            drop(tokio::time::timeout(FREEZE_WAIT, join_all(polls)).await);
        }
        Ok(())
    }

    /// Polls a host until its replica has left a version of the range. Requests wait for that, and regular rounds are slow.
    async fn poll_until_past(&self, shard: ShardId, generation: u64, host: HostId) {
        let is_past = || {
            let view = self.observer.observation(shard).hosts.remove(&host);
            view.is_some_and(|view| view.generations.values().any(|found| *found > generation))
        };
        let Ok(address) = self.address(host) else { return };
        let pause = FREEZE_POLL_PAUSE + self.host.longest_round_trip() / FREEZE_POLLS_MAX as u32;
        // The polls overlap, or one that comes a moment too early would cost a round trip.
        let polls = stream::repeat(())
            .then(|()| tokio::time::sleep(pause))
            .map(|()| self.observer.look(host, address.clone(), Some(shard)));
        let mut polls = std::pin::pin!(polls.buffered(FREEZE_POLLS_MAX));
        while !is_past() {
            polls.next().await;
        }
    }
}

/// A host that is still `staging` at the split copies everything anew, and the upper keys are unavailable until a quorum has.
fn must_wait(staging: &[HostId], home: HostId, voters: &[HostId], waited_ms: u64) -> bool {
    let ready = voters.iter().filter(|host| !staging.contains(host)).count();
    let can_serve = 2 * ready > voters.len() && !staging.contains(&home);
    !staging.is_empty() && (waited_ms < STAGE_PATIENCE_MS || !can_serve)
}

/// Whether a host has finished copying ahead, or will not.
fn is_done(
    shard: ShardId,
    host: HostId,
    reply: Result<tonic::Response<StageSplitReply>, tonic::Status>,
) -> bool {
    let reason = match reply.map(tonic::Response::into_inner) {
        Ok(reply) if reply.refused.is_empty() => return reply.staged,
        Ok(reply) => reply.refused,
        Err(status) => status.message().to_owned(),
    };
    tracing::info!(%shard, %host, reason, "nothing is copied ahead");
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_waits_without_limit_for_its_home_and_a_quorum() {
        let voters @ [home, second, third] = [1, 2, 3].map(HostId);
        let waits = |staging: &[HostId]| [0, u64::MAX].map(|ms| must_wait(staging, home, &voters, ms));
        assert_eq!(waits(&[]), [false, false]);
        assert_eq!(waits(&[third]), [true, false]);
        assert_eq!(waits(&[second, third]), [true, true]);
        assert_eq!(waits(&[home]), [true, true]);
    }
}
