//! One match over the states: the table of the design page, as code.
//!
//! Reading order inside a state: is the evidence to leave it there; may it be given up; else order (again) what brings
//! the evidence about. What may be given up is decided by what is committed, never by what was ordered.

use std::collections::BTreeSet;

use super::evidence::{caught_up, heirs, lag_now};
use super::observation::{LeaderView, Observation};
use super::recovery;
use super::wait::WaitReason;
use crate::command::{Advance, Command};
use crate::condition::Condition;
use crate::ids::{ControllerTerm, HostId, MigrationId, ReplicaId, ShardId};
use crate::migration::{AbortReason, Evidence, Migration, MigrationKind, MigrationState, Placed, SplitPlan};
use crate::model::{Predecessor, Shard};
use crate::response::Refusal;
use crate::state::Placement;
use crate::trust::REACTIVE_POLICY;

/// How long to wait for something that no deadline bounds, before looking again.
const LOOK_AGAIN_MS: u64 = 1_000;
/// A transfer that was not heard of after this long is tried with the next voter.
const TRANSFER_PATIENCE_MS: u64 = 4_000;

/// How long a host may take to make its replica of a new shard before it is told to make an empty one.
const SUCCESSOR_PATIENCE_MS: u64 = 5_000;

/// What a controller does next. Orders are idempotent; whoever sends one stamps the shard, the migration and its own
/// controller term into it. An order that changes the membership also carries
/// [`Observation::membership_index`](super::Observation::membership_index), and the shard's leader refuses it once its
/// membership is another: or an order that arrives late could add a learner back that was given up, and a later one
/// still could make it a voter without a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Create an empty replica on `host`; refused there if the replica has a tombstone.
    CreateReplica {
        /// Where.
        host: HostId,
        /// Its id.
        replica: ReplicaId,
    },
    /// The shard's leader adds the replica as a learner.
    AddLearner {
        /// The replica.
        replica: ReplicaId,
        /// Its host.
        host: HostId,
    },
    /// The shard's leader hands the lead to a voter.
    TransferLeader {
        /// The voter.
        to: ReplicaId,
    },
    /// The shard's leader changes the voters in one joint change, or finishes the one that is under way. Refused there
    /// unless `add` is a learner, `demote` a voter, the leader stays a voter or is replaced, and `conf_ver` is the next one.
    Switch {
        /// The learner that becomes a voter.
        add: Option<ReplicaId>,
        /// The voter that becomes a learner.
        demote: Option<ReplicaId>,
        /// The version of the new configuration, written into the same entry.
        conf_ver: u64,
        /// The migration, written into the same entry.
        migration: MigrationId,
    },
    /// The shard's leader commits these voters, even if they are the present ones, or finishes the joint change
    /// in progress. Refused there if a new voter lags, or the leader would lose its vote.
    SetVoters {
        /// The voters; all other members become learners.
        voters: BTreeSet<ReplicaId>,
        /// The version of the configuration, written into the same entry.
        conf_ver: u64,
        /// The migration, written into the same entry.
        migration: MigrationId,
    },
    /// The shard's leader drops a learner from the membership; refused there for a voter.
    RemoveReplica {
        /// The learner.
        replica: ReplicaId,
    },
    /// The host writes a durable tombstone for the replica, even one it never had, then deletes its files.
    DestroyReplica {
        /// Where.
        host: HostId,
        /// The replica.
        replica: ReplicaId,
    },
    /// The shard's leader has its log part the range; refused there unless the range has the version that the split was
    /// planned for.
    Split {
        /// That version.
        generation: u64,
        /// What is to come of it.
        plan: SplitPlan,
    },
    /// Create an empty replica of the new shard on a host whose replica of the old one is past the split and made none.
    /// Refused there as long as that may still come.
    CreateSuccessor {
        /// The new shard.
        shard: ShardId,
        /// The replica that was split, on the same host.
        of: Predecessor,
        /// The new one.
        made: Placed,
    },
    /// The leader of a shard that takes part in a merge makes its step of it; refused there unless the range has the
    /// version that the merge was planned for.
    StepMerge {
        /// The shard: the one that stays, or the one that is absorbed.
        shard: ShardId,
        /// What its log is to do.
        step: MergeStep,
    },
    /// As [`Action::DestroyReplica`], for a replica of an absorbed shard; refused as long as the replica beside it may
    /// still need it, after a crash or for a member that lacks the entry that absorbs.
    DestroyAbsorbed {
        /// Its shard.
        shard: ShardId,
        /// The replica, and where.
        doomed: Placed,
        /// The replica on the same host that has absorbed it.
        by: ReplicaId,
        /// The version of the range that has it all.
        generation: u64,
    },
    /// The host takes the replica out of its group for good and tells where its log ends, durably; where there is
    /// nothing of it, it writes a tombstone.
    FenceReplica {
        /// Where.
        host: HostId,
        /// The replica.
        replica: ReplicaId,
        /// The recovery.
        migration: MigrationId,
    },
    /// The host opens a fenced replica's data, with its whole log, as a group of one. Refused there unless the replica
    /// is fenced for this recovery.
    ReopenReplica {
        /// Where.
        host: HostId,
        /// The fenced replica.
        from: ReplicaId,
        /// The new one.
        replica: ReplicaId,
        /// The version of the range.
        generation: u64,
        /// The version of the voters.
        conf_ver: u64,
        /// The term of the new group's first entry.
        raft_term: u64,
        /// The recovery.
        migration: MigrationId,
    },
    /// Write this into the placement log.
    Propose(Box<Command>),
    /// Nothing to do before this time, unless something changes.
    Wait {
        /// Mechanism time.
        until_ms: u64,
        /// What it waits for.
        reason: WaitReason,
    },
}

/// A step of a merge, in the log of one of the two shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeStep {
    /// Change no more.
    Freeze {
        /// The version of the range that the merge was planned for.
        generation: u64,
    },
    /// Go on, frozen or not.
    Thaw {
        /// The version of the range that the merge was planned for.
        generation: u64,
    },
    /// Take in the frozen shard.
    Absorb {
        /// The version of the range that the merge was planned for.
        generation: u64,
        /// The frozen shard.
        absorbed: ShardId,
        /// The version of its range, frozen.
        absorbed_generation: u64,
    },
}

/// What the controller of `term` should do for `migration` now. Empty if that controller is deposed, or the migration
/// has ended.
pub fn next_actions(
    placement: &Placement,
    migration: &Migration,
    observation: &Observation,
    term: ControllerTerm,
    now_ms: u64,
) -> Vec<Action> {
    let Some(shard) = placement.shard(migration.shard) else {
        return Vec::new();
    };
    if term != placement.controller_term() || migration.state.is_terminal() {
        return Vec::new();
    }
    if migration.kind == MigrationKind::Recover {
        let next = recovery::next_action(placement, migration, observation, term, now_ms);
        return Vec::from_iter(next);
    }
    let leader = observation.current_leader(shard);
    Look {
        placement,
        migration,
        shard,
        observation,
        leader,
        term,
        now_ms,
    }
    .actions()
}

pub(super) struct Look<'a> {
    pub(super) placement: &'a Placement,
    pub(super) migration: &'a Migration,
    pub(super) shard: &'a Shard,
    pub(super) observation: &'a Observation,
    pub(super) leader: Option<&'a LeaderView>,
    term: ControllerTerm,
    pub(super) now_ms: u64,
}

impl Look<'_> {
    fn actions(&self) -> Vec<Action> {
        let action = match self.migration.state {
            MigrationState::Proposed => self.start(),
            _ if self.migration.kind == MigrationKind::Shift => self.shift(),
            MigrationState::Adding => self.add(),
            MigrationState::CatchingUp => self.catch_up(),
            MigrationState::Transferring if self.migration.kind == MigrationKind::Home => self.move_home(),
            MigrationState::Transferring => self.transfer(),
            MigrationState::Switching => self.switch(),
            MigrationState::Removing => self.remove(),
            MigrationState::Cleaning => self.destroy(self.migration.src, MigrationState::Done),
            MigrationState::Aborting => self.abort(),
            MigrationState::CleaningDst => self.destroy(self.migration.dst, MigrationState::Aborted),
            MigrationState::Splitting => self.split(),
            MigrationState::Settling => self.settle(),
            MigrationState::Freezing
            | MigrationState::Absorbing
            | MigrationState::Dissolving
            | MigrationState::Thawing => return self.merge(),
            MigrationState::Collecting
            | MigrationState::Reopening
            | MigrationState::Done
            | MigrationState::Aborted
            | MigrationState::Rejected
            | MigrationState::Superseded => return Vec::new(),
        };
        vec![action]
    }

    fn start(&self) -> Action {
        let next = match self.migration.kind {
            MigrationKind::Move | MigrationKind::Add | MigrationKind::AddStandby => MigrationState::Adding,
            MigrationKind::RemoveStandby => MigrationState::Removing,
            MigrationKind::Shift => MigrationState::Switching,
            MigrationKind::Remove | MigrationKind::Home => MigrationState::Transferring,
            MigrationKind::Split => MigrationState::Splitting,
            MigrationKind::Merge => MigrationState::Freezing,
            MigrationKind::Recover => MigrationState::Collecting,
        };
        match self.placement.start_refusal(self.migration, self.now_ms) {
            None | Some(Refusal::LimitReached(_) | Refusal::Paused(_)) if self.has_lost_merge_replica() => {
                self.give_up(MigrationState::Rejected, AbortReason::DestinationLost)
            }
            None if self.must_yield() => self.wait(WaitReason::UrgentMigration),
            None => match (self.host_without_merge_replicas(), self.lagging_host()) {
                (Some(host), _) => self.wait_for_host(host, WaitReason::Replica),
                (None, Some(host)) => self.wait_for_host(host, WaitReason::Lag),
                (None, None) => self.advance(next, Evidence::Start),
            },
            Some(Refusal::LimitReached(slot)) => self.wait(WaitReason::Slot(slot)),
            Some(Refusal::Paused(origin)) => self.wait(WaitReason::Paused(origin)),
            Some(Refusal::Expired { .. }) => self.give_up(MigrationState::Rejected, AbortReason::Deadline),
            Some(Refusal::HostUnfit(..)) => self.give_up(MigrationState::Rejected, AbortReason::NoRoom),
            Some(_) => self.give_up(MigrationState::Rejected, AbortReason::TargetGone),
        }
    }

    /// Whether a more urgent proposal is waiting that could start and wants one of the same hosts. Small copies that
    /// all fit start together, instead of one for each commit of the placement log.
    fn must_yield(&self) -> bool {
        // Clients wait for a reaction, but not for balance or a forecast.
        let can_wait = |m: &Migration| m.origin.is_speculative() && m.reasons.policy != REACTIVE_POLICY;
        let rank = |m: &Migration| (can_wait(m), m.origin, m.id);
        let rivals = self
            .placement
            .active_migrations()
            .filter(|m| m.state == MigrationState::Proposed);
        let mut urgent = rivals.filter(|m| rank(m) < rank(self.migration) && shares_host(m, self.migration));
        let (spare, mut ahead) = (self.placement.shares_beside(self.migration), 0);
        urgent.any(|m| {
            if self.placement.start_refusal(m, self.now_ms).is_none() {
                ahead += self.placement.shares_of(m);
            }
            ahead > spare
        })
    }

    fn add(&self) -> Action {
        let Some(dst) = self.migration.dst else {
            return self.wait(WaitReason::Cancellation);
        };
        if let Some(leader) = self.leader.filter(|leader| leader.membership.has(dst.replica)) {
            let membership_index = leader.membership.log_index;
            return self.advance(MigrationState::CatchingUp, Evidence::Learner { membership_index });
        }
        if let Some(reason) = self.hopeless(dst) {
            return self.give_up(MigrationState::Aborting, reason);
        }
        if !self.observation.exists(dst) {
            return Action::CreateReplica {
                host: dst.host,
                replica: dst.replica,
            };
        }
        // A change that another controller left half done is finished first: a second one cannot begin.
        match self.leader {
            Some(leader) if leader.membership.is_uniform() => Action::AddLearner {
                replica: dst.replica,
                host: dst.host,
            },
            Some(_) => self.wait(WaitReason::Membership),
            None => self.wait_for_leader(),
        }
    }

    fn catch_up(&self) -> Action {
        let Some(dst) = self.migration.dst else {
            return self.wait(WaitReason::Cancellation);
        };
        let limits = self.placement.limits();
        if let Some(leader) = self.leader
            && !self.would_weaken()
            && !self.shard.is_missing_on(dst.host)
            && !self.observation.lacks(dst)
            && !self.condition_of(dst).is_alarm()
            && let Some(evidence) = caught_up(self.migration, leader, limits)
        {
            let next = if self.migration.kind == MigrationKind::AddStandby {
                MigrationState::Done
            } else if self.must_transfer_first(leader) {
                MigrationState::Transferring
            } else {
                MigrationState::Switching
            };
            return self.advance(next, evidence);
        }
        let hopeless = self
            .hopeless(dst)
            .filter(|reason| *reason != AbortReason::Deadline || !self.is_gaining(dst));
        if let Some(reason) = hopeless.or(self.stalled(dst)) {
            return self.give_up(MigrationState::Aborting, reason);
        }
        Action::Wait {
            until_ms: self.now_ms.saturating_add(limits.catch_up_gap_ms.max(1)),
            reason: match self.leader {
                None => WaitReason::Leader(self.shard.id),
                _ if !self.placement.is_up(dst.host) => WaitReason::SilentHost(dst.host),
                _ if self.condition_of(dst).is_alarm() => WaitReason::Alarm(dst.host),
                _ => WaitReason::Lag(dst.host),
            },
        }
    }

    /// A copy that keeps getting closer outlives its deadline. Without a leader's report, `stalled` decides.
    fn is_gaining(&self, dst: Placed) -> bool {
        let limit_ms = self.placement.limits().timeouts.no_progress_ms;
        let progress = self.leader.and_then(|leader| leader.progress.get(&dst.replica));
        progress.is_none_or(|it| {
            it.gained_ms
                .is_some_and(|at_ms| self.now_ms < at_ms.saturating_add(limit_ms))
        })
    }

    /// No progress of the learner for too long, or for as long no leader to tell of any: an election takes less.
    fn stalled(&self, dst: Placed) -> Option<AbortReason> {
        let advanced = self
            .leader
            .and_then(|leader| leader.progress.get(&dst.replica))
            .map(|p| p.advanced_ms);
        let since_ms = advanced
            .unwrap_or(self.observation.led_ms)
            .max(self.migration.since_ms);
        let limit_ms = self.placement.limits().timeouts.no_progress_ms;
        (self.now_ms >= since_ms.saturating_add(limit_ms)).then_some(AbortReason::NoProgress)
    }

    fn transfer(&self) -> Action {
        let aborted = match self.migration.kind {
            MigrationKind::Remove => MigrationState::Aborted,
            _ => MigrationState::Aborting,
        };
        match self.leader {
            _ if self.would_weaken() => self.give_up(aborted, AbortReason::WouldWeaken),
            Some(leader) if self.is_staying_voter(leader) => {
                self.advance(MigrationState::Switching, leads(leader))
            }
            _ if self.is_overdue() && self.may_abort_transfer() => {
                self.give_up(aborted, AbortReason::Deadline)
            }
            Some(leader) => self.hand_over(leader),
            None => self.wait_for_leader(),
        }
    }

    fn must_transfer_first(&self, leader: &LeaderView) -> bool {
        leader.is_source_of(self.migration) && !self.placement.transfers_last(self.migration)
    }

    fn may_abort_transfer(&self) -> bool {
        self.migration.kind == MigrationKind::Move || !self.migration.switch_ordered
    }

    fn is_staying_voter(&self, leader: &LeaderView) -> bool {
        !leader.is_source_of(self.migration) && self.shard.is_voter(leader.replica)
    }

    /// Hands the lead to a voter that stays, in its region if possible; the next one after each spell of patience.
    pub(super) fn hand_over(&self, leader: &LeaderView) -> Action {
        let limits = self.placement.limits();
        let mut heirs = heirs(Some(self.migration), self.shard, leader, self.observation, limits);
        heirs.sort_by_key(|id| {
            let heir = self.shard.replicas.get(id);
            let is_near = heir.is_some_and(|heir| self.placement.share_region(heir.host, leader.host));
            (self.shard.home != Some(*id), !is_near)
        });
        let spell = self.now_ms.saturating_sub(self.migration.since_ms) / TRANSFER_PATIENCE_MS;
        let count = u64::try_from(heirs.len()).unwrap_or(u64::MAX);
        let chosen = spell
            .checked_rem(count)
            .and_then(|turn| heirs.get(usize::try_from(turn).ok()?));
        chosen.map_or_else(
            || self.wait(WaitReason::Successor),
            |to| Action::TransferLeader { to: *to },
        )
    }

    fn move_home(&self) -> Action {
        let Some(dst) = self.migration.dst else {
            return self.wait(WaitReason::Cancellation);
        };
        match self.leader {
            Some(leader) if leader.replica == dst.replica => {
                self.advance(MigrationState::Done, leads(leader))
            }
            _ if !self.shard.is_voter(dst.replica) || self.placement.host_is_lost(dst.host) => {
                self.give_up(MigrationState::Aborted, AbortReason::TargetGone)
            }
            // Waiting for it would keep the home from going elsewhere.
            _ if self.migration.origin.is_speculative() && !self.placement.is_up(dst.host) => {
                self.give_up(MigrationState::Aborted, AbortReason::TargetGone)
            }
            _ if self.is_overdue() => self.give_up(MigrationState::Aborted, AbortReason::Deadline),
            Some(leader) => self.hand_over_to(leader, dst.replica),
            None => self.wait_for_leader(),
        }
    }

    pub(super) fn hand_over_to(&self, leader: &LeaderView, to: ReplicaId) -> Action {
        let limit = self.placement.limits().transfer_lag_max;
        let close = lag_now(leader, to, self.observation).is_some_and(|lag| lag <= limit);
        match self.shard.replicas.get(&to) {
            _ if close => Action::TransferLeader { to },
            Some(target) => self.wait_for_host(target.host, WaitReason::Lag),
            None => self.wait(WaitReason::Successor),
        }
    }

    fn switch(&self) -> Action {
        let Some(leader) = self.leader else {
            return self.wait_for_leader();
        };
        if let Some(step) = self.switched(leader) {
            return step;
        }
        if !leader.membership.is_uniform() {
            return self.order_switch();
        }
        if self.must_transfer_first(leader) {
            return self.advance(MigrationState::Transferring, leads(leader));
        }
        let dst = self.migration.dst;
        let is_unchanged = leader.membership.conf_ver == self.shard.epoch.conf_ver;
        if is_unchanged && dst.is_some_and(|dst| self.shard.is_missing_on(dst.host)) {
            return self.give_up(MigrationState::Aborting, AbortReason::DestinationLost);
        }
        let may_abort = self.migration.kind != MigrationKind::Remove;
        if self.is_overdue() && may_abort && is_unchanged {
            return self.give_up(MigrationState::Aborting, AbortReason::Deadline);
        }
        if self.would_weaken() && is_unchanged {
            return self.give_up(MigrationState::Aborting, AbortReason::WouldWeaken);
        }
        // A lost learner of an idle shard shows no lag. Promoting it beside a lone voter would cost the quorum.
        if let Some(dst) = dst.filter(|dst| self.observation.lacks(*dst)) {
            return self.wait_for_host(dst.host, WaitReason::Replica);
        }
        self.order_switch()
    }

    fn would_weaken(&self) -> bool {
        self.placement.would_weaken(self.migration, self.shard)
    }

    /// The condition of the new replica's host, where it matters: a voter with an alarm stops a shard's writes.
    fn condition_of(&self, dst: Placed) -> Condition {
        let host = self
            .placement
            .host(dst.host)
            .filter(|_| !self.shard.id.is_placement());
        host.map_or(Condition::Sound, |host| host.condition)
    }

    /// The step past the point of no return, if the switch is seen committed.
    fn switched(&self, leader: &LeaderView) -> Option<Action> {
        let conf_ver = self.next_conf_ver();
        let Migration { id, kind, .. } = *self.migration;
        if !leader.membership.is_switched(id, conf_ver) {
            return None;
        }
        let next = if kind == MigrationKind::Add {
            MigrationState::Done
        } else {
            MigrationState::Removing
        };
        let membership_index = leader.membership.log_index;
        Some(self.advance(
            next,
            Evidence::Switched {
                membership_index,
                conf_ver,
                migration: id,
            },
        ))
    }

    fn order_switch(&self) -> Action {
        Action::Switch {
            add: self.migration.dst.map(|dst| dst.replica),
            demote: self.migration.src.map(|src| src.replica),
            conf_ver: self.next_conf_ver(),
            migration: self.migration.id,
        }
    }

    fn next_conf_ver(&self) -> u64 {
        self.shard.epoch.conf_ver + 1
    }

    fn remove(&self) -> Action {
        let (Some(leader), Some(src)) = (self.leader, self.migration.src) else {
            return self.wait_for_leader();
        };
        if let Some(step) = self.dropped(leader, src, MigrationState::Cleaning) {
            return step;
        }
        // A leader demoted to learner keeps leading, and cannot drop itself.
        if leader.replica != src.replica {
            return self.order_removal(leader, src);
        }
        let is_early = self.now_ms < self.migration.since_ms.saturating_add(TRANSFER_PATIENCE_MS);
        match self.migration.dst {
            Some(dst) if is_early && self.shard.home == Some(dst.replica) => {
                self.hand_over_to(leader, dst.replica)
            }
            _ => self.hand_over(leader),
        }
    }

    fn abort(&self) -> Action {
        let (Some(leader), Some(dst)) = (self.leader, self.migration.dst) else {
            return self.wait_for_leader();
        };
        // The switch may have committed after it was given up: what is committed decides.
        if let Some(step) = self.switched(leader) {
            return step;
        }
        if !leader.membership.is_uniform() {
            return self.order_switch();
        }
        if let Some(fence) = self.fence_late_learner(leader, dst) {
            return fence;
        }
        let step = self.dropped(leader, dst, MigrationState::CleaningDst);
        step.unwrap_or_else(|| self.order_removal(leader, dst))
    }

    /// A learner that was never seen may still come: its entry can be uncommitted, or its order delayed. Committing
    /// the present voters again excludes both, since either names the membership before that entry.
    fn fence_late_learner(&self, leader: &LeaderView, dst: Placed) -> Option<Action> {
        let membership = &leader.membership;
        let was_seen = membership.has(dst.replica) || self.shard.replicas.contains_key(&dst.replica);
        if was_seen || membership.migration == Some(self.migration.id) {
            return None;
        }
        Some(match membership.votes(leader.replica) {
            true => Action::SetVoters {
                voters: membership.voters.iter().flatten().copied().collect(),
                conf_ver: membership.conf_ver,
                migration: self.migration.id,
            },
            false => self.hand_over(leader),
        })
    }

    fn split(&self) -> Action {
        match self.leader {
            Some(leader) if leader.generation == self.shard.epoch.generation + 1 => {
                let generation = leader.generation;
                self.advance(MigrationState::Settling, Evidence::Split { generation })
            }
            Some(_) => self.order_split(),
            None => self.wait_for_leader(),
        }
    }

    fn order_split(&self) -> Action {
        match self.migration.split.clone() {
            Some(plan) => Action::Split {
                generation: self.migration.basis.generation,
                plan,
            },
            None => self.wait(WaitReason::Cancellation),
        }
    }

    /// Waits until each host has made its replica of the new shard. One that passed the split by a snapshot never will:
    /// it gets an empty one.
    fn settle(&self) -> Action {
        let successors = self.migration.successors();
        let upper = self
            .migration
            .other_shard()
            .and_then(|id| self.placement.shard(id));
        let is_lost = |host| self.placement.replica_is_lost(upper.unwrap_or(self.shard), host);
        let missing: Vec<_> = successors
            .filter(|(made, _)| !is_lost(made.host) && !self.observation.exists(*made))
            .collect();
        let Some((first, _)) = missing.first() else {
            return self.advance(MigrationState::Done, Evidence::Settled);
        };
        let is_overdue = self.now_ms >= self.migration.since_ms.saturating_add(SUCCESSOR_PATIENCE_MS);
        let mut reachable = missing.iter().filter(|(made, _)| self.placement.is_up(made.host));
        match (reachable.next(), self.migration.other_shard()) {
            (Some((made, of)), Some(shard)) if is_overdue => Action::CreateSuccessor {
                shard,
                of: *of,
                made: *made,
            },
            _ => self.wait_for_host(first.host, WaitReason::Replica),
        }
    }

    fn dropped(&self, leader: &LeaderView, doomed: Placed, next: MigrationState) -> Option<Action> {
        let membership = &leader.membership;
        let gone = membership.is_uniform() && !membership.has(doomed.replica);
        let membership_index = membership.log_index;
        gone.then(|| {
            self.advance(
                next,
                Evidence::Absent {
                    replica: doomed.replica,
                    membership_index,
                },
            )
        })
    }

    fn order_removal(&self, leader: &LeaderView, doomed: Placed) -> Action {
        let learner = leader.membership.is_uniform() && !leader.membership.votes(doomed.replica);
        if learner {
            Action::RemoveReplica {
                replica: doomed.replica,
            }
        } else {
            self.wait(WaitReason::Membership)
        }
    }

    fn destroy(&self, doomed: Option<Placed>, next: MigrationState) -> Action {
        let Some(doomed) = doomed else {
            return self.wait(WaitReason::Cancellation);
        };
        let Placed { host, replica } = doomed;
        if self.observation.is_destroyed(doomed) {
            return self.advance(next, Evidence::Tombstone { host, replica });
        }
        if self.placement.gives_up_on(self.shard.id, host) {
            return self.advance(next, Evidence::HostDead { host });
        }
        Action::DestroyReplica { host, replica }
    }

    /// Why the new replica cannot come to be, if so.
    fn hopeless(&self, dst: Placed) -> Option<AbortReason> {
        if self.placement.gives_up_on(self.shard.id, dst.host) || self.shard.is_missing_on(dst.host) {
            return Some(AbortReason::DestinationLost);
        }
        if self.condition_of(dst) == Condition::Full {
            return Some(AbortReason::NoRoom);
        }
        // A host that is down may be back before the copy times out.
        if self.placement.is_up(dst.host) && self.would_weaken() {
            return Some(AbortReason::WouldWeaken);
        }
        self.is_overdue().then_some(AbortReason::Deadline)
    }

    pub(super) fn is_overdue(&self) -> bool {
        self.migration
            .deadline_ms
            .is_some_and(|deadline_ms| self.now_ms >= deadline_ms)
    }

    pub(super) fn give_up(&self, next: MigrationState, reason: AbortReason) -> Action {
        let uniform = self
            .leader
            .map(|leader| &leader.membership)
            .filter(|membership| membership.is_uniform());
        self.advance(
            next,
            Evidence::GiveUp {
                reason,
                conf_ver: uniform.map(|membership| membership.conf_ver),
            },
        )
    }

    pub(super) fn advance(&self, next: MigrationState, evidence: Evidence) -> Action {
        let step = Advance {
            migration: self.migration.id,
            expect_state: self.migration.state,
            next,
            controller_term: self.term,
            evidence,
            now_ms: self.now_ms,
        };
        Action::Propose(Box::new(Command::Advance(step)))
    }

    pub(super) fn wait_for_leader(&self) -> Action {
        self.wait(WaitReason::Leader(self.shard.id))
    }

    /// `reason` holds if the host answers.
    pub(super) fn wait_for_host(&self, host: HostId, reason: fn(HostId) -> WaitReason) -> Action {
        self.wait(match self.placement.is_up(host) {
            true => reason(host),
            false => WaitReason::SilentHost(host),
        })
    }

    pub(super) fn wait(&self, reason: WaitReason) -> Action {
        let look_again_ms = self.now_ms.saturating_add(LOOK_AGAIN_MS);
        let deadline_ms = self
            .migration
            .deadline_ms
            .filter(|deadline_ms| *deadline_ms > self.now_ms);
        Action::Wait {
            until_ms: deadline_ms.map_or(look_again_ms, |deadline_ms| deadline_ms.min(look_again_ms)),
            reason,
        }
    }
}

pub(super) fn leads(leader: &LeaderView) -> Evidence {
    Evidence::Leads {
        replica: leader.replica,
        raft_term: leader.raft_term,
    }
}

fn shares_host(a: &Migration, b: &Migration) -> bool {
    let moves = |m: &Migration| !m.kind.moves_home();
    let meets = |x: Option<Placed>, y: Option<Placed>| x.zip(y).is_some_and(|(x, y)| x.host == y.host);
    moves(a) && moves(b) && (meets(a.dst, b.dst) || meets(a.src, b.src))
}
