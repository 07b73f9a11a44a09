//! What each operation costs a replica. Both branches of a transaction count, since either may be taken.

use bytes::Bytes;
use godwit_etcdpb::command::Write;
use godwit_etcdpb::compare::CompareTarget;
use godwit_etcdpb::request_op::Request;
use godwit_etcdpb::{Command, RequestOp};

use super::walks::Walk;
use super::workload::{COMMAND_BYTES_MAX, Pending};
use crate::shard::bounds;
use crate::shard::command::{Act, Action, Mutation, Operand, Operation, Put, Scan};
use crate::shard::intents::{Step, StepKind};
use crate::shard::keyspace::{Interval, leases_of, versions_needed};
use crate::shard::machine::State;
use crate::shard::mvcc::index::Head;
use crate::shard::mvcc::key::Key;
use crate::shard::results::ITEM_BYTES;
use crate::slice::guard::FLOOR_KEYS;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Cost {
    /// Decoded operations, results, and the stored values that are read.
    pub(super) bytes: u64,
    /// Deleted and imported rows. The data or the request bounds them, so they refuse no command.
    pub(super) row_bytes: u64,
    /// The part of `bytes` that a keyspace's comparisons read.
    pub(super) compared_bytes: u64,
    /// Keys and locks that are examined.
    pub(super) visits: u64,
    /// The part of `visits` that are keys of native ranges.
    pub(super) passed: usize,
    /// Ranges that the entry has locked so far.
    range_locks: u64,
    /// Leases that it has granted so far.
    grants: u64,
}

pub(super) struct Estimate<'a> {
    pub(super) state: &'a State,
    pub(super) pending: &'a mut Pending,
    pub(super) written: &'a mut Vec<Bytes>,
    pub(super) cost: Cost,
    /// Counting stops above this, which bounds the estimate's own work.
    pub(super) visits_max: u64,
    /// How many more keys the scans of this mutation may be followed for.
    pub(super) scan_keys_left: usize,
    /// The ranges of a keyspace, whose stored keys `cost` lacks.
    pub(super) walks: Vec<Walk>,
}

/// What is done with the live keys of a range.
#[derive(Clone, Copy)]
pub(super) enum Use {
    /// Up to this many are read with their values, and the walk ends there.
    Read(usize),
    /// Up to this many are selected without values, and the rest are counted.
    Select(usize),
    /// The same at a past revision, where deleted keys may still be live.
    SelectPast(usize),
    Delete,
}

/// The keys of native ranges that fill an entry: a slice, unless tests have made that tiny.
pub(super) fn passed_keys_max() -> usize {
    crate::slice::keys_max().max(FLOOR_KEYS / 2)
}

impl Estimate<'_> {
    pub(super) fn mutation(&mut self, mutation: &Mutation) {
        self.items(1 + mutation.unwritable.len());
        let Some(operation) = &mutation.operation else {
            return;
        };
        self.cost.visits += (operation.leases().len() * mutation.unwritable.len()) as u64;
        match operation {
            Operation::Put(put) => self.put(put),
            Operation::Delete(delete) => self.change(delete.return_previous.then_some(&delete.key)),
            Operation::CompareAndSet(swap) => {
                self.change(Some(&swap.key));
                self.write(&swap.key, &swap.new_value);
            }
            Operation::Transaction(transaction) => {
                self.items(transaction.compares.len());
                for compare in &transaction.compares {
                    if let Some(Operand::Value(_)) = compare.operand {
                        self.read(&compare.key);
                    }
                }
                self.actions(&transaction.then);
                self.actions(&transaction.otherwise);
            }
            Operation::Step(step) => self.step(step),
            Operation::RevokeLease(revoke) => self.end_lease(revoke.lease),
            Operation::GrantLease(_) => self.grant(),
            Operation::KeepLease(_)
            | Operation::OpenSession(_)
            | Operation::Compact(_)
            | Operation::SkipRevisions(_) => {}
        }
    }

    pub(super) fn command(&mut self, command: &Command) {
        self.items(1 + command.unwritable.len());
        let Some(write) = &command.write else { return };
        self.cost.visits += (leases_of(write).len() * command.unwritable.len()) as u64;
        match write {
            Write::Op(op) => self.request(op),
            Write::Revoke(revoke) => self.end_lease(revoke.id.cast_unsigned()),
            Write::Replay(replay) => {
                self.cost.row_bytes += (replay.changes.len() + replay.ended_leases.len()) as u64 * ITEM_BYTES
            }
            Write::Load(load) => {
                self.cost.row_bytes += (load.pairs.len() + load.leases.len()) as u64 * ITEM_BYTES
            }
            Write::Compact(_) | Write::Grant(_) | Write::Renew(_) => {}
        }
    }

    pub(super) fn end_lease(&mut self, lease: u64) {
        let keys = self.state.leases.key_count(lease);
        self.cost.row_bytes += keys * ITEM_BYTES;
        self.check_locks(keys);
    }

    /// A grant in a full shard goes through all leases.
    fn grant(&mut self) {
        self.cost.grants += 1;
        let leases = self.state.leases.count() + self.cost.grants;
        if leases > self.state.limits.leases_max {
            self.cost.visits += leases;
        }
    }

    fn step(&mut self, step: &Step) {
        if let Some(part) = step.part() {
            self.items(part.reads.len());
            for read in &part.reads {
                self.pass(&read.start, bounds::end(&read.end), Use::Select(0));
            }
            self.actions(&part.writes);
        }
        match &step.kind {
            Some(StepKind::Commit(commit)) => self.items(commit.others.len()),
            Some(StepKind::Prepare(part)) => {
                self.cost.range_locks +=
                    part.reads.iter().filter(|read| !read.keys().is_single()).count() as u64;
            }
            Some(StepKind::Resolve(true)) => {
                if let Some(part) = self.state.intents.parts().get(&step.id) {
                    self.actions(&part.writes);
                }
            }
            _ => {}
        }
    }

    fn actions(&mut self, actions: &[Action]) {
        self.items(actions.len());
        let before = self.cost;
        for act in actions.iter().flat_map(|action| &action.act) {
            match act {
                Act::Put(put) => self.put(put),
                Act::Delete(delete) => self.change(delete.return_previous.then_some(&delete.key)),
                Act::Get(get) => self.read(&get.key),
                Act::Scan(scan) => self.scan(scan),
                Act::DeleteRange(range) => {
                    self.check_locks(1);
                    self.pass(&range.start, bounds::end(&range.end), Use::Delete);
                }
            }
        }
        // A list is refused, or its scans are cut, at the limit of its results.
        let limits = &self.state.limits;
        let overhead = actions.len() as u64 * (ITEM_BYTES + limits.key_bytes_max)
            + (self.cost.visits - before.visits) * ITEM_BYTES;
        self.cost.bytes = self.cost.bytes.min(
            limits
                .transaction_bytes_max
                .saturating_add(before.bytes + overhead),
        );
    }

    /// The values of a response are read after the entry, outside the lock.
    pub(super) fn request(&mut self, op: &RequestOp) {
        self.items(1);
        match &op.request {
            Some(Request::RequestRange(range)) => {
                let select = if range.revision > 0 {
                    Use::SelectPast
                } else {
                    Use::Select
                };
                self.interval(&range.key, &range.range_end, select(versions_needed(range)));
            }
            Some(Request::RequestPut(put)) if put.ignore_value => self.read(&put.key),
            Some(Request::RequestPut(put)) => self.write(&put.key, &put.value),
            Some(Request::RequestDeleteRange(delete)) => {
                self.interval(&delete.key, &delete.range_end, Use::Delete)
            }
            Some(Request::RequestTxn(txn)) => {
                self.items(txn.compare.len());
                let before = self.cost.bytes;
                for compare in &txn.compare {
                    let usage = match compare.target() {
                        CompareTarget::Value => Use::Read(usize::MAX),
                        _ => Use::Select(0),
                    };
                    self.interval(&compare.key, &compare.range_end, usage);
                }
                self.cost.compared_bytes += self.cost.bytes - before;
                txn.success
                    .iter()
                    .chain(&txn.failure)
                    .for_each(|op| self.request(op));
            }
            None => {}
        }
    }

    fn interval(&mut self, key: &[u8], range_end: &[u8], usage: Use) {
        match (range_end, usage) {
            ([], Use::Read(_)) => self.read(key),
            ([], _) => {}
            _ => {
                let end = Interval::new(key, range_end).end().map(Bytes::copy_from_slice);
                self.walk_pending(key, end.as_deref(), usage, usize::MAX);
                let start = Bytes::copy_from_slice(key);
                self.walks.push(Walk { start, end, usage });
            }
        }
    }

    fn put(&mut self, put: &Put) {
        self.change(put.reads().then_some(&put.key));
        self.write(&put.key, &put.value);
    }

    /// A change of one key, which may return its previous value.
    fn change(&mut self, returned: Option<&Bytes>) {
        self.check_locks(1);
        if let Some(key) = returned {
            self.read(key);
        }
    }

    /// Each written key is compared with every locked range.
    fn check_locks(&mut self, keys: u64) {
        self.cost.visits += keys * (self.state.intents.range_locks() as u64 + self.cost.range_locks);
    }

    fn write(&mut self, key: &Bytes, value: &[u8]) {
        self.pending.insert(key.clone(), value.len() as u64);
        self.written.push(key.clone());
    }

    fn read(&mut self, key: &[u8]) {
        let keys = &self.state.keys;
        let in_memory = keys.head(key).map(|head| head.value_len);
        let stored = in_memory.or(keys.base().map(|base| base.value_len_max));
        self.cost.bytes += ITEM_BYTES + u64::from(stored.unwrap_or(0)).max(self.pending.value_bytes(key));
    }

    fn items(&mut self, count: usize) {
        self.cost.bytes += count as u64 * ITEM_BYTES;
    }

    /// A range without results only fills the entry, which a slice of keys does.
    fn pass(&mut self, start: &[u8], end: Option<&[u8]>, usage: Use) {
        self.walk(
            start,
            end,
            usage,
            passed_keys_max().saturating_sub(self.cost.passed),
        );
    }

    /// A scan's results need room. So each mutation has a slice of its own for them, beyond which the worst is assumed.
    fn scan(&mut self, scan: &Scan) {
        let (limit, end) = (self.state.scan_limit(scan), bounds::end(&scan.end));
        self.scan_keys_left -= self.walk(&scan.start, end, Use::Read(limit), self.scan_keys_left);
        if self.scan_keys_left == 0 {
            let (limits, pairs) = (&self.state.limits, (limit as u64).min(self.visits_max) + 1);
            self.cost.visits += pairs;
            self.cost.bytes += pairs * ITEM_BYTES + limits.key_bytes_max;
            self.cost.bytes += limits.transaction_bytes_max.min(COMMAND_BYTES_MAX);
        }
    }

    /// Follows a native range for at most `keys_max` stored and pending keys, and returns their number.
    fn walk(&mut self, start: &[u8], end: Option<&[u8]>, usage: Use, keys_max: usize) -> usize {
        let before = self.cost.visits;
        // Otherwise the jobs that were taken from a queue would make each scan of its head count as the largest.
        if matches!(usage, Use::Read(_)) {
            let stored = self.state.keys.scanned_heads(start, end).take(keys_max);
            self.cost.walk(stored.map(sizes_of), usage, self.visits_max);
        } else {
            let stored = self.state.keys.heads(start, end).take(keys_max);
            self.cost.walk(stored.map(sizes_of), usage, self.visits_max);
        }
        let left = keys_max - (self.cost.visits - before) as usize;
        self.walk_pending(start, end, usage, left);
        let passed = (self.cost.visits - before) as usize;
        self.cost.passed += passed;
        // Folded keys are not looked up, so the worst is assumed. Validation does not visit them.
        if let (Some(base), Use::Read(_) | Use::Delete) = (self.state.keys.base(), usage) {
            let largest = (start.len(), Some(base.value_len_max.into()));
            let count = self
                .state
                .limits
                .transaction_pairs_max
                .min(self.state.keys.live_keys());
            self.cost.walk(
                std::iter::repeat_n(largest, count as usize),
                usage,
                self.visits_max,
            );
        }
        passed
    }

    fn walk_pending(&mut self, start: &[u8], end: Option<&[u8]>, usage: Use, keys_max: usize) {
        let pending = self
            .pending
            .range(start, end)
            .take(keys_max)
            .map(|(key, bytes)| (key.len(), Some(bytes)));
        self.cost.walk(pending, usage, self.visits_max);
    }
}

impl Cost {
    /// Takes the size of each key and of its value. A deleted key has none, but must be passed too. Returns
    /// how many keys were used.
    pub(super) fn walk(
        &mut self,
        sizes: impl Iterator<Item = (usize, Option<u64>)>,
        usage: Use,
        visits_max: u64,
    ) -> usize {
        let mut taken = 0;
        for (key_bytes, value_bytes) in sizes {
            self.visits += 1;
            let item_bytes = ITEM_BYTES + key_bytes as u64;
            match (usage, value_bytes) {
                _ if self.visits > visits_max => break,
                (Use::Read(limit), Some(_)) if taken == limit => {
                    // The key at which the scan would go on.
                    self.bytes += item_bytes;
                    break;
                }
                (Use::Read(_), Some(value_bytes)) => self.bytes += item_bytes + value_bytes,
                (Use::Select(limit), Some(_)) | (Use::SelectPast(limit), _) if taken < limit => {
                    self.bytes += item_bytes
                }
                (Use::Delete, Some(_)) => self.row_bytes += item_bytes,
                _ => continue,
            }
            taken += 1;
        }
        taken
    }
}

/// A stored key as [`Cost::walk`] takes it.
fn sizes_of((key, head): (&Key, &Head)) -> (usize, Option<u64>) {
    (key.len(), head.is_live().then_some(u64::from(head.value_len)))
}
