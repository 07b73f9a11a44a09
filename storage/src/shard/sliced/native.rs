//! A batch of mutations, or of ended leases, in slices.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{DeferredScans, SlicedEntry, Stepper, short_keys_max, stride};
use crate::shard::command::{Act, Action, Batch, EndedLease, Mutation, Operation, decode_batch};
use crate::shard::intents::{Part, ReadSpan, StepKind, StepOutcome};
use crate::shard::machine::{State, begin_batch, done, finish_batch};
use crate::shard::mvcc::folded::Fetched;
use crate::shard::mvcc::listed::Target;
use crate::shard::mvcc::read::Located;
use crate::shard::prefetch::acts_of;
use crate::shard::results::Results;
use crate::shard::store::Inner;
use crate::shard::{ApplyError, Outcome, OutcomeKind, Position, ReadError, ShardStore, bounds};
use crate::slice::keys_max;

/// The least that a staged key takes when it is encoded.
const STAGED_KEY_BYTES_MIN: u64 = 8;

/// What a mutation may delete, and the number of keys above which it would be refused.
type Deletable = (Target, u64);

impl ShardStore {
    /// The entry in slices, if it is too long for one step. It may read the disk. Errors are left for
    /// [`ShardStore::apply`] to meet. Unless the entry `is_awaited`, its outcomes have no pairs.
    pub fn sliced(
        &self,
        at: Position,
        payload: &Bytes,
        is_awaited: bool,
    ) -> Option<SlicedEntry<Vec<Outcome>>> {
        let batch = decode_batch(payload.clone()).ok()?;
        let results = if is_awaited { Results::FULL } else { Results::NONE };
        let is_long = self.is_long(&batch, &mut Fetched::default()).ok()?;
        is_long.then(|| self.slice_batch(at, batch, results))
    }

    /// Takes no lock for a short batch that names all of its keys.
    pub(in crate::shard) fn is_long(&self, batch: &Batch, fetched: &mut Fetched) -> Result<bool, ReadError> {
        let named: usize = batch.operations().map(|it| acts_of(it).count().max(1)).sum();
        let is_staged = |it: &Mutation| it.entity.as_ref().is_some_and(|entity| entity.staged.is_some());
        let has_ranges = batch
            .operations()
            .any(|it| may_delete_many(it) || resolves(it) || scans(it))
            || ranges_read(batch).next().is_some()
            || batch.mutations.iter().flatten().any(is_staged);
        let reshards = batch.split.is_some() || batch.merge.is_some();
        if named <= keys_max() && batch.ended_leases.is_empty() && !has_ranges && !reshards {
            return Ok(false);
        }
        self.shared.read_index_with(fetched, |inner| {
            Ok(match (&batch.split, &batch.merge) {
                _ if inner.state.is_frozen => false,
                (Some(split), _) => inner.is_long_split(split),
                (None, Some(step)) => inner.is_long_merge(step),
                (None, None) => named > keys_max() || inner.state.visits_many(batch),
            })
        })
    }

    pub(in crate::shard) fn slice_batch(
        &self,
        at: Position,
        batch: Batch,
        results: Results,
    ) -> SlicedEntry<Vec<Outcome>> {
        let stepper = Stepper::default();
        if let Some(split) = batch.split.clone() {
            let work = self.clone().split_in_slices(stepper.clone(), at, batch, split);
            return SlicedEntry::new(self, at, stepper, work);
        }
        if batch.merge.is_some() {
            let work = self.clone().merge_in_slices(stepper.clone(), at, batch);
            return SlicedEntry::new(self, at, stepper, work);
        }
        let work = self.clone().apply_in_slices(stepper.clone(), at, batch, results);
        SlicedEntry::new(self, at, stepper, work)
    }

    async fn apply_in_slices(
        self,
        stepper: Stepper,
        at: Position,
        mut batch: Batch,
        mut results: Results,
    ) -> Result<Vec<Outcome>, ApplyError> {
        begin_batch(&mut self.shared.write().state, at, &batch);
        let mut outcomes = Vec::new();
        for mutation in std::mem::take(&mut batch.mutations) {
            let mut outcome = self.mutate_in_slices(&stepper, mutation, results).await?;
            results.charge(&mut outcome);
            outcomes.push(outcome);
        }
        let mut has_ended: Option<bool> = None;
        for lease in std::mem::take(&mut batch.ended_leases) {
            has_ended = has_ended.max(Some(self.expire_in_slices(&stepper, lease).await?));
        }
        let mut fetched = Fetched::default();
        self.read_compared(&batch, &mut fetched)?;
        self.change_with(&mut fetched, |inner| {
            outcomes.extend(has_ended.map(|any| inner.state.executed(done(any))));
            finish_batch(&mut inner.state, at, &batch, &mut outcomes);
            inner.folding.is_splitting = false;
            inner.sweep_behind_entry(&self.shared.sweep, short_keys_max() as u64);
        })?;
        Ok(outcomes)
    }

    async fn mutate_in_slices(
        &self,
        stepper: &Stepper,
        mutation: Option<Mutation>,
        results: Results,
    ) -> Result<Outcome, ReadError> {
        let alone = Batch {
            mutations: vec![mutation],
            ..Batch::empty(0)
        };
        let mut lists = Vec::new();
        for (target, keys_max) in self.deletable(&alone)? {
            let list = self.list(stepper, target, &[], keys_max).await?;
            if list.count() <= keys_max {
                lists.push(list);
            }
        }
        let mut validated = Vec::new();
        for read in self.ranges_to_validate(&alone) {
            let is_unchanged = self.validate_in_slices(stepper, &read).await;
            validated.push((read, is_unchanged));
            if !is_unchanged {
                break;
            }
        }
        self.shared.write().state.keys.lists.validated = validated;
        self.shared.write().state.keys.lists.prepared = lists;
        self.let_arrive(stepper, &alone).await?;
        // Each of them ends in slices of its own, if the resolution is executed.
        let ending = match alone.operations().any(resolves) {
            true => std::mem::take(&mut self.shared.write().state.intents.ending),
            false => BTreeMap::new(),
        };
        let (mut outcome, located, deferred) = self.mutate(&alone, results)?;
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
    fn ranges_to_validate(&self, alone: &Batch) -> Vec<ReadSpan> {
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

    fn deletable(&self, batch: &Batch) -> Result<Vec<Deletable>, ReadError> {
        self.shared.read_index(|inner| Ok(inner.state.deletable(batch)))
    }

    /// Applies the only mutation of a batch, with the lists that were prepared for it.
    fn mutate(
        &self,
        alone: &Batch,
        mut results: Results,
    ) -> Result<(Outcome, Vec<Located>, Option<DeferredScans>), ReadError> {
        if alone.operations().any(scans) {
            self.shared.write().state.keys.lists.scans = Some(DeferredScans::default());
        }
        let mut fetched = Fetched::default();
        let stored = self.read_compared(alone, &mut fetched)?;
        let (answered, published, _unused) = self.change_with(&mut fetched, |inner| {
            let published = inner.state.keys.lists.published.take();
            let mut outcome = inner
                .state
                .answer(alone.mutations[0].as_ref(), &stored, &mut results);
            let located = inner.locate_answers(std::slice::from_mut(&mut outcome));
            let lists = &mut inner.state.keys.lists;
            lists.validated.clear();
            lists.arrived = 0;
            let unused = (std::mem::take(&mut lists.prepared), lists.decoded.take());
            ((outcome, located, lists.scans.take()), published, unused)
        })?;
        assert!(
            published.is_none_or(|revision| answered.0.revision == revision + 1),
            "shard {} recorded staged keys above revision {published:?}, but their commit ended at {}",
            self.shard_id(),
            answered.0.revision
        );
        Ok(answered)
    }

    async fn expire_in_slices(&self, stepper: &Stepper, lease: EndedLease) -> Result<bool, ReadError> {
        let expire = move |state: &mut State| state.expire_lease(lease.id, lease.renewals);
        let is_locked = self.shared.read().state.is_lease_locked(lease.id);
        if is_locked {
            stepper.count(stride(), 0).await;
            return Ok(expire(&mut self.shared.write().state));
        }
        self.end_lease_in_slices(stepper, lease.id, expire).await
    }

    /// Calls `end`, which may end the lease and must change no other key.
    pub(in crate::shard) async fn end_lease_in_slices<T>(
        &self,
        stepper: &Stepper,
        lease: u64,
        end: impl FnOnce(&mut State) -> T,
    ) -> Result<T, ReadError> {
        let list = self.list(stepper, Target::Lease(lease), &[], u64::MAX).await?;
        let (result, _unused) = self.change_with(&mut Fetched::default(), |inner| {
            inner.state.keys.lists.prepared = vec![list];
            (
                end(&mut inner.state),
                std::mem::take(&mut inner.state.keys.lists.prepared),
            )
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

fn parts(batch: &Batch) -> impl Iterator<Item = &Part> {
    batch.operations().filter_map(|operation| match operation {
        Operation::Step(step) => step.part(),
        _ => None,
    })
}

/// What the batch's steps validate, except single keys.
fn ranges_read(batch: &Batch) -> impl Iterator<Item = &ReadSpan> {
    parts(batch)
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

    fn visits_many(&self, batch: &Batch) -> bool {
        let read = ranges_read(batch).map(ReadSpan::keys);
        let mut room = short_keys_max() as u64;
        let bytes_max = room * STAGED_KEY_BYTES_MIN;
        let staged = batch
            .mutations
            .iter()
            .flatten()
            .map(|it| self.staged_bytes(it, bytes_max));
        let ending = batch.operations().flat_map(|it| self.leases_ended_by(it));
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
        for act in batch.operations().flat_map(acts_of) {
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
        for (target, keys_max) in self.deletable(batch) {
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
    fn deletable(&self, batch: &Batch) -> Vec<Deletable> {
        let ended = batch.ended_leases.iter();
        let mut found = Vec::from_iter(ended.map(|lease| (Target::Lease(lease.id), u64::MAX)));
        for operation in batch.operations().filter(|it| may_delete_many(it)) {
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
