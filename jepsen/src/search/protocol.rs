//! Clients and recovery, as reactions to the outcomes of steps.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use bytes::Bytes;
use storage::shard::command::{Act, Action, Delete, DeleteRange, KeyRun, Operation};
use storage::shard::intents::{Commit, Intent, Part, ReadSpan, Stage, Step, StepKind, StepOutcome, TxnId};
use storage::shard::{OutcomeKind, Refusal};

use super::shards::range_of;
use super::world::{Pairs, World};

/// A step on its way.
#[derive(Clone)]
pub(super) struct Message {
    sequence: u64,
    step: Step,
    /// The ranges that its sender still has to resolve.
    unresolved: Vec<KeyRun>,
    /// They cover all parts, so the record may be forgotten afterwards.
    covers_all: bool,
}

#[derive(Default)]
pub(super) struct Txn {
    seen: Vec<(KeyRun, Pairs)>,
    writes: Vec<Act>,
    /// The keys of the prepares that have not succeeded yet.
    unprepared: BTreeSet<Bytes>,
    /// `None` once it is sent, or the client has aborted.
    commit: Option<Commit>,
    is_committed: bool,
    is_decided: bool,
}

impl World {
    /// Reads, and sends the prepares.
    pub(super) fn begin(&mut self) -> anyhow::Result<()> {
        let (mut txn, mut parts) = (Txn::default(), BTreeMap::<usize, Part>::new());
        let span = self.span();
        for piece in self.shards.pieces(&span) {
            let Some(revision) = self.read(&piece)? else {
                return Ok(());
            };
            let read = ReadSpan {
                start: piece.start.clone(),
                end: piece.end.clone(),
                revision,
            };
            parts
                .entry(self.shards.position(&piece.start))
                .or_default()
                .reads
                .push(read);
            txn.seen.push((piece.clone(), self.expected(&piece)));
        }
        let anchor = self.key();
        for (key, act) in self.writes(anchor.clone()) {
            txn.writes.push(act.clone());
            parts
                .entry(self.shards.position(&key))
                .or_default()
                .writes
                .push(Action { act: Some(act) });
        }
        let cancel = Step {
            key: anchor.clone(),
            kind: Some(StepKind::Cancel(())),
            ..Step::default()
        };
        let OutcomeKind::Step(StepOutcome::Conflict { fence }) =
            self.mutate(&anchor, Operation::Step(Box::new(cancel)))?
        else {
            return Ok(());
        };
        let part = parts.remove(&self.shards.position(&anchor)).unwrap_or_default();
        let id = TxnId {
            anchor,
            fence,
            nonce: format!("{:016}", self.next_number()).into(),
            owner: 0,
        };
        let others = Vec::from_iter(parts.keys().map(|at| range_of(&self.shards.stores[*at])));
        for (range, part) in others.iter().zip(parts.into_values()) {
            txn.unprepared.insert(range.start.clone());
            self.send(&id, &range.start, StepKind::Prepare(part), others.clone(), true);
        }
        txn.commit = Some(Commit {
            part,
            others,
            succeeded: true,
        });
        self.txns.insert(id.clone(), txn);
        self.commit_if_prepared(&id);
        Ok(())
    }

    fn writes(&mut self, anchor: Bytes) -> Vec<(Bytes, Act)> {
        if self.chance.permille(150) {
            let span = self.span();
            let pieces = self.shards.pieces(&span).into_iter();
            return pieces
                .map(|KeyRun { start, end }| (start.clone(), Act::DeleteRange(DeleteRange { start, end })))
                .collect();
        }
        BTreeSet::from([anchor, self.key()])
            .into_iter()
            .map(|key| (key.clone(), self.write(key)))
            .collect()
    }

    pub(super) fn write(&mut self, key: Bytes) -> Act {
        match self.chance.permille(300) {
            true => Act::Delete(Delete {
                key,
                return_previous: false,
            }),
            false => Act::Put(self.put(key)),
        }
    }

    /// What a host does about an old part or record.
    pub(super) fn recover(&mut self, Intent { id, stage, spans }: Intent) {
        match stage {
            Stage::Prepared => self.send(&id, &id.anchor, StepKind::Decide(()), spans[..1].to_vec(), false),
            Stage::Committed => self.resolve(&id, StepKind::Resolve(true), spans, true),
        }
    }

    /// Applies a step, and checks a commit against the oracle.
    pub(super) fn deliver(&mut self, message: &Message) -> anyhow::Result<OutcomeKind> {
        let step = &message.step;
        let outcome = super::shards::mutate(
            self.shards.of(&step.key),
            message.sequence,
            Operation::Step(Box::new(step.clone())),
        )?;
        let txn = self.txns.entry(step.id.clone()).or_default();
        match (&step.kind, &outcome.kind) {
            _ if outcome.replayed => self.count("replays"),
            (_, OutcomeKind::Step(StepOutcome::Aborted)) => txn.is_decided = true,
            (Some(StepKind::Commit(commit)), OutcomeKind::Transacted { .. }) => {
                ensure!(!txn.is_decided, "{:?} commits after it was aborted", step.id);
                ensure!(
                    !std::mem::replace(&mut txn.is_committed, true),
                    "{:?} commits twice",
                    step.id
                );
                let (seen, writes) = (txn.seen.clone(), txn.writes.clone());
                for (span, pairs) in seen {
                    ensure!(
                        self.expected(&span) == pairs,
                        "a transaction commits on an outdated read of {span:?}"
                    );
                }
                writes.iter().for_each(|act| self.expect(act));
                self.count(if commit.others.is_empty() {
                    "commits-in-one-shard"
                } else {
                    "commits-over-shards"
                });
            }
            (Some(StepKind::Commit(_)), _) if txn.is_decided => self.count("late-commits"),
            _ => {}
        }
        self.expect_expiries();
        Ok(outcome.kind)
    }

    /// What the sender of a step does with its outcome.
    pub(super) fn react(&mut self, message: Message, outcome: &OutcomeKind) -> anyhow::Result<()> {
        use StepKind::{Commit, Decide, Forget, Prepare, Resolve};
        if *outcome == OutcomeKind::Refused(Refusal::StaleRange) {
            self.network.push(message);
            return Ok(());
        }
        let Message {
            step: Step { id, key, kind, .. },
            mut unresolved,
            covers_all,
            ..
        } = message;
        let txn = self.txns.entry(id.clone()).or_default();
        match (kind, outcome) {
            (Some(Prepare(_)), OutcomeKind::Transacted { .. }) => {
                txn.unprepared.remove(&key);
                self.commit_if_prepared(&id);
            }
            (Some(Prepare(_)), _) => {
                if txn.commit.take().is_some() {
                    self.resolve(&id, Resolve(false), unresolved, covers_all);
                }
            }
            (
                Some(Commit(_) | Decide(())),
                OutcomeKind::Transacted { .. } | OutcomeKind::Step(StepOutcome::Committed),
            ) => {
                self.resolve(&id, Resolve(true), unresolved, covers_all);
            }
            (Some(Commit(_) | Decide(())), OutcomeKind::Step(_)) => {
                self.resolve(&id, Resolve(false), unresolved, covers_all)
            }
            (Some(resolve @ Resolve(_)), OutcomeKind::Step(StepOutcome::Done | StepOutcome::Written)) => {
                let end = self.shards.of(&key).range().end;
                let rest = unresolved
                    .pop()
                    .zip(end)
                    .and_then(|(range, end)| range.intersection(&KeyRun::new(&end, &Bytes::new())));
                unresolved.extend(rest);
                self.resolve(&id, resolve, unresolved, covers_all);
            }
            // A refusal is not remembered, so another copy of the commit may succeed.
            (Some(Commit(_)), OutcomeKind::Refused(Refusal::NoLease))
            | (Some(Forget(())), OutcomeKind::Step(_)) => {}
            (kind, outcome) => bail!("{kind:?} came to {outcome:?}"),
        }
        Ok(())
    }

    fn commit_if_prepared(&mut self, id: &TxnId) {
        let txn = self.txns.get_mut(id).filter(|txn| txn.unprepared.is_empty());
        if let Some(commit) = txn.and_then(|txn| txn.commit.take()) {
            self.send(
                id,
                &id.anchor,
                StepKind::Commit(commit.clone()),
                commit.others,
                true,
            );
        }
    }

    fn resolve(&mut self, id: &TxnId, kind: StepKind, unresolved: Vec<KeyRun>, covers_all: bool) {
        match unresolved.last().cloned() {
            Some(next) => self.send(id, &next.start, kind, unresolved, covers_all),
            None if covers_all && kind == StepKind::Resolve(true) => {
                self.send(id, &id.anchor, StepKind::Forget(()), unresolved, covers_all)
            }
            None => {}
        }
    }

    fn send(&mut self, id: &TxnId, key: &Bytes, kind: StepKind, unresolved: Vec<KeyRun>, covers_all: bool) {
        let step = Step {
            id: id.clone(),
            key: key.clone(),
            gate: 0,
            kind: Some(kind),
        };
        let sequence = self.next_number();
        self.network.push(Message {
            sequence,
            step,
            unresolved,
            covers_all,
        });
    }
}
