//! One step of one migration: look, decide, act.

use std::time::Duration;

use godwit_control::proto::change_members_order::Change;
use godwit_control::proto::{
    Absorber, ChangeMembersOrder, CreateReplicaOrder, DestroyReplicaOrder, OrderReply, PlacementMember,
    SuccessorOf, Switch, TransferHomeOrder, Voters,
};
use placement::{
    Action, Command, FirstRange, HostId, Migration, MigrationId, MigrationState, Pacer, Predecessor, Refusal,
    ReplicaId, ShardId,
};
use storage::seeded_bug;

use super::waits::Wait;
use super::{Migrator, OrderError};

/// An order without visible effect is given again after this long.
const REPEAT_MS: u64 = 1_000;
/// How long an order may take before nobody waits for it any more; its host may still carry it out.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the target of a transfer may take to lead.
const TRANSFER_TIMEOUT_MS: u64 = 3_000;
/// The longest rest between two looks at a migration under way.
const REST_MAX: Duration = Duration::from_millis(100);

/// The shortest rest, and that of a migration in the queue: every entry and every observation wakes all workers.
const REST_MIN: Duration = Duration::from_millis(5);
const REST_QUEUED: Duration = Duration::from_millis(50);
/// How often a migration without a slot checks whether it has expired.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

impl Migrator {
    /// Does what is due for a migration and says how long to rest; `None` when it has ended.
    pub(super) async fn step(&self, migration: MigrationId, pacer: &mut Pacer) -> Option<Duration> {
        let (known, actions, decided_on) = self.decide(migration)?;
        let (mut rest, is_alone) = (Duration::ZERO, actions.len() == 1);
        for action in actions {
            let now_ms = self.term.now_ms();
            if let Action::Wait { until_ms, reason } = &action {
                // An order that is refused beside it says more.
                if is_alone {
                    self.note_wait(migration, Wait::Step(*reason));
                }
                rest = Duration::from_millis(until_ms.saturating_sub(now_ms)).min(REST_MAX);
            } else if pacer.is_due(migration, &action, now_ms, REPEAT_MS) {
                self.act(&known, action, decided_on).await;
            } else {
                rest = REST_MAX;
            }
        }
        if known.state == MigrationState::Proposed && !rest.is_zero() {
            tokio::time::sleep(REST_QUEUED).await;
            self.wait_for_slot(migration).await;
            return Some(Duration::ZERO);
        }
        Some(rest)
    }

    /// Only an entry of the placement log frees a slot or ends a pause.
    async fn wait_for_slot(&self, id: MigrationId) {
        let is_held = || {
            let (now_ms, state) = (self.term.now_ms(), self.term.state());
            let queued = state
                .migration(id)
                .filter(|known| known.state == MigrationState::Proposed);
            let refusal = queued.and_then(|known| state.start_refusal(known, now_ms));
            matches!(refusal, Some(Refusal::LimitReached(_) | Refusal::Paused(_)))
        };
        let mut changes = self.term.changes();
        while is_held() {
            tokio::time::sleep(REST_QUEUED).await;
            drop(tokio::time::timeout(EXPIRY_INTERVAL, changes.changed()).await);
        }
    }

    /// What to do, and the membership that it was decided on.
    fn decide(&self, migration: MigrationId) -> Option<(Migration, Vec<Action>, u64)> {
        let state = self.term.state();
        let known = state
            .migration(migration)
            .filter(|known| !known.state.is_terminal())?
            .clone();
        let mut observation = self.observer.observation(known.shard);
        if let Some(other) = known.other_shard() {
            observation.add_other(self.observer.observation(other));
        }
        let mut actions = placement::next_actions(
            &state,
            &known,
            &observation,
            self.term.number(),
            self.term.now_ms(),
        );
        for action in &mut actions {
            self.check_step(&state, &known, action);
        }
        tracing::trace!(%migration, ?actions, ?observation, "decided");
        Some((known, actions, observation.membership_index().unwrap_or(0)))
    }

    /// Rests until something new is seen or written, or the time is over.
    pub(super) async fn rest(&self, wait: Duration) {
        if wait.is_zero() {
            return;
        }
        let mut looks = self.observer.looks();
        let mut changes = self.term.changes();
        tokio::time::sleep(REST_MIN).await;
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            _ = looks.changed() => {}
            _ = changes.changed() => {}
        }
    }

    /// Carries out one action. A failure is only logged: the next step looks again and decides anew.
    async fn act(&self, migration: &Migration, action: Action, decided_on: u64) {
        if let Action::Propose(command) = action {
            if self.is_staging_merge(migration, &command).await {
                return self.note_wait(migration.id, Wait::Staging);
            }
            if let Some(wait) = self.space_wait(migration, &command).await {
                return self.note_wait(migration.id, wait);
            }
            self.forget_wait(migration.id);
            self.advance(migration, &command).await;
            return;
        }
        if seeded_bug::is_on("B13")
            && let (Action::Switch { .. }, Some(source)) = (&action, migration.src)
        {
            // Seeded bug B13: the source goes once this controller means to switch; no log knows that it has.
            drop(
                self.destroy(migration.shard, source.host, source.replica, None)
                    .await,
            );
        }
        if seeded_bug::is_on("B32")
            && let (placement::MigrationKind::RemoveStandby, Some(standby)) = (migration.kind, migration.src)
        {
            // Seeded bug B32: a standby is destroyed while it is still a member.
            drop(
                self.destroy(migration.shard, standby.host, standby.replica, None)
                    .await,
            );
        }
        let order = self.carry_out(migration.shard, Some(migration), &action, decided_on);
        let failure = order.await.err();
        if let Some(reason) = &failure {
            tracing::debug!(migration = %migration.id, ?action, reason = reason.to_string(), "an order was not obeyed");
        }
        self.note_order(migration, &action, failure);
    }

    async fn advance(&self, migration: &Migration, command: &Command) {
        self.pass_failpoint(points_of(migration.state).0);
        let response = self.term.write_batched(command.clone()).await;
        self.pass_failpoint(points_of(migration.state).1);
        tracing::debug!(migration = %migration.id, state = ?migration.state, ?response, "advanced");
    }

    /// Ends the process where a test armed the point. An error makes no sense here and is ignored.
    fn pass_failpoint(&self, point: &'static str) {
        if cfg!(debug_assertions) {
            drop(self.term.env().failpoints.pass(point));
        }
    }

    /// Gives the order that an action stands for, and waits for it as long as an order may take.
    pub(crate) async fn carry_out(
        &self,
        shard: ShardId,
        migration: Option<&Migration>,
        action: &Action,
        decided_on: u64,
    ) -> Result<(), OrderError> {
        let order = self.give_order(shard, migration, action, decided_on);
        let obeyed = tokio::time::timeout(ORDER_TIMEOUT, order).await;
        obeyed.unwrap_or_else(|_| Err(OrderError::TimedOut))
    }

    async fn give_order(
        &self,
        shard: ShardId,
        migration: Option<&Migration>,
        action: &Action,
        decided_on: u64,
    ) -> Result<(), OrderError> {
        let wish = |conf_ver: Option<u64>| Wish {
            shard,
            migration,
            conf_ver,
            decided_on,
        };
        match *action {
            Action::CreateReplica { host, replica } => self.create(shard, host, replica, None).await,
            Action::CreateSuccessor { shard, of, made } => {
                self.create(shard, made.host, made.replica, Some(of)).await
            }
            Action::Split { generation, ref plan } => self.split(shard, generation, plan, migration).await,
            Action::DestroyReplica { host, replica } => self.destroy(shard, host, replica, None).await,
            Action::StepMerge { shard, step } => self.step_merge(shard, step).await,
            Action::DestroyAbsorbed {
                shard: absorbed,
                doomed,
                by,
                generation,
            } => {
                let by = Absorber {
                    shard_id: shard.0,
                    replica_id: by.0,
                    r#gen: generation,
                };
                self.destroy(absorbed, doomed.host, doomed.replica, Some(by))
                    .await
            }
            Action::TransferLeader { to } => self.transfer(shard, to).await,
            Action::AddLearner { replica, host } => {
                let member = PlacementMember {
                    replica_id: replica.0,
                    host_id: host.0,
                };
                self.change(wish(None), Change::AddLearner(member)).await
            }
            Action::RemoveReplica { replica } => self.change(wish(None), Change::Remove(replica.0)).await,
            Action::Switch {
                add,
                demote,
                conf_ver,
                ..
            } => {
                let switch = Switch {
                    promote: add.map(|id| id.0),
                    demote: demote.map(|id| id.0),
                };
                self.change(wish(Some(conf_ver)), Change::Switch(switch)).await
            }
            Action::SetVoters {
                ref voters, conf_ver, ..
            } => {
                let replicas = voters.iter().map(|voter| voter.0).collect();
                self.change(wish(Some(conf_ver)), Change::SetVoters(Voters { replicas }))
                    .await
            }
            Action::FenceReplica {
                host,
                replica,
                migration,
            } => self.fence(shard, host, replica, migration).await,
            Action::ReopenReplica { .. } => self.reopen(shard, action).await,
            Action::Propose(_) | Action::Wait { .. } => Ok(()),
        }
    }

    /// Looks at the reply of an order.
    pub(crate) fn obeyed(
        &self,
        host: HostId,
        reply: Result<tonic::Response<OrderReply>, tonic::Status>,
    ) -> Result<(), OrderError> {
        let reply = reply.map_err(OrderError::Call)?.into_inner();
        if !reply.refused.is_empty() {
            return Err(OrderError::Refused(reply.refused));
        }
        if let Some(view) = reply.view {
            self.observer.absorb(host, view);
        }
        Ok(())
    }

    /// Has a host make a replica: an empty one, or one of what `of` holds.
    pub(crate) async fn create(
        &self,
        shard: ShardId,
        host: HostId,
        replica: ReplicaId,
        of: Option<Predecessor>,
    ) -> Result<(), OrderError> {
        let order = {
            let state = self.term.state();
            let known = state.shard(shard).ok_or(OrderError::UnknownShard(shard))?;
            let FirstRange { range, generation } = known.first_range();
            let (range, limits) = match &known.keyspace {
                Some(keyspace) => (
                    placement::KeyRange::full(),
                    storage::shard::Limits::of_keyspace(known.first_retention_ms.or(keyspace.retention_ms))
                        .by_name(),
                ),
                None => (range, state.shard_limits().clone()),
            };
            CreateReplicaOrder {
                order: self.term.order(host),
                shard_id: shard.0,
                replica_id: replica.0,
                start: range.start.into(),
                end: range.end.map(Into::into),
                r#gen: generation,
                successor_of: of.map(|of| SuccessorOf {
                    shard_id: of.shard.0,
                    replica_id: of.replica.0,
                    r#gen: of.generation,
                }),
                limits: limits.into_iter().collect(),
            }
        };
        let reply = self.term.control(host)?.create_replica(order).await;
        self.obeyed(host, reply)
    }

    async fn destroy(
        &self,
        shard: ShardId,
        host: HostId,
        replica: ReplicaId,
        absorbed_by: Option<Absorber>,
    ) -> Result<(), OrderError> {
        let order = DestroyReplicaOrder {
            absorbed_by,
            order: self.term.order(host),
            shard_id: shard.0,
            replica_id: replica.0,
        };
        let reply = self.term.control(host)?.destroy_replica(order).await;
        self.obeyed(host, reply)?;
        self.observer.absorb_tombstone(host, shard, replica);
        Ok(())
    }

    async fn transfer(&self, shard: ShardId, to: ReplicaId) -> Result<(), OrderError> {
        let host = self.leader_host(shard)?;
        let order = TransferHomeOrder {
            order: self.term.order(host),
            shard_id: shard.0,
            to_replica: to.0,
            timeout_ms: TRANSFER_TIMEOUT_MS,
        };
        let reply = self.term.control(host)?.transfer_home(order).await;
        let obeyed = self.obeyed(host, reply);
        self.look_at_new_leader(shard, to).await;
        obeyed
    }

    /// The new leader itself is the evidence of a transfer; it is asked at once rather than at the next round.
    async fn look_at_new_leader(&self, shard: ShardId, to: ReplicaId) {
        let target = {
            let state = self.term.state();
            state
                .shard(shard)
                .and_then(|known| known.replicas.get(&to))
                .map(|replica| replica.host)
        };
        if let Some(host) = target
            && let Ok(address) = self.term.address(host)
        {
            self.observer.look(host, address, Some(shard)).await;
        }
    }

    async fn change(&self, wish: Wish<'_>, change: Change) -> Result<(), OrderError> {
        let leader = self.observer.observation(wish.shard).leader;
        let leader = leader.ok_or(OrderError::NoLeader(wish.shard))?;
        let order = ChangeMembersOrder {
            order: self.term.order(leader.host),
            shard_id: wish.shard.0,
            conf_ver: wish.conf_ver.unwrap_or(leader.membership.conf_ver),
            migration: wish.migration.map_or(0, |known| known.id.0),
            decided_on: wish.decided_on,
            change: Some(change),
        };
        let reply = self.term.control(leader.host)?.change_members(order).await;
        self.obeyed(leader.host, reply)
    }

    pub(super) fn leader_host(&self, shard: ShardId) -> Result<HostId, OrderError> {
        self.observer
            .leader_host(shard)
            .ok_or(OrderError::NoLeader(shard))
    }
}

/// A change of members, and what it rests on.
struct Wish<'a> {
    shard: ShardId,
    migration: Option<&'a Migration>,
    /// The version of the new configuration; `None` leaves it as it is.
    conf_ver: Option<u64>,
    /// The membership that was seen.
    decided_on: u64,
}

/// The fail points before and after the entry that leaves a state.
fn points_of(state: MigrationState) -> (&'static str, &'static str) {
    match state {
        MigrationState::Proposed => (
            "controller.leave_proposed.before",
            "controller.leave_proposed.after",
        ),
        MigrationState::Adding => ("controller.leave_adding.before", "controller.leave_adding.after"),
        MigrationState::CatchingUp => (
            "controller.leave_catching_up.before",
            "controller.leave_catching_up.after",
        ),
        MigrationState::Transferring => (
            "controller.leave_transferring.before",
            "controller.leave_transferring.after",
        ),
        MigrationState::Switching => (
            "controller.leave_switching.before",
            "controller.leave_switching.after",
        ),
        MigrationState::Removing => (
            "controller.leave_removing.before",
            "controller.leave_removing.after",
        ),
        MigrationState::Cleaning => (
            "controller.leave_cleaning.before",
            "controller.leave_cleaning.after",
        ),
        MigrationState::Splitting => (
            "controller.leave_splitting.before",
            "controller.leave_splitting.after",
        ),
        MigrationState::Settling => (
            "controller.leave_settling.before",
            "controller.leave_settling.after",
        ),
        MigrationState::Freezing => (
            "controller.leave_freezing.before",
            "controller.leave_freezing.after",
        ),
        MigrationState::Absorbing => (
            "controller.leave_absorbing.before",
            "controller.leave_absorbing.after",
        ),
        MigrationState::Dissolving => (
            "controller.leave_dissolving.before",
            "controller.leave_dissolving.after",
        ),
        MigrationState::Thawing => (
            "controller.leave_thawing.before",
            "controller.leave_thawing.after",
        ),
        MigrationState::Aborting => (
            "controller.leave_aborting.before",
            "controller.leave_aborting.after",
        ),
        MigrationState::CleaningDst => (
            "controller.leave_cleaning_dst.before",
            "controller.leave_cleaning_dst.after",
        ),
        MigrationState::Collecting => (
            "controller.leave_collecting.before",
            "controller.leave_collecting.after",
        ),
        MigrationState::Reopening => (
            "controller.leave_reopening.before",
            "controller.leave_reopening.after",
        ),
        MigrationState::Done
        | MigrationState::Aborted
        | MigrationState::Rejected
        | MigrationState::Superseded => ("controller.ended.before", "controller.ended.after"),
    }
}
