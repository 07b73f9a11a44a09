//! A keyspace's entry in [slices](crate::shard::sliced).
//!
//! A request takes effect in one short step. Before it, each comparison is narrowed to a few keys that decide it, and the
//! keys of each deletion are listed. After it, the response is selected from the versions that each operation saw.

use std::cell::LazyCell;

use bytes::Bytes;
use godwit_etcdpb::command::Write;
use godwit_etcdpb::compare::CompareTarget;
use godwit_etcdpb::range_request::{SortOrder, SortTarget};
use godwit_etcdpb::request_op::Request;
use godwit_etcdpb::{Command, Compare, KeyValue, RangeRequest, RequestOp, TxnRequest};

use super::apply::{Import, Writer};
use super::load::Loading;
use super::plan::{Plan, plan};
use super::replay::Replaying;
use super::select::{Budget, Selected, versions_needed};
use super::walk::Cursor;
use super::{Effect, Error, Interval, Selection};
use crate::shard::command::KeyRun;
use crate::shard::mvcc::listed::{KeyList, Target};
use crate::shard::mvcc::read::Located;
use crate::shard::sliced::{Stepper, short_keys_max, stride};
use crate::shard::store::Inner;
use crate::shard::{Answers, ApplyError, Body, Entry, Position, ScanOrder, ShardStore};
use crate::slice::{BYTES_MAX, keys_max};

/// A compared or imported value counts as one more key for each so many bytes.
const COMPARED_BYTES_PER_KEY: usize = 1 << 10;

/// What is still to be selected for a range, or for the previous values of a deletion.
struct Wanted {
    /// At the revision that a range asks for, or else at the one before the request.
    cursor: Cursor,
    versions_max: usize,
    /// In the latter case it also sees the changes of this revision that have a lower ordinal.
    own_changes: Option<(u64, u32)>,
    versions: Vec<Located>,
    count: usize,
}

impl ShardStore {
    /// Takes no lock for commands that name all of their keys.
    pub(in crate::shard) fn are_long(&self, commands: &[Command]) -> bool {
        let (named, walked) = self.visits(commands);
        named > keys_max() || walked > short_keys_max()
    }

    /// The commands' operations, and the keys of their ranges and leases as far as that decides [`Self::are_long`].
    fn visits(&self, commands: &[Command]) -> (usize, usize) {
        let inner = LazyCell::new(|| self.shared.read());
        let (mut named, mut walked) = (0, 0);
        for command in commands {
            match &command.write {
                Some(Write::Revoke(it)) => {
                    walked += inner.state.leases.key_count(it.id.cast_unsigned()) as usize
                }
                Some(Write::Op(op)) => visit_ranges(op, &mut |key, range_end, reads_values| {
                    named += 1;
                    if !range_end.is_empty() {
                        let keys = Interval::new(key, range_end);
                        let room = (short_keys_max() + 1).saturating_sub(walked);
                        for (_, head) in inner.state.keys.heads(keys.start, keys.end()).take(room) {
                            walked += 1 + usize::from(reads_values) * head.value_len as usize
                                / COMPARED_BYTES_PER_KEY;
                        }
                    }
                }),
                Some(Write::Load(it)) => walked += imported(it.leases.len(), it.pairs.iter()),
                Some(Write::Replay(it)) => {
                    let pairs = it.changes.iter().flat_map(|change| &change.pair);
                    walked += imported(it.ended_leases.len(), pairs);
                }
                _ => {}
            }
        }
        (named, walked)
    }

    pub(in crate::shard) async fn apply_commands_in_slices(
        self,
        stepper: Stepper,
        at: Position,
        mut entry: Entry,
        is_awaited: bool,
    ) -> Result<Answers, ApplyError> {
        let budget = if is_awaited { Budget::FULL } else { Budget::NONE };
        self.adopt_rules(&entry);
        let mut outcomes = Vec::new();
        if let Body::Keyspace(batch) = &mut entry.body {
            for command in std::mem::take(&mut batch.commands) {
                let effect = self.apply_command_in_slices(&stepper, command, budget).await;
                outcomes.push(self.outcome_of(effect)?);
            }
        }
        self.finish_commands(at, &entry, |_| short_keys_max() as u64);
        Ok(Answers::Keyspace(outcomes))
    }

    async fn apply_command_in_slices(
        &self,
        stepper: &Stepper,
        command: Command,
        budget: Budget,
    ) -> Result<Effect, Error> {
        let (named, walked) = self.visits(std::slice::from_ref(&command));
        stepper.count(named + walked, 0).await;
        if walked <= short_keys_max() {
            drop(self.cache_compared(std::slice::from_ref(&command)));
            return self.apply_write(self.permitted(&command)?, budget);
        }
        self.permitted(&command)?;
        match command.write.ok_or(Error::Malformed)? {
            Write::Op(op) => self
                .execute_in_slices(stepper, op, budget)
                .await
                .map(Effect::Executed),
            Write::Revoke(revoke) => {
                let id = revoke.id;
                self.end_lease_in_slices(stepper, id.cast_unsigned(), move |state, inputs| {
                    state.revoke(id, inputs)
                })
                .await?
            }
            Write::Load(load) => self.import_in_slices(stepper, Loading::new(&load)).await,
            Write::Replay(replay) => self.import_in_slices(stepper, Replaying::new(&replay)).await,
            other => self.apply_write(&other, budget),
        }
    }

    async fn import_in_slices(
        &self,
        stepper: &Stepper,
        mut command: impl Import + Send,
    ) -> Result<Effect, Error> {
        while let Some((items, bytes)) = self.import_stride(&mut command)? {
            stepper.count(items, bytes).await;
        }
        Ok(Effect::Done)
    }

    /// Returns its items and their bytes; `None` if it was the last.
    fn import_stride(&self, command: &mut impl Import) -> Result<Option<(usize, usize)>, Error> {
        let (mut inner, mut items, mut bytes) = (self.shared.write(), 0, 0);
        while items < stride() && bytes < BYTES_MAX / 16 {
            let Some(copied) = command.advance(&mut inner.state)? else {
                return Ok(None);
            };
            (items, bytes) = (items + 1, bytes + copied);
        }
        Ok(Some((items, bytes)))
    }

    async fn execute_in_slices(
        &self,
        stepper: &Stepper,
        mut op: RequestOp,
        budget: Budget,
    ) -> Result<Selection, Error> {
        self.check_op(&op)?;
        for compare in range_comparisons(&mut op) {
            self.narrow(stepper, compare).await?;
        }
        let planned = self.plan_now(&op)?;
        let (mut ranges, mut lists) = (Vec::new(), Vec::new());
        deleted_ranges(&planned, &mut ranges);
        for at in 0..ranges.len() {
            // Deletions may overlap, and a key belongs to the first. No put lies in any of them.
            let target = Target::Range(ranges[at].clone());
            lists.push(self.list(stepper, target, &ranges[..at], u64::MAX).await?);
        }
        let (mut selection, mut wanted) = self.write_listed(planned, lists, budget);
        self.record_deletions(stepper).await?;
        let parts: Vec<&mut Wanted> = wanted.iter_mut().flatten().collect();
        for part in parts {
            while !part.cursor.is_done() && selection.budget.spend(0).is_ok() {
                self.select_stride(part, &mut selection.budget);
                stepper.count(stride(), 0).await;
            }
        }
        fill(&mut selection.root, &mut wanted.into_iter());
        Ok(selection)
    }

    fn plan_now<'a>(&self, op: &'a RequestOp) -> Result<Plan<'a>, Error> {
        plan(&self.shared, &self.shared.read(), op)
    }

    /// Replaces a comparison by one of a few keys with the same result: the first part of its range in which it fails,
    /// or else the last that has a key.
    async fn narrow(&self, stepper: &Stepper, compare: &mut Compare) -> Result<(), Error> {
        let mut rest = Some(compare.clone());
        let mut has_key = false;
        while let Some(mut part) = rest.take() {
            let (keys, bytes) = self.cut(&mut part, &mut rest);
            if keys > 0 && !self.holds_now(&part)? {
                rest = None;
            }
            if keys > 0 || !has_key {
                *compare = part;
            }
            has_key |= keys > 0;
            stepper.count(stride(), bytes).await;
        }
        Ok(())
    }

    /// Moves all but the first keys of `part` to `rest`. Returns how many of them exist, and the bytes to compare.
    fn cut(&self, part: &mut Compare, rest: &mut Option<Compare>) -> (usize, usize) {
        let (inner, whole) = (self.shared.read(), part.clone());
        let interval = Interval::new(&whole.key, &whole.range_end);
        let (mut keys, mut bytes) = (0, 0);
        for (passed, (key, head)) in inner.state.keys.heads(interval.start, interval.end()).enumerate() {
            if passed == stride() || bytes >= stride() * COMPARED_BYTES_PER_KEY {
                part.range_end = Bytes::copy_from_slice(key);
                *rest = Some(Compare {
                    key: part.range_end.clone(),
                    ..whole.clone()
                });
                break;
            }
            keys += usize::from(head.is_live());
            bytes += usize::from(whole.target() == CompareTarget::Value) * head.value_len as usize;
        }
        (keys, bytes)
    }

    fn holds_now(&self, compare: &Compare) -> Result<bool, Error> {
        let op = RequestOp {
            request: Some(Request::RequestTxn(TxnRequest {
                compare: vec![compare.clone()],
                ..TxnRequest::default()
            })),
        };
        // Values are read from the file before the lock is taken.
        self.cache_compared(&[Command {
            write: Some(Write::Op(op.clone())),
            ..Command::default()
        }])?;
        let holds = matches!(self.plan_now(&op)?, Plan::Txn { succeeded: true, .. });
        Ok(holds)
    }

    /// Makes all changes of a request. Its ranges and deletions have no versions yet, and each says which it wants.
    fn write_listed(
        &self,
        planned: Plan<'_>,
        lists: Vec<KeyList>,
        budget: Budget,
    ) -> (Selection, Vec<Option<Wanted>>) {
        let (mut inner, mut wanted) = (self.shared.write(), Vec::new());
        let mut writer = Writer::new(&mut inner, budget);
        let root = run(&mut writer, planned, &mut lists.into_iter(), &mut wanted);
        let budget = writer.budget;
        (Selection { root, budget }, wanted)
    }

    fn select_stride(&self, wanted: &mut Wanted, budget: &mut Budget) {
        let (inner, mut passed) = (self.shared.read(), 0);
        wanted.cursor.advance_while(&inner, |key, before, _| {
            if passed == stride() {
                return false;
            }
            passed += 1;
            if let Some(revision) = seen_version(&inner, key, before, wanted.own_changes) {
                wanted.count += 1;
                if wanted.versions.len() < wanted.versions_max {
                    wanted.versions.extend(budget.locate(&inner, key, revision));
                }
            }
            true
        });
    }
}

impl Wanted {
    /// For the operation that `writer` has come to.
    fn new(request: &RangeRequest, writer: &Writer<'_>) -> Self {
        let order = match (request.sort_target(), request.sort_order()) {
            (SortTarget::Key, SortOrder::Descend) => ScanOrder::Descending,
            _ => ScanOrder::Ascending,
        };
        let past = (request.revision > 0).then_some(request.revision.cast_unsigned());
        Self {
            cursor: Cursor::new(
                &request.key,
                &request.range_end,
                order,
                past.unwrap_or(writer.revision - 1),
            ),
            versions_max: versions_needed(request),
            own_changes: past.is_none().then_some((writer.revision, writer.ordinal)),
            versions: Vec::new(),
            count: 0,
        }
    }
}

/// The request's rows are in the memtable, since nothing is captured during an entry.
fn seen_version(
    inner: &Inner,
    key: &[u8],
    before: Option<u64>,
    own_changes: Option<(u64, u32)>,
) -> Option<u64> {
    let Some((revision, ordinal)) = own_changes else {
        return before;
    };
    match inner.state.fresh.get(revision, key) {
        Some(row) if row.ordinal < ordinal => inner.state.keys.live_at(key, revision),
        _ => before,
    }
}

/// What a load or a replay counts as, up to where it is long.
fn imported<'a>(leases: usize, pairs: impl Iterator<Item = &'a KeyValue>) -> usize {
    let keys = pairs.map(|pair| 1 + (pair.key.len() + pair.value.len()) / COMPARED_BYTES_PER_KEY);
    leases.min(keys_max()) + keys.take(short_keys_max() + 1).sum::<usize>()
}

/// Calls `visit` with the key and range end of each comparison and operation, and with whether it compares values.
fn visit_ranges(op: &RequestOp, visit: &mut impl FnMut(&[u8], &[u8], bool)) {
    match &op.request {
        Some(Request::RequestPut(it)) => visit(&it.key[..], &[], false),
        Some(Request::RequestRange(it)) => visit(&it.key[..], &it.range_end[..], false),
        Some(Request::RequestDeleteRange(it)) => visit(&it.key[..], &it.range_end[..], false),
        Some(Request::RequestTxn(txn)) => {
            for it in &txn.compare {
                visit(
                    &it.key[..],
                    &it.range_end[..],
                    it.target() == CompareTarget::Value,
                );
            }
            for op in txn.success.iter().chain(&txn.failure) {
                visit_ranges(op, visit);
            }
        }
        None => {}
    }
}

fn range_comparisons(op: &mut RequestOp) -> Vec<&mut Compare> {
    let (mut ops, mut found) = (vec![op], Vec::new());
    while let Some(op) = ops.pop() {
        if let Some(Request::RequestTxn(txn)) = &mut op.request {
            found.extend(txn.compare.iter_mut().filter(|it| !it.range_end.is_empty()));
            ops.extend(txn.success.iter_mut().chain(&mut txn.failure));
        }
    }
    found
}

fn key_run(key: &Bytes, range_end: &[u8]) -> KeyRun {
    KeyRun {
        start: key.clone(),
        end: Bytes::copy_from_slice(Interval::new(key, range_end).end().unwrap_or_default()),
    }
}

fn deleted_ranges(planned: &Plan<'_>, ranges: &mut Vec<KeyRun>) {
    match planned {
        Plan::Delete(request) => ranges.push(key_run(&request.key, &request.range_end)),
        Plan::Txn { steps, .. } => steps.iter().for_each(|step| deleted_ranges(step, ranges)),
        Plan::Range(_) | Plan::Put { .. } => {}
    }
}

fn run(
    writer: &mut Writer<'_>,
    planned: Plan<'_>,
    lists: &mut std::vec::IntoIter<KeyList>,
    wanted: &mut Vec<Option<Wanted>>,
) -> Selected {
    match planned {
        Plan::Range(request) => {
            wanted.push(Some(Wanted::new(request, writer)));
            Selected::Range {
                request: Box::new(request.clone()),
                versions: Vec::new(),
                count: 0,
                revision: writer.inner.state.revision,
            }
        }
        Plan::Delete(request) => {
            let previous = RangeRequest {
                key: request.key.clone(),
                range_end: request.range_end.clone(),
                ..RangeRequest::default()
            };
            wanted.push(request.prev_kv.then(|| Wanted::new(&previous, writer)));
            let list = lists.next().expect("each deletion of the plan was listed");
            let (count, ordinal) = (list.count() as usize, writer.next_ordinal());
            let state = &mut writer.inner.state;
            state.delete_listed(list, std::iter::repeat(writer.revision), ordinal);
            Selected::Delete {
                previous: Vec::new(),
                count,
                revision: state.revision,
            }
        }
        Plan::Txn { succeeded, steps } => Selected::Txn {
            succeeded,
            steps: Vec::from_iter(steps.into_iter().map(|step| run(writer, step, lists, wanted))),
        },
        put @ Plan::Put { .. } => writer.run(put),
    }
}

/// Puts in what was selected, in the order of [`run`].
fn fill(selected: &mut Selected, wanted: &mut std::vec::IntoIter<Option<Wanted>>) {
    match selected {
        Selected::Range { versions, count, .. } => {
            if let Some(found) = wanted.next().flatten() {
                (*versions, *count) = (found.versions, found.count);
            }
        }
        Selected::Delete { previous, .. } => {
            if let Some(found) = wanted.next().flatten() {
                *previous = found.versions;
            }
        }
        Selected::Txn { steps, .. } => steps.iter_mut().for_each(|step| fill(step, wanted)),
        Selected::Put { .. } => {}
    }
}
