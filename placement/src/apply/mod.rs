//! One log entry at a time: `apply(state, position, command) -> response`.
//!
//! Pure: time, ids drawn by hosts and windows arrive in the command. Every guard is judged before the first change, so
//! a refused command changes nothing but the count of refusals; nothing a command brings can make it panic. Replaying
//! an entry changes nothing.

mod adopt;
mod advance;
mod auth;
mod clock;
mod collections;
mod effects;
mod goals;
mod hosts;
mod intent;
pub(crate) mod jurisdictions;
mod keyspaces;
mod merges;
mod models;
mod propose;
mod reads;
pub(crate) mod rebuild;
mod recover;
mod restore;
mod restores;
mod settings;
mod shards;
mod splits;
mod standbys;
mod trials;
mod upgrade;

use crate::command::Command;
use crate::fact::{Cause, Fact};
use crate::history::EventKind;
use crate::response::{Accepted, Refusal, Response};
use crate::rules::Origin;
use crate::state::{About, Placement, Stamp};

type Outcome = Result<Accepted, Refusal>;

/// Longest text that a command may carry, in bytes.
const TEXT_BYTES_MAX: usize = 1_024;

impl Placement {
    /// Applies the entry at `index` of the placement log. Entries come in rising order; one at or below
    /// [`Placement::applied_index`] is refused and changes nothing.
    pub fn apply(&mut self, index: u64, command: Command) -> Response {
        if index <= self.applied_index {
            return Response::Refused(Refusal::Replayed {
                applied_index: self.applied_index,
            });
        }
        self.applied_index = index;
        let Command::Batch(commands) = command else {
            return self.apply_one(index, command);
        };
        let responses = commands.into_iter().map(|command| self.apply_one(index, command));
        Response::Accepted(Accepted::Batch(responses.collect()))
    }

    fn apply_one(&mut self, index: u64, command: Command) -> Response {
        let bootstraps = matches!(command, Command::Bootstrap(_));
        if !bootstraps && self.cluster_id.is_none() {
            return self.refuse(Stamp { index, now_ms: 0 }, Refusal::NotBootstrapped);
        }
        // A proposer whose clock is behind must not turn the log's time back: deadlines rest on it.
        self.now_ms = self.now_ms.max(command.now_ms());
        let stamp = Stamp {
            index,
            now_ms: self.now_ms,
        };
        let guarded = match self.supports(crate::ClusterVersion::GUARANTEES) {
            true => self.check_jurisdictions(&command),
            false => Ok(()),
        };
        match guarded.and_then(|()| self.dispatch(stamp, command)) {
            Ok(accepted) => Response::Accepted(accepted),
            Err(refusal) => self.refuse(stamp, refusal),
        }
    }

    fn dispatch(&mut self, stamp: Stamp, command: Command) -> Outcome {
        self.require(command.version_required())?;
        match command {
            Command::Batch(_) => Err(Refusal::Invalid("batches cannot be nested".to_owned())),
            Command::RaiseVersion { to, polled_index, .. } => self.raise_version(stamp, to, polled_index),
            Command::RewindClock { window, now_ms } => self.rewind_clock(Stamp { now_ms, ..stamp }, window),
            Command::ChangeRules { change, reason, .. } => {
                let origin = Origin::Manual;
                self.change_rules(stamp, &change, &Cause { origin, reason })
            }
            Command::ChangeSplitting { change, reason, .. } => {
                let origin = Origin::Manual;
                self.change_splitting(stamp, &change, &Cause { origin, reason })
            }
            Command::ChangeReads {
                prefix, rule, reason, ..
            } => {
                let origin = Origin::Manual;
                self.change_reads(stamp, &prefix, rule, &Cause { origin, reason })
            }
            Command::ChangeGoal {
                prefix, goal, reason, ..
            } => {
                let origin = Origin::Manual;
                self.change_goal(stamp, &prefix, goal, &Cause { origin, reason })
            }
            Command::ChangeDataLimits { limits, reason, .. } => {
                let origin = Origin::Manual;
                self.change_data_limits(stamp, limits, Cause { origin, reason })
            }
            Command::SetHolders { shard, holders, .. } => self.set_holders(stamp, shard, holders),
            Command::ChangeCollection { change, .. } => self.change_collection(stamp, change),
            Command::ChangeKeyspace { change, .. } => self.change_keyspace(stamp, change),
            Command::ChangeAuth {
                change, fresh_key, ..
            } => self.change_auth(stamp, change, fresh_key),
            Command::ChangeRestore { change, .. } => self.change_restore(stamp, change),
            Command::RestorePolicy { policy, .. } => self.restore_policy(stamp, *policy),
            Command::By { principal, command } => self
                .dispatch(stamp, *command)
                .inspect(|_| self.history.attribute(stamp.index, &principal)),
            Command::Widen(command) | Command::KeepExceptions(command) => self.dispatch(stamp, *command),
            Command::Bootstrap(bootstrap) => self.bootstrap(stamp, bootstrap),
            Command::JoinHost { host_id, host, .. } => self.join_host(stamp, host_id, host),
            Command::SetHostState { host, state, .. } => self.set_host_state(stamp, host, state),
            Command::SetAdmission { host, admission, .. } => self.set_admission(stamp, host, admission),
            Command::SetCondition { host, condition, .. } => self.set_condition(stamp, host, condition),
            Command::AdoptShard { found, .. } => self.adopt_shard(stamp, &found),
            Command::SetMissing { shard, replicas, .. } => self.set_missing(stamp, shard, replicas),
            Command::DeclareDead { host, .. } => self.declare_dead(stamp, host),
            Command::AckTombstone { host, replica, .. } => self.ack_tombstone(stamp, host, replica),
            Command::CreateShards { .. } => self.create_shards(stamp),
            Command::ShardReady { shard, .. } => self.shard_ready(stamp, shard),
            Command::ObserveHome {
                shard,
                replica,
                raft_term,
                ..
            } => self.observe_home(stamp, shard, replica, raft_term),
            Command::TakeControl { host, .. } => self.take_control(stamp, host),
            Command::Propose(proposal) => self.propose(stamp, proposal),
            Command::Advance(advance) => self.advance(stamp, &advance),
            Command::Cancel { migration, .. } => self.cancel(stamp, migration),
            Command::Expire { .. } => self.expire(stamp),
            Command::SetRules { rules, .. } => self.set_rules(stamp, rules),
            Command::SetLimits { limits, .. } => self.set_limits(stamp, limits),
            Command::RecordAffinities {
                window,
                model,
                scores,
                ..
            } => self.record_affinities(stamp, window, &model, scores),
            Command::CloseWindow { window, .. } => self.close_window(stamp, window),
            Command::ChangeAdmission {
                host,
                admission,
                origin,
                reason,
                ..
            } => self.change_admission(stamp, host, admission, &Cause { origin, reason }),
            Command::RemoveHost {
                host, origin, reason, ..
            } => self
                .remove_host(stamp, host, &Cause { origin, reason })
                .inspect(|_| self.retire_certificate(stamp, host)),
            Command::RecoverShard {
                shard,
                origin,
                reason,
                ..
            } => self.recover_shard(stamp, shard, Cause { origin, reason }),
            Command::RecordGains { window, gains, .. } => self.record_gains(stamp, window, &gains),
            Command::ChangeHours {
                change,
                origin,
                reason,
                ..
            } => self.change_hours(stamp, change, &Cause { origin, reason }),
            Command::ChangeModel {
                change,
                origin,
                reason,
                ..
            } => self.change_model(stamp, change, Cause { origin, reason }),
            Command::RestoreTrust {
                restored,
                origin,
                reason,
                ..
            } => self.restore_trust(stamp, restored, &Cause { origin, reason }),
            Command::ChangeLimits {
                change,
                origin,
                reason,
                ..
            } => self.change_limits(stamp, &change, &Cause { origin, reason }),
        }
    }

    fn refuse(&mut self, stamp: Stamp, refusal: Refusal) -> Response {
        let broken = match &refusal {
            Refusal::Breaks { invariant, .. } => Some(*invariant),
            _ => None,
        };
        self.history.count_refusal(broken);
        if broken.is_some() {
            let refusal = Box::new(refusal.clone());
            self.record(
                stamp,
                EventKind::Alarm,
                About::default(),
                Fact::Refused { refusal },
            );
        }
        Response::Refused(refusal)
    }
}

pub(crate) fn check_texts<'a>(texts: impl IntoIterator<Item = &'a String>) -> Result<(), Refusal> {
    match texts.into_iter().any(|text| text.len() > TEXT_BYTES_MAX) {
        true => Err(Refusal::Invalid(format!(
            "reasons are limited to {TEXT_BYTES_MAX} bytes a text"
        ))),
        false => Ok(()),
    }
}
