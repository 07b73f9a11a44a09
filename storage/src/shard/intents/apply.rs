//! What each step does to a shard's state, and how locks hold back other mutations.

use std::borrow::Cow;

use prost::Message;

use super::read::Validity;
use super::step::{Commit, Part, Step, StepKind, StepOutcome, TxnId};
use crate::seeded_bug;
use crate::shard::append::appends;
use crate::shard::command::{Act, Action, KeyRun, Operation, Put};
use crate::shard::inputs::Inputs;
use crate::shard::machine::{OutcomeKind, Refusal, State};
use crate::shard::mvcc::listed::Target;
use crate::shard::store::ShardStore;
use crate::shard::transaction::Acted;

const NONCE_BYTES: usize = 16;

impl State {
    pub(in crate::shard) fn apply_step(
        &mut self,
        step: &Step,
        inputs: &mut Inputs,
    ) -> Result<OutcomeKind, Refusal> {
        let id = &step.id;
        Ok(match self.check_step(step)? {
            StepKind::Prepare(part) => self.prepare(id, part, inputs)?,
            StepKind::Commit(commit) => self.commit(id, commit, inputs)?,
            StepKind::Cancel(()) => self.conflict(),
            StepKind::Resolve(is_committed) => {
                let part = self.intents.take_part(id).filter(|_| *is_committed);
                let written_at = part.map(|part| {
                    self.write_prepared(&part, inputs);
                    self.revision
                });
                for (lease, renewals) in std::mem::take(&mut self.intents.ending) {
                    self.expire_lease(lease, renewals, inputs);
                }
                // The end of a lease takes a revision of its own.
                OutcomeKind::Step(if written_at == Some(self.revision) {
                    StepOutcome::Written
                } else {
                    StepOutcome::Done
                })
            }
            StepKind::Decide(()) if self.intents.records().contains_key(id) => {
                OutcomeKind::Step(StepOutcome::Committed)
            }
            StepKind::Decide(()) => {
                self.intents.fences.exclude(id);
                OutcomeKind::Step(StepOutcome::Aborted)
            }
            StepKind::Forget(()) => {
                self.intents.forget(id);
                OutcomeKind::Step(StepOutcome::Done)
            }
        })
    }

    fn check_step<'a>(&self, step: &'a Step) -> Result<&'a StepKind, Refusal> {
        match step.kind.as_ref().ok_or(Refusal::Invalid)? {
            _ if !self.range.contains(&step.key) => Err(Refusal::OutOfRange),
            StepKind::Commit(_) | StepKind::Decide(()) | StepKind::Forget(())
                if step.key != step.id.anchor =>
            {
                Err(Refusal::Invalid)
            }
            kind => Ok(kind),
        }
    }

    /// Whether the step is a commit that will write its part.
    pub(in crate::shard) fn will_commit(&self, step: &Step, inputs: &Inputs) -> bool {
        let Ok(StepKind::Commit(commit)) = self.check_step(step) else {
            return false;
        };
        matches!(self.check_commit(&step.id, commit, inputs), Ok(Some(_)))
    }

    /// Whether a lock is in the way of the operation.
    pub(in crate::shard) fn is_blocked(&self, operation: &Operation) -> bool {
        self.intents.locks().is_some_and(|locks| match operation {
            Operation::RevokeLease(revoke) => self.is_lease_locked(revoke.lease),
            other => locks.block(&self.footprint(other)) || other.puts().any(|put| self.blocks_append(put)),
        })
    }

    fn blocks_append(&self, put: &Put) -> bool {
        let locks = self.intents.locks();
        locks.is_some_and(|locks| self.keys_ahead(put).is_some_and(|keys| locks.block_append(&keys)))
    }

    pub(in crate::shard) fn blocks_write(&self, key: &[u8]) -> bool {
        self.intents
            .locks()
            .is_some_and(|locks| locks.block_write(&KeyRun::single(key)))
    }

    pub(in crate::shard) fn blocks_writes(&self, keys: &KeyRun) -> bool {
        self.intents.locks().is_some_and(|locks| locks.block_write(keys))
    }

    /// Ends a lease that was not renewed, at once or when its locks are released. True if it has ended now.
    pub(in crate::shard) fn expire_lease(&mut self, lease: u64, renewals: u64, inputs: &mut Inputs) -> bool {
        if !self.is_lease_locked(lease) {
            return self.end_lease(lease, Some(renewals), inputs);
        }
        if self.leases.renewals(lease) == Some(renewals) {
            self.intents.ending.insert(lease, renewals);
        }
        false
    }

    /// Goes through the lease's keys or the locks, whichever are fewer. Native shards limit a lease's keys.
    pub(in crate::shard) fn is_lease_locked(&self, lease: u64) -> bool {
        // Seeded bug B59: a lease ends through a lock.
        let locks = self.intents.locks().filter(|_| !seeded_bug::is_on("B59"));
        locks.is_some_and(|locks| {
            let keys = self.leases.key_count(lease) as usize;
            if locks.name_lease(lease) {
                true
            } else if locks.count() < keys {
                locks
                    .spans()
                    .any(|span| self.leases.holds_any(lease, &span.start, &span.end))
            } else {
                crate::slice::guard::allow(keys);
                self.attached(lease).any(|key| locks.block_write(&key))
            }
        })
    }

    fn prepare(&mut self, id: &TxnId, part: &Part, inputs: &Inputs) -> Result<OutcomeKind, Refusal> {
        if !self.accepts(id, part, inputs)?
            || self.intents.is_full_for(id, self.rules)
            || self.touches_ending_lease(part)
            || self.touches_starved_key(part)
        {
            return Ok(self.conflict());
        }
        let mut writes = self.with_sums(&part.writes, &inputs.stored)?.into_owned();
        self.prepare_appends(&mut writes);
        let part = &Part {
            reads: part.reads.clone(),
            writes,
        };
        self.intents.add_part(copied(id), copied(part));
        let acted = Some(part.acts().map(|act| self.foresee(act, inputs)).collect());
        Ok(OutcomeKind::Transacted {
            succeeded: true,
            acted,
        })
    }

    /// The writes of a commit; `None` if it conflicts. Nothing else may keep it from being applied.
    fn check_commit<'a>(
        &self,
        id: &TxnId,
        commit: &'a Commit,
        inputs: &Inputs,
    ) -> Result<Option<Cow<'a, [Action]>>, Refusal> {
        if !self.accepts(id, &commit.part, inputs)? {
            return Ok(None);
        }
        let writes = self.with_sums(&commit.part.writes, &inputs.stored)?;
        let may_record = || self.intents.fences.admit(id) && !self.intents.is_full_for(id, self.rules);
        Ok((commit.others.is_empty() || may_record()).then_some(writes))
    }

    fn commit(&mut self, id: &TxnId, commit: &Commit, inputs: &mut Inputs) -> Result<OutcomeKind, Refusal> {
        let Some(writes) = self.check_commit(id, commit, inputs)? else {
            return Ok(self.conflict());
        };
        if !commit.others.is_empty() {
            self.intents
                .add_record(copied(id), commit.others.iter().map(copied).collect());
        }
        let acted = Some(self.write_part(&writes, inputs));
        Ok(OutcomeKind::Transacted {
            succeeded: commit.succeeded,
            acted,
        })
    }

    /// Checks everything that could keep a part from being applied. False: it conflicts.
    fn accepts(&self, id: &TxnId, part: &Part, inputs: &Inputs) -> Result<bool, Refusal> {
        let has_reading_action = part.acts().any(|act| matches!(act, Act::Get(_) | Act::Scan(_)));
        if id.anchor.is_empty() || id.nonce.len() != NONCE_BYTES || has_reading_action {
            return Err(Refusal::Invalid);
        }
        let footprint = part.footprint();
        // The shard was split under the part. Unlike a refusal, a conflict is final for all copies of the
        // step.
        if !footprint
            .spans()
            .all(|span| self.range.covers(&span.start, span.limit()))
            || appends(&part.writes).any(|put| !self.range.contains(&put.key))
        {
            return Ok(false);
        }
        if id.anchor.len() as u64 > self.limits.key_bytes_max
            || part.writes.len() as u64 > self.limits.transaction_actions_max
            || part.reads.len() as u64 > self.limits.transaction_pairs_max
        {
            return Err(Refusal::TooLarge);
        }
        let is_locked = self.intents.locks().is_some_and(|locks| locks.block(&footprint))
            || appends(&part.writes).any(|put| self.blocks_append(put));
        match self.validity(&part.reads, &inputs.validated) {
            Validity::Malformed => return Err(Refusal::Invalid),
            Validity::Current if !is_locked => {}
            _ => return Ok(false),
        }
        // After validation: writes that were computed from outdated reads deserve a retry, not an error.
        self.check_actions(&part.writes)?;
        self.scan_budget(&part.writes).map(|_| true)
    }

    /// Without this check, overlapping transactions could keep an expired lease locked forever.
    fn touches_ending_lease(&self, part: &Part) -> bool {
        self.intents.ending.keys().any(|&lease| {
            let footprint = part.footprint();
            part.leases().any(|named| named == lease)
                || footprint
                    .spans()
                    .any(|span| self.leases.holds_any(lease, &span.start, &span.end))
        })
    }

    /// The result that a write will have. Its lock keeps that true.
    fn foresee(&self, act: &Act, inputs: &Inputs) -> Acted {
        let span = act.keys();
        let is_visible = |key: &[u8]| !crate::shard::is_hidden(key);
        let keys = if act.is_append() {
            0
        } else if span.is_single() {
            u64::from(self.keys.live(&span.start).is_some() && is_visible(&span.start))
        } else if let Some(list) = inputs.list(&Target::Range(span.clone())) {
            list.visible()
        } else {
            let live = self.keys.live_range(&span.start, span.limit());
            live.filter(|(key, _)| is_visible(key)).count() as u64
        };
        let previous = match act {
            Act::Put(put) => match put.sum() {
                Some(sum) => return Acted::Added(sum),
                None => self.pair_if(put.return_previous, &put.key),
            },
            Act::Delete(delete) => self.pair_if(delete.return_previous, &delete.key),
            _ => return Acted::RangeDeleted { keys },
        };
        Acted::Changed {
            existed: keys > 0,
            previous,
        }
    }

    fn write_prepared(&mut self, part: &Part, inputs: &mut Inputs) {
        let before = self.revision;
        self.write_part(&part.writes, inputs);
        self.append(&part.writes, before);
    }

    /// Leaves out the appends.
    fn write_part(&mut self, writes: &[Action], inputs: &mut Inputs) -> Vec<Acted> {
        let revision = self.revision + 1;
        writes
            .iter()
            .flat_map(|action| &action.act)
            .map(|act| self.act(act, revision, &mut 0, inputs))
            .collect()
    }

    fn conflict(&self) -> OutcomeKind {
        OutcomeKind::Step(StepOutcome::Conflict {
            fence: self.intents.fences.newest(),
        })
    }
}

impl ShardStore {
    /// Applies what a transaction has prepared here, outside the log. Only for a copy that never joins a group.
    pub fn apply_prepared(&self, id: &TxnId) {
        let state = &mut self.shared.write().state;
        if let Some(part) = state.intents.take_part(id) {
            state.write_prepared(&part, &mut Inputs::default());
        }
    }
}

/// A deep copy. A clone would hold the whole log entry in memory until the transaction is finished.
fn copied<M: Message + Default + Clone>(message: &M) -> M {
    M::decode(&message.encode_to_vec()[..]).unwrap_or_else(|_| message.clone())
}
