//! Orders that change a shard's range: rows are copied ahead, then the split or the steps of the merge are ordered.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use godwit_control::proto::step_merge_order::Step;
use godwit_control::proto::{
    AbsorbedShard, RoomForSplitRequest, SplitShardOrder, StageMergeOrder, StageSplitOrder, StageSplitReply,
    StepMergeOrder, Successor,
};
use placement::{Command, HostId, HostState, MergeStep, Migration, MigrationState, ShardId, SplitPlan};

use super::waits::Wait;
use super::{Migrator, OrderError};

/// How long a split waits for hosts that copy ahead, if the new shard can serve without them, and for a quorum that
/// cannot copy.
const STAGE_PATIENCE_MS: u64 = 120_000;
/// How long a host may take to say how far it has copied, beyond the timeout of a poll.
const STAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the replicas of a frozen shard are polled, before that is left to the regular rounds.
const FREEZE_WAIT: Duration = Duration::from_secs(1);
const FREEZE_POLL_PAUSE: Duration = Duration::from_millis(4);
const FREEZE_POLLS_MAX: usize = 8;

/// How far a host is with copying ahead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Staging {
    Done,
    /// It is copying, or may be: the call failed.
    Pending,
    /// It is down, or has refused.
    Unable,
}

impl Migrator {
    /// Orders a split, unless it [`must_wait`] for the hosts to copy ahead.
    pub(super) async fn split(
        &self,
        shard: ShardId,
        generation: u64,
        plan: &SplitPlan,
        migration: Option<&Migration>,
    ) -> Result<(), OrderError> {
        let since_ms = migration.map_or(0, |migration| migration.since_ms);
        let staging = self.hosts_staging(shard, generation, plan).await;
        let host = self.leader_host(shard)?;
        let parent = self.term.state().shard(shard).cloned();
        let parent = parent.ok_or(OrderError::UnknownShard(shard))?;
        let voters = plan.successors.iter().filter(|(of, _)| parent.is_voter(**of));
        let voters = Vec::from_iter(voters.map(|(_, made)| made.host));
        if must_wait(
            &staging,
            host,
            &voters,
            self.term.now_ms().saturating_sub(since_ms),
        ) {
            return Err(OrderError::Staging);
        }
        let successors = plan.successors.iter().map(|(of, made)| Successor {
            of: of.0,
            replica_id: made.replica.0,
            host_id: made.host.0,
            standby: !parent.is_voter(*of),
        });
        let order = SplitShardOrder {
            order: self.term.order(host),
            shard_id: shard.0,
            r#gen: generation,
            at: plan.at.clone().into(),
            new_shard_id: plan.shard.0,
            successors: successors.collect(),
        };
        let reply = self.term.control(host)?.split_shard(order).await;
        self.obeyed(host, reply)
    }

    /// The disk space that a split lacks, if `command` would start it. Afterwards it could neither be cancelled nor give
    /// way to a repair.
    pub(super) async fn space_wait(&self, migration: &Migration, command: &Command) -> Option<Wait> {
        let starts = matches!(command, Command::Advance(step) if step.next == MigrationState::Splitting);
        let (host, shortage) = starts.then(|| self.split_shortage(migration.shard))?.await?;
        Some(Wait::Space { host, shortage })
    }

    /// A host that lacks the disk space to split its replica, with its words. One that does not answer has no say.
    pub(crate) async fn split_shortage(&self, shard: ShardId) -> Option<(HostId, String)> {
        let hosts = {
            let state = self.term.state();
            let hosts = state.shard(shard)?.replicas.values().map(|replica| replica.host);
            Vec::from_iter(hosts.filter(|id| state.host(*id).is_some_and(|host| host.state == HostState::Up)))
        };
        let answers = join_all(hosts.into_iter().map(|host| self.shortage_on(host, shard))).await;
        answers.into_iter().flatten().next()
    }

    async fn shortage_on(&self, host: HostId, shard: ShardId) -> Option<(HostId, String)> {
        let request = RoomForSplitRequest {
            cluster_id: self.term.hosts().cluster_id()?,
            to_host: host.0,
            shard_id: shard.0,
        };
        let mut control = self.term.control(host).ok()?;
        let reply = tokio::time::timeout(self.observer.poll_timeout(host), control.room_for_split(request));
        let shortage = reply.await.ok()?.ok()?.into_inner().shortage;
        (!shortage.is_empty()).then_some((host, shortage))
    }

    async fn hosts_staging(
        &self,
        shard: ShardId,
        generation: u64,
        plan: &SplitPlan,
    ) -> BTreeMap<HostId, Staging> {
        let hosts = Vec::from_iter(plan.successors.values().map(|made| made.host));
        let answers = join_all(
            hosts
                .iter()
                .map(|host| self.stage(shard, generation, plan, *host)),
        )
        .await;
        hosts.into_iter().zip(answers).collect()
    }

    async fn stage(&self, shard: ShardId, generation: u64, plan: &SplitPlan, host: HostId) -> Staging {
        let state = self.term.state().host(host).map(|known| known.state);
        let (Some(HostState::Up), Ok(mut control)) = (state, self.term.control(host)) else {
            return Staging::Unable;
        };
        let order = StageSplitOrder {
            order: self.term.order(host),
            shard_id: shard.0,
            r#gen: generation,
            at: plan.at.clone().into(),
        };
        Staging::of(shard, host, control.stage_split(order).await)
    }

    /// Whether `command` would start a merge for which hosts are still copying ahead. Until it starts, a merge can be
    /// cancelled, superseded or left to expire at no cost. Afterwards both shards pause for whatever is left to copy.
    pub(super) async fn is_staging_merge(&self, migration: &Migration, command: &Command) -> bool {
        let starts = matches!(command, Command::Advance(step) if step.next == MigrationState::Freezing);
        let Some(plan) = migration.merge.as_ref().filter(|_| starts) else {
            return false;
        };
        let hosts: Vec<HostId> = plan.replicas.values().map(|placed| placed.host).collect();
        let staging = hosts
            .into_iter()
            .map(|host| self.stage_merge(migration, plan.shard, host));
        join_all(staging).await.contains(&false)
    }

    async fn stage_merge(&self, migration: &Migration, absorbed: ShardId, host: HostId) -> bool {
        let Ok(mut control) = self.term.control(host) else {
            return true;
        };
        let order = StageMergeOrder {
            order: self.term.order(host),
            shard_id: migration.shard.0,
            absorbed_shard_id: absorbed.0,
            migration: migration.id.0,
        };
        // A host that does not answer would not freeze either.
        let limit = STAGE_TIMEOUT + self.observer.poll_timeout(host);
        let reply = tokio::time::timeout(limit, control.stage_merge(order)).await;
        reply.is_ok_and(|reply| Staging::of(migration.shard, host, reply) != Staging::Pending)
    }

    /// Orders a step of a merge.
    pub(super) async fn step_merge(&self, shard: ShardId, step: MergeStep) -> Result<(), OrderError> {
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
            order: self.term.order(host),
            shard_id: shard.0,
            r#gen: generation,
            step: Some(step),
        };
        let reply = self.term.control(host)?.step_merge(order).await;
        self.obeyed(host, reply)?;
        if freezes {
            let hosts: Vec<HostId> = {
                let state = self.term.state();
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
        let Ok(address) = self.term.address(host) else {
            return;
        };
        let pause =
            FREEZE_POLL_PAUSE + self.term.hosts().local_facts().longest_round_trip / FREEZE_POLLS_MAX as u32;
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

/// A host that has not staged at the split copies everything anew, and the upper keys are unavailable until a quorum has.
/// A split cannot be aborted and blocks the shard's repair, so it does proceed in the end if no copy is left to wait for.
fn must_wait(staging: &BTreeMap<HostId, Staging>, home: HostId, voters: &[HostId], waited_ms: u64) -> bool {
    let is_done = |host: &HostId| staging.get(host) == Some(&Staging::Done);
    let can_serve = is_done(&home) && 2 * voters.iter().filter(|host| is_done(host)).count() > voters.len();
    let is_pending = staging.values().any(|host| *host == Staging::Pending);
    if waited_ms < STAGE_PATIENCE_MS {
        is_pending || !can_serve
    } else {
        is_pending && !can_serve
    }
}

impl Staging {
    fn of(
        shard: ShardId,
        host: HostId,
        reply: Result<tonic::Response<StageSplitReply>, tonic::Status>,
    ) -> Self {
        match reply.map(tonic::Response::into_inner) {
            Ok(reply) if !reply.refused.is_empty() => {
                tracing::info!(%shard, %host, reason = reply.refused, "nothing is copied ahead");
                Self::Unable
            }
            Ok(reply) if reply.staged => Self::Done,
            Ok(_) | Err(_) => Self::Pending,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Staging::{Done, Pending, Unable};
    use super::*;

    #[test]
    fn a_split_waits_without_limit_for_its_home_and_a_quorum() {
        let voters @ [home, ..] = [1, 2, 3].map(HostId);
        for (hosts, early_and_late) in [
            ([Done, Done, Done], [false, false]),
            ([Done, Done, Unable], [false, false]),
            ([Done, Done, Pending], [true, false]),
            ([Done, Pending, Pending], [true, true]),
            ([Done, Unable, Pending], [true, true]),
            ([Pending, Done, Done], [true, true]),
            ([Done, Unable, Unable], [true, false]),
            ([Unable, Done, Done], [true, false]),
        ] {
            let staging = voters.into_iter().zip(hosts).collect();
            let waits = [0, u64::MAX].map(|ms| must_wait(&staging, home, &voters, ms));
            assert_eq!(waits, early_and_late, "{hosts:?}");
        }
    }

    #[test]
    fn a_failed_call_says_nothing_about_the_copy() {
        let reset = Err(tonic::Status::unavailable("connection reset"));
        assert_eq!(Staging::of(ShardId(1), HostId(1), reset), Pending);
    }
}
