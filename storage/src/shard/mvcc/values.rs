//! The values that an entry looks at, wherever they lie, and when they are read.
//!
//! What an entry compares decides what it does: it is read before the entry is applied. What it answers with decides nothing,
//! and is known only once the entry is applied: `apply_whole` leaves the values out of the pairs in its
//! outcomes, and they are put in afterwards. So no more is read than is asked for, whatever else the entry
//! removes, and none of it under the lock of the state: a version never changes, and the view of the file
//! that belongs to the index keeps it readable.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::folded::Fetched;
use super::key::Key;
use super::read::{Located, ReadError};
use crate::shard::command::{Expectation, Operand, Operation};
use crate::shard::entry::Entry;
use crate::shard::inputs::Inputs;
use crate::shard::machine::{KeyValue, Outcome, OutcomeKind, State};
use crate::shard::put::NUMBER_BYTES_MAX;
use crate::shard::results::Results;
use crate::shard::staged::{CHUNK_BYTES_MAX, StagedKeys};
use crate::shard::store::{Inner, ShardStore};
use crate::shard::transaction::Acted;

/// The values that one batch compares, by key and revision. Of a long one only the beginning is here, if that decides: an entry
/// can name more of them than memory holds.
pub(in crate::shard) type StoredValues = BTreeMap<(Bytes, u64), Bytes>;

impl ShardStore {
    /// Reads what an entry compares into `inputs`, and adds the folded keys that it names to `fetched`.
    pub(in crate::shard) fn read_compared(
        &self,
        entry: &Entry,
        inputs: &mut Inputs,
        fetched: &mut Fetched,
    ) -> Result<(), ReadError> {
        let located: Vec<(Located, usize)> = self.shared.read_index_with(fetched, |inner| {
            if inner.state.keys.base().is_some() {
                inner.state.touch_keys(entry, inputs);
            }
            let compared = versions_compared(&inner.state, entry, inputs).into_iter();
            Ok(compared
                .map(|((key, revision), bytes)| (inner.locate(&key, revision), bytes))
                .collect())
        })?;
        let read = |(located, bytes): (Located, usize)| {
            let name = (located.key.clone(), located.revision);
            let value = located.read(&self.shared)?.value;
            let beginning = value.get(..bytes).map(Bytes::copy_from_slice);
            Ok((name, beginning.unwrap_or(value)))
        };
        inputs.stored = located.into_iter().map(read).collect::<Result<_, ReadError>>()?;
        Ok(())
    }

    /// Puts the values into the pairs that an entry answers with.
    pub(in crate::shard) fn read_answers(
        &self,
        outcomes: &mut [Outcome],
        located: Vec<Located>,
    ) -> Result<(), ReadError> {
        let (mut located, mut results) = (located.into_iter(), Results::FULL);
        for outcome in outcomes {
            if results.are_wanted() {
                self.read_answer(outcome, &mut located)?;
            }
            results.charge(outcome);
        }
        Ok(())
    }

    /// The same for one outcome.
    pub(in crate::shard) fn read_answer(
        &self,
        outcome: &mut Outcome,
        located: impl Iterator<Item = Located>,
    ) -> Result<(), ReadError> {
        for (pair, located) in outcome.pairs_mut().into_iter().zip(located) {
            pair.value = located.read(&self.shared)?.value;
        }
        Ok(())
    }
}

impl Inner {
    /// Where the values lie that an entry answers with: to be asked before anything can move them.
    pub(in crate::shard) fn locate_answers(&self, outcomes: &mut [Outcome]) -> Vec<Located> {
        let pairs = outcomes.iter_mut().flat_map(Outcome::pairs_mut);
        pairs
            .map(|pair| self.locate(&pair.key, pair.mod_revision))
            .collect()
    }
}

impl Outcome {
    /// The pairs that it answers with.
    pub(in crate::shard) fn pairs_mut(&mut self) -> Vec<&mut KeyValue> {
        match &mut self.kind {
            OutcomeKind::Applied { previous: pair, .. } | OutcomeKind::CasFailed { current: pair, .. } => {
                pair.iter_mut().collect()
            }
            OutcomeKind::Transacted { acted, .. } => {
                let acted = acted.iter_mut().flatten();
                acted.flat_map(Acted::pairs_mut).collect()
            }
            OutcomeKind::SessionOpened
            | OutcomeKind::Split
            | OutcomeKind::Added(_)
            | OutcomeKind::MergeStep
            | OutcomeKind::Step(_)
            | OutcomeKind::Refused(_) => Vec::new(),
        }
    }
}

impl Acted {
    fn pairs_mut(&mut self) -> &mut [KeyValue] {
        match self {
            Acted::Changed { previous: pair, .. } | Acted::Read(pair) => pair.as_mut_slice(),
            Acted::Scanned { pairs, .. } => pairs,
            Acted::RangeDeleted { .. } | Acted::Added(_) => &mut [],
        }
    }
}

/// The versions that a batch unpacks, adds to or compares by their values, as far as they exist before it, and how many bytes decide: one more than
/// they are compared with.
fn versions_compared(state: &State, entry: &Entry, inputs: &Inputs) -> BTreeMap<(Key, u64), usize> {
    let mutations = entry.mutations().iter().flatten();
    let staged = mutations
        .clone()
        .filter_map(|it| it.entity.as_ref()?.staged.as_ref())
        .filter(|_| inputs.staged.is_none());
    let chunks = Vec::from_iter(staged.flat_map(StagedKeys::keys));
    let operations = mutations.filter_map(|mutation| mutation.operation.as_ref());
    let mut compared = BTreeMap::new();
    let adds = operations
        .clone()
        .flat_map(Operation::puts)
        .filter(|put| put.add.is_some());
    let operands = operations
        .flat_map(comparisons)
        .map(|(key, operand)| (key, operand.len()));
    let operands = operands.chain(chunks.iter().map(|key| (key, CHUNK_BYTES_MAX)));
    for (key, length) in operands.chain(adds.map(|put| (&put.key, NUMBER_BYTES_MAX))) {
        if let Some(head) = state.keys.live(key) {
            let version = (Key::from(&key[..]), head.mod_revision);
            let bytes = compared.entry(version).or_insert(0);
            *bytes = (length + 1).max(*bytes);
        }
    }
    compared
}

/// The keys whose values an operation compares, each with the operand.
fn comparisons(operation: &Operation) -> Vec<(&Bytes, &Bytes)> {
    match operation {
        Operation::CompareAndSet(swap) => match &swap.expect {
            Some(Expectation::Value(value)) => vec![(&swap.key, value)],
            _ => Vec::new(),
        },
        Operation::Transaction(transaction) => {
            let compares = transaction.compares.iter();
            let by_value = compares.filter_map(|compare| match &compare.operand {
                Some(Operand::Value(value)) => Some((&compare.key, value)),
                _ => None,
            });
            by_value.collect()
        }
        Operation::Put(_)
        | Operation::Delete(_)
        | Operation::OpenSession(_)
        | Operation::Compact(_)
        | Operation::SkipRevisions(_)
        | Operation::Step(_)
        | Operation::GrantLease(_)
        | Operation::KeepLease(_)
        | Operation::RevokeLease(_) => Vec::new(),
    }
}
