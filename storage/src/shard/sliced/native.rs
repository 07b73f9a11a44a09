//! A batch of mutations, or of ended leases, in slices.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{DeferredScans, Stepper, short_keys_max, stride};
use crate::shard::command::{Act, Action, EndedLease, Mutation, Operation};
use crate::shard::entry::{Body, Entry};
use crate::shard::inputs::Inputs;
use crate::shard::intents::{Part, ReadSpan, StepKind, StepOutcome};
use crate::shard::machine::{State, begin_entry, done, finish_entry};
use crate::shard::mvcc::folded::Fetched;
use crate::shard::mvcc::listed::Target;
use crate::shard::mvcc::read::Located;
use crate::shard::prefetch::acts_of;
use crate::shard::results::Results;
use crate::shard::store::Inner;
use crate::shard::{Answers, ApplyError, Outcome, OutcomeKind, Position, ReadError, ShardStore, bounds};
use crate::slice::keys_max;

/// The least that a staged key takes when it is encoded.
const STAGED_KEY_BYTES_MIN: u64 = 8;

/// What a mutation may delete, and the number of keys above which it would be refused.
type Deletable = (Target, u64);

impl ShardStore {
    /// Whether an entry's mutations or ended leases are too long for one step.
    pub(in crate::shard) fn has_long_writes(
        &self,
        entry: &Entry,
        fetched: &mut Fetched,
    ) -> Result<bool, ReadError> {
        let named: usize = entry.operations().map(|it| acts_of(it).count().max(1)).sum();
        let is_staged = |it: &Mutation| it.entity.as_ref().is_some_and(|entity| entity.staged.is_some());
        let has_ranges = entry
            .operations()
            .any(|it| may_delete_many(it) || resolves(it) || scans(it))
            || ranges_read(entry).next().is_some()
            || entry.mutations().iter().flatten().any(is_staged);
        if named <= keys_max() && entry.ended_leases().is_empty() && !has_ranges {
            return Ok(false);
        }
        self.shared.read_index_with(fetched, |inner| {
            Ok(!inner.state.is_frozen && (named > keys_max() || inner.state.visits_many(entry)))
        })
    }

    pub(in crate::shard) async fn apply_in_slices(
        self,
        stepper: Stepper,
        at: Position,
        mut entry: Entry,
        mut results: Results,
    ) -> Result<Answers, ApplyError> {
        begin_entry(&mut self.shared.write().state, at, &entry);
        // What stays in the entry is left for its last step.
        let (mutations, ended_leases) = match &mut entry.body {
            Body::Mutations(batch) => (std::mem::take(&mut batch.mutations), Vec::new()),
            Body::EndedLeases(ended) => (Vec::new(), std::mem::take(ended)),
            _ => (Vec::new(), Vec::new()),
        };
        let mut outcomes = Vec::new();
        for mutation in mutations {
            let mut outcome = self.mutate_in_slices(&stepper, mutation, results).await?;
            results.charge(&mut outcome);
            outcomes.push(outcome);
        }
        let mut has_ended: Option<bool> = None;
        for lease in ended_leases {
            has_ended = has_ended.max(Some(self.expire_in_slices(&stepper, lease).await?));
        }
        let mut fetched = Fetched::default();
        self.read_compared(&entry, &mut Inputs::default(), &mut fetched)?;
        self.change_with(&mut fetched, |inner| {
            outcomes.extend(has_ended.map(|any| inner.state.executed(done(any))));
            finish_entry(&mut inner.state, at, &entry, &mut outcomes);
            inner.folding.is_splitting = false;
            inner.sweep_behind_entry(&self.shared.sweep, short_keys_max() as u64);
        })?;
        Ok(Answers::Native(outcomes))
    }

    async fn mutate_in_slices(
        &self,
        stepper: &Stepper,
        mutation: Option<Mutation>,
        results: Results,
    ) -> Result<Outcome, ReadError> {
        let (alone, mut inputs) = (Entry::alone(mutation), Inputs::default());
        for (target, keys_max) in self.deletable(&alone)? {
            let list = self.list(stepper, target, &[], keys_max).await?;
            if list.count() <= keys_max {
                inputs.lists.push(list);
            }
        }
        for read in self.ranges_to_validate(&alone) {
            let is_unchanged = self.validate_in_slices(stepper, &read).await;
            inputs.validated.push((read, is_unchanged));
            if !is_unchanged {
                break;
            }
        }
        self.let_arrive(stepper, &alone, &mut inputs).await?;
        // Each of them ends in slices of its own, if the resolution is executed.
        let ending = match alone.operations().any(resolves) {
            true => std::mem::take(&mut self.shared.write().state.intents.ending),
            false => BTreeMap::new(),
        };
        let (mut outcome, located, deferred) = self.mutate(&alone, inputs, results)?;
        let named = alone.operations().flat_map(acts_of).count();
        stepper.count(named, 0).await;
        self.record_deletions(stepper).await?;
        self.read_answer(&mut outcome, located.into_iter())?;
        if let Some(deferred) = deferred {
            self.select_scans(stepper, deferred, &mut outcome).await?;
        }
        self.end_after_resolution(stepper, ending, &mut outcome).await?;
        Ok(outcome)
    }

    /// Does the rest of a [`StepKind::Resolve`], for the leases that waited for locks.
    async fn end_after_resolution(
        &self,
        stepper: &Stepper,
        ending: BTreeMap<u64, u64>,
        outcome: &mut Outcome,
    ) -> Result<(), ReadError> {
        if !matches!(
            outcome.kind,
            OutcomeKind::Step(StepOutcome::Written | StepOutcome::Done)
        ) {
            self.shared.write().state.intents.ending.extend(ending);
            return Ok(());
        }
        for (id, renewals) in ending {
            self.expire_in_slices(stepper, EndedLease { id, renewals })
                .await?;
            if self.revision() != outcome.revision {
                (outcome.kind, outcome.revision) = (OutcomeKind::Step(StepOutcome::Done), self.revision());
            }
        }
        Ok(())
    }

    /// None if the step fails before it visits a key. Spans that overlap could name the same keys a thousand times.
    fn ranges_to_validate(&self, alone: &Entry) -> Vec<ReadSpan> {
        let has_obstacle = parts(alone).any(|part| self.shared.read().state.obstacle(&part.reads).is_some());
        Vec::from_iter(ranges_read(alone).filter(|_| !has_obstacle).cloned())
    }

    async fn validate_in_slices(&self, stepper: &Stepper, read: &ReadSpan) -> bool {
        let mut from = read.start.clone();
        loop {
            let (flow, keys) = self.validate_stride(read, &from);
            stepper.count(keys, 0).await;
            match flow {
                ControlFlow::Break(is_unchanged) => return is_unchanged,
                ControlFlow::Continue(next) => from = next,
            }
        }
    }

    fn validate_stride(&self, read: &ReadSpan, from: &[u8]) -> (ControlFlow<bool, Bytes>, usize) {
        let mut keys = 0;
        let flow = self.shared.read().state.is_unchanged(read, from, |_| {
            keys += 1;
            keys > stride()
        });
        (flow, keys)
    }

    fn deletable(&self, entry: &Entry) -> Result<Vec<Deletable>, ReadError> {
        self.shared.read_index(|inner| Ok(inner.state.deletable(entry)))
    }

    /// Applies the only mutation of an entry. Inputs that it leaves unused are freed without the shard's
    /// lock.
    fn mutate(
        &self,
        alone: &Entry,
        mut inputs: Inputs,
        mut results: Results,
    ) -> Result<(Outcome, Vec<Located>, Option<DeferredScans>), ReadError> {
        inputs.scans = alone.operations().any(scans).then(DeferredScans::default);
        let mut fetched = Fetched::default();
        self.read_compared(alone, &mut inputs, &mut fetched)?;
        let (outcome, located, published) = self.change_with(&mut fetched, |inner| {
            let published = inner.state.keys.lists.published.take();
            let mut outcome = inner
                .state
                .answer(alone.mutations()[0].as_ref(), &mut inputs, &mut results);
            let located = inner.locate_answers(std::slice::from_mut(&mut outcome));
            inner.state.keys.lists.arrived = 0;
            (outcome, located, published)
        })?;
        assert!(
            published.is_none_or(|revision| outcome.revision == revision + 1),
            "shard {} recorded staged keys above revision {published:?}, but their commit ended at {}",
            self.shard_id(),
            outcome.revision
        );
        Ok((outcome, located, inputs.scans))
    }

    async fn expire_in_slices(&self, stepper: &Stepper, lease: EndedLease) -> Result<bool, ReadError> {
        let expire = move |state: &mut State, inputs: &mut Inputs| {
            state.expire_lease(lease.id, lease.renewals, inputs)
        };
        let is_locked = self.shared.read().state.is_lease_locked(lease.id);
        if is_locked {
            stepper.count(stride(), 0).await;
            return Ok(expire(&mut self.shared.write().state, &mut Inputs::default()));
        }
        self.end_lease_in_slices(stepper, lease.id, expire).await
    }

    /// Calls `end`, which may end the lease and must change no other key.
    pub(in crate::shard) async fn end_lease_in_slices<T>(
        &self,
        stepper: &Stepper,
        lease: u64,
        end: impl FnOnce(&mut State, &mut Inputs) -> T,
    ) -> Result<T, ReadError> {
        let list = self.list(stepper, Target::Lease(lease), &[], u64::MAX).await?;
        let mut inputs = Inputs {
            lists: vec![list],
            ..Inputs::default()
        };
        let result = self.change_with(&mut Fetched::default(), |inner| {
            end(&mut inner.state, &mut inputs)
        })?;
        self.record_deletions(stepper).await?;
        Ok(result)
    }

    /// Changes the state, with folded keys at hand. Fails if one that was missing could not be read.
    pub(super) fn change_with<T>(
        &self,
        fetched: &mut Fetched,
        change: impl FnOnce(&mut Inner) -> T,
    ) -> Result<T, ReadError> {
        let mut inner = self.shared.write();
        let result = fetched.lend_to_entry(|| change(&mut inner));
        inner.check_base(&self.shared).map(|()| result)
    }
}

fn parts(entry: &Entry) -> impl Iterator<Item = &Part> {
    entry.operations().filter_map(|operation| match operation {
        Operation::Step(step) => step.part(),
        _ => None,
    })
}

/// What the entry's steps validate, except single keys.
fn ranges_read(entry: &Entry) -> impl Iterator<Item = &ReadSpan> {
    parts(entry)
        .flat_map(|part| &part.reads)
        .filter(|read| !read.keys().is_single())
}

fn may_delete_many(operation: &Operation) -> bool {
    match operation {
        Operation::RevokeLease(_) => true,
        Operation::Step(step) if matches!(step.kind, Some(StepKind::Resolve(true))) => true,
        _ => acts_of(operation).any(|act| matches!(act, Act::DeleteRange(_))),
    }
}

fn resolves(operation: &Operation) -> bool {
    matches!(operation, Operation::Step(step) if matches!(step.kind, Some(StepKind::Resolve(_))))
}

fn scans(operation: &Operation) -> bool {
    acts_of(operation).any(|act| matches!(act, Act::Scan(_)))
}

impl State {
    /// The expired leases that wait for locks, if the operation may release those.
    pub(in crate::shard) fn leases_ended_by(&self, operation: &Operation) -> impl Iterator<Item = u64> {
        let count = if resolves(operation) { usize::MAX } else { 0 };
        self.intents.ending.keys().copied().take(count)
    }

    fn visits_many(&self, entry: &Entry) -> bool {
        let read = ranges_read(entry).map(ReadSpan::keys);
        let mut room = short_keys_max() as u64;
        let bytes_max = room * STAGED_KEY_BYTES_MIN;
        let staged = entry
            .mutations()
            .iter()
            .flatten()
            .map(|it| self.staged_bytes(it, bytes_max));
        let ending = entry.operations().flat_map(|it| self.leases_ended_by(it));
        let ending = ending.map(|lease| self.leases.key_count(lease));
        for keys in staged
            .map(|bytes| bytes.div_ceil(STAGED_KEY_BYTES_MIN))
            .chain(ending)
        {
            if keys > room {
                return true;
            }
            room -= keys;
        }
        for act in entry.operations().flat_map(acts_of) {
            let Act::Scan(scan) = act else { continue };
            let live = self.keys.live_range(&scan.start, bounds::end(&scan.end));
            let keys = live.take(self.scan_limit(scan).min(room as usize + 1)).count() as u64;
            if keys > room {
                return true;
            }
            room -= keys;
        }
        for span in read {
            let keys = self
                .keys
                .heads(&span.start, span.limit())
                .take(room as usize + 1)
                .count() as u64;
            if keys > room {
                return true;
            }
            room -= keys;
        }
        for (target, keys_max) in self.deletable(entry) {
            let keys = match &target {
                Target::Lease(lease) => self.leases.key_count(*lease),
                Target::Range(range) => {
                    let live = self.keys.live_range(&range.start, range.limit());
                    live.take(keys_max.min(room) as usize + 1).count() as u64
                }
            };
            if keys > room {
                return true;
            }
            room -= keys;
        }
        false
    }

    /// No other action of its list changes a key of a range, so a list that is made before the mutation stays right.
    fn deletable(&self, entry: &Entry) -> Vec<Deletable> {
        let ended = entry.ended_leases().iter();
        let mut found = Vec::from_iter(ended.map(|lease| (Target::Lease(lease.id), u64::MAX)));
        for operation in entry.operations().filter(|it| may_delete_many(it)) {
            if let Operation::RevokeLease(revoke) = operation {
                found.push((Target::Lease(revoke.lease), u64::MAX));
            }
            for act in self
                .lists_of(operation)
                .into_iter()
                .flatten()
                .flat_map(|it| &it.act)
            {
                if let Act::DeleteRange(range) = act {
                    // It was judged by the limit of its time.
                    let is_prepared = matches!(operation, Operation::Step(step) if step.part().is_none());
                    let keys_max = match is_prepared || self.is_in_entity(range) {
                        true => u64::MAX,
                        false => self.limits.transaction_pairs_max,
                    };
                    found.push((range.target(), keys_max));
                }
            }
        }
        found
    }

    /// The lists of actions that an operation may run. One whose ranges overlap is refused, and could name the same keys
    /// many times.
    fn lists_of<'a>(&'a self, operation: &'a Operation) -> Vec<&'a [Action]> {
        let mut lists: Vec<&[Action]> = match operation {
            Operation::Transaction(it) => vec![&it.then[..], &it.otherwise[..]],
            Operation::Step(step) => {
                let part = step.part().or_else(|| self.intents.parts().get(&step.id));
                Vec::from_iter(part.map(|part| &part.writes[..]))
            }
            _ => Vec::new(),
        };
        lists.retain(|list| crate::shard::transaction::has_disjoint_ranges(list));
        lists
    }
}
