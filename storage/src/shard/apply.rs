//! Applies an [`Entry`] to a store, whole or in [slices](super::sliced), for native shards and keyspaces.
//!
//! A host first tries [`ShardStore::apply_entry`] [`from_memory`](super::from_memory), where most entries
//! end. One that is refused goes to a thread that may block, for [`ShardStore::way`] and
//! [`ShardStore::prefetch`].

use bytes::Bytes;

use super::cached;
use super::entry::{Body, Entry};
use super::inputs::Inputs;
use super::keyspace::Applied;
use super::machine::{Outcome, OutcomeKind, Position, apply_whole};
use super::mvcc::folded::Fetched;
use super::mvcc::read::{Located, ReadError};
use super::reshard::division::Division;
use super::reshard::merge::MergeStep;
use super::results::Results;
use super::sliced::{SlicedEntry, Stepper};
use super::store::{Activity, ApplyError, ShardStore};

/// What an entry answers, in the order of its requests.
pub enum Answers {
    /// Of every entry but [`Body::Keyspace`].
    Native(Vec<Outcome>),
    /// Of a keyspace's commands.
    Keyspace(Vec<Applied>),
}

impl Answers {
    /// The native outcomes; none of a keyspace's commands.
    pub fn into_outcomes(self) -> Vec<Outcome> {
        match self {
            Self::Native(outcomes) => outcomes,
            Self::Keyspace(_) => Vec::new(),
        }
    }
}

/// How an entry is to be applied.
pub enum Way {
    /// By [`ShardStore::apply_entry`].
    Whole(Entry),
    /// It is too long for one step.
    Sliced(SlicedEntry),
}

impl ShardStore {
    /// Decodes and applies a payload that is not a keyspace's, and returns its outcomes with their pairs.
    pub fn apply(&self, at: Position, payload: Option<&Bytes>) -> Result<Vec<Outcome>, ApplyError> {
        let entry = payload.map(Entry::decode_native).transpose()?;
        self.apply_entry(at, entry.as_ref(), true)
            .map(Answers::into_outcomes)
    }

    /// Applies the entry at `at`. `None` is a blank entry or a membership, and only advances the position.
    ///
    /// Unless it `is_awaited`, the answers have no pairs and nothing is read for them. So a damaged value
    /// stops no follower.
    pub fn apply_entry(
        &self,
        at: Position,
        entry: Option<&Entry>,
        is_awaited: bool,
    ) -> Result<Answers, ApplyError> {
        let turn = self.shared.turn();
        self.check_order(at)?;
        let Some(entry) = entry else {
            self.shared.write().state.applied = Some(at);
            return Ok(Answers::Native(Vec::new()));
        };
        // Seeded bug B106: a split divides a folded index.
        if self.must_unfold_for(entry) && !crate::seeded_bug::is_on("B106") {
            cached::will_block()?;
            self.unfold()?;
        }
        let mut fetched = match entry.body {
            // Keyspaces never fold.
            Body::Keyspace(_) => Fetched::default(),
            _ => std::mem::take(&mut *self.shared.fetched()),
        };
        if self.is_long(entry, &mut fetched)? {
            drop(turn);
            cached::will_block()?;
            return self.slice(at, entry.clone(), is_awaited).finish();
        }
        Ok(match &entry.body {
            Body::Keyspace(batch) => {
                Answers::Keyspace(self.apply_commands(at, entry, &batch.commands, is_awaited)?)
            }
            _ => Answers::Native(self.apply_native(at, entry, fetched, Results::of(is_awaited))?),
        })
    }

    /// Chooses how the next entry is applied. It may read the disk, and leaves errors for
    /// [`ShardStore::apply_entry`] to meet.
    pub fn way(&self, at: Position, entry: Entry, is_awaited: bool) -> Way {
        match self.is_long(&entry, &mut Fetched::default()) {
            Ok(true) => Way::Sliced(self.slice(at, entry, is_awaited)),
            Ok(false) | Err(_) => Way::Whole(entry),
        }
    }

    /// Whether the entry is too long for one step. Takes no lock for a short one that names all of its keys.
    fn is_long(&self, entry: &Entry, fetched: &mut Fetched) -> Result<bool, ReadError> {
        match &entry.body {
            Body::Mutations(_) | Body::EndedLeases(_) => self.has_long_writes(entry, fetched),
            Body::Keyspace(batch) => Ok(self.are_long(&batch.commands)),
            Body::Split(split) => self.shared.read_index_with(fetched, |inner| {
                Ok(!inner.state.is_frozen && inner.is_long_split(split))
            }),
            Body::Merge(step) => self.shared.read_index_with(fetched, |inner| {
                Ok(!inner.state.is_frozen && inner.is_long_merge(step))
            }),
            Body::NewGroup(_) | Body::Scrub(_) | Body::Upkeep(_) | Body::Erase(_) | Body::Limits(_) => {
                Ok(false)
            }
        }
    }

    /// For an entry that [is long](Self::is_long).
    fn slice(&self, at: Position, entry: Entry, is_awaited: bool) -> SlicedEntry {
        let (store, stepper) = (self.clone(), Stepper::default());
        let own = stepper.clone();
        match &entry.body {
            Body::Keyspace(_) => {
                let work = store.apply_commands_in_slices(own, at, entry, is_awaited);
                SlicedEntry::new(self, at, stepper, work)
            }
            Body::Split(split) => {
                let split = split.clone();
                SlicedEntry::new(self, at, stepper, store.split_in_slices(own, at, entry, split))
            }
            Body::Merge(_) => SlicedEntry::new(self, at, stepper, store.merge_in_slices(own, at, entry)),
            _ => {
                let work = store.apply_in_slices(own, at, entry, Results::of(is_awaited));
                SlicedEntry::new(self, at, stepper, work)
            }
        }
    }

    pub(super) fn check_order(&self, at: Position) -> Result<(), ApplyError> {
        let inner = self.shared.read();
        match inner.state.applied {
            _ if inner.is_amid_entry => Err(ApplyError::Unfinished),
            Some(applied) if at.index <= applied.index || at.term < applied.term => {
                Err(ApplyError::OutOfOrder { at, applied })
            }
            _ => Ok(()),
        }
    }

    fn apply_native(
        &self,
        at: Position,
        entry: &Entry,
        mut fetched: Fetched,
        results: Results,
    ) -> Result<Vec<Outcome>, ApplyError> {
        let mut inputs = Inputs::default();
        self.read_compared(entry, &mut inputs, &mut fetched)?;
        if results.are_wanted() && !cached::may_block() {
            self.cache_results(entry, &mut fetched)?;
        }
        let (mut outcomes, answers) =
            fetched.lend_to_entry(|| self.change(at, entry, &mut inputs, results))?;
        if let Err(error) = cached::blocking(|| self.read_answers(&mut outcomes, answers)) {
            // The caller takes the entry for not applied: its mark would not fit a checkpoint that holds it.
            self.shared.write().activity = Activity::Stopped;
            return Err(error.into());
        }
        Ok(outcomes)
    }

    /// Changes the state in memory. The outcomes' pairs lack their values, and come with where those lie.
    fn change(
        &self,
        at: Position,
        entry: &Entry,
        inputs: &mut Inputs,
        results: Results,
    ) -> Result<(Vec<Outcome>, Vec<Located>), ApplyError> {
        let mut inner = self.shared.write();
        if matches!(&entry.body, Body::Merge(step) if !inner.is_prepared_for(step)) {
            return Err(ApplyError::Unprepared);
        }
        let fresh_before = inner.state.fresh.count();
        let mut outcomes = apply_whole(&mut inner.state, at, entry, inputs, results);
        inner.check_base(&self.shared)?;
        inner.folding.is_splitting = false;
        let answers = inner.locate_answers(&mut outcomes);
        let written = inner.state.fresh.count().saturating_sub(fresh_before);
        inner.sweep_behind_entry(&self.shared.sweep, written);
        let has = |kind: OutcomeKind| outcomes.iter().any(|outcome| outcome.kind == kind);
        match &entry.body {
            Body::Split(split) if has(OutcomeKind::Split) => {
                inner.split(split, &mut Division::of(split), self.shared.owner.replica_id);
            }
            Body::Merge(MergeStep::Absorb(_)) if has(OutcomeKind::MergeStep) => {
                inner.absorb();
            }
            Body::Scrub(id) => *self.shared.scrub() = Some(inner.scrub_point(*id, at)),
            _ => {}
        }
        Ok((outcomes, answers))
    }
}
