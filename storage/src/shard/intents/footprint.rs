//! The keys that an operation reads and writes.

use bytes::Bytes;

use super::step::Part;
use crate::shard::bounds;
use crate::shard::command::{Act, KeyRun, Operation};
use crate::shard::machine::State;

/// The keys that an operation may read and write. It lacks those of appends, which do not conflict with each other.
#[derive(Debug, Clone, Default)]
pub struct Footprint {
    /// These conflict with write locks.
    pub reads: Vec<KeyRun>,
    /// These conflict with all locks.
    pub writes: Vec<KeyRun>,
}

impl Footprint {
    /// Both reads and writes.
    pub fn spans(&self) -> impl Iterator<Item = &KeyRun> {
        self.reads.iter().chain(&self.writes)
    }

    fn add(&mut self, act: &Act) {
        match act {
            Act::Get(_) | Act::Scan(_) => self.reads.push(act.keys()),
            _ if act.is_append() => {}
            Act::Put(_) | Act::Delete(_) | Act::DeleteRange(_) => self.writes.push(act.keys()),
        }
    }
}

impl KeyRun {
    /// The keys of `[start, end)`.
    pub fn new(start: &Bytes, end: &Bytes) -> KeyRun {
        KeyRun {
            start: start.clone(),
            end: end.clone(),
        }
    }

    /// One key.
    pub fn single(key: &[u8]) -> KeyRun {
        let end = Bytes::from([key, &[0]].concat());
        KeyRun {
            start: end.slice(..key.len()),
            end,
        }
    }

    /// Whether some key lies in both.
    pub fn overlaps(&self, other: &KeyRun) -> bool {
        let first = (&self.start).max(&other.start);
        self.contains(first) && other.contains(first)
    }

    /// Whether the key lies in it.
    pub fn contains(&self, key: &[u8]) -> bool {
        bounds::contains(&self.start, self.limit(), key)
    }

    /// The keys that lie in both, if any do.
    pub fn intersection(&self, other: &KeyRun) -> Option<KeyRun> {
        let end = if bounds::ends_within(self.limit(), other.limit()) {
            &self.end
        } else {
            &other.end
        };
        self.overlaps(other)
            .then(|| KeyRun::new((&self.start).max(&other.start), end))
    }

    pub(in crate::shard) fn limit(&self) -> Option<&[u8]> {
        bounds::end(&self.end)
    }

    pub(in crate::shard) fn is_single(&self) -> bool {
        self.end.strip_suffix(&[0]) == Some(&self.start[..])
    }
}

impl Act {
    pub(in crate::shard) fn is_append(&self) -> bool {
        matches!(self, Act::Put(put) if put.append.is_some())
    }

    pub(in crate::shard) fn keys(&self) -> KeyRun {
        match self {
            Act::Put(put) => put.appended_keys().unwrap_or_else(|| KeyRun::single(&put.key)),
            Act::Delete(delete) => KeyRun::single(&delete.key),
            Act::Get(get) => KeyRun::single(&get.key),
            Act::Scan(scan) => KeyRun::new(&scan.start, &scan.end),
            Act::DeleteRange(range) => KeyRun::new(&range.start, &range.end),
        }
    }
}

impl Part {
    /// The keys that it reads and writes.
    pub fn footprint(&self) -> Footprint {
        Footprint {
            reads: self.reads.iter().map(|read| read.keys()).collect(),
            writes: self
                .acts()
                .filter(|act| !act.is_append())
                .map(Act::keys)
                .collect(),
        }
    }

    /// The keys that each of its appends can get.
    pub(super) fn appended_keys(&self) -> impl Iterator<Item = KeyRun> {
        self.acts().filter(|act| act.is_append()).map(Act::keys)
    }
}

impl State {
    pub(super) fn footprint(&self, operation: &Operation) -> Footprint {
        let mut footprint = Footprint::default();
        match operation {
            Operation::Put(put) => footprint.writes.push(KeyRun::single(&put.key)),
            Operation::Delete(delete) => footprint.writes.push(KeyRun::single(&delete.key)),
            Operation::CompareAndSet(swap) => footprint.writes.push(KeyRun::single(&swap.key)),
            Operation::RevokeLease(revoke) => footprint.writes.extend(self.attached(revoke.lease)),
            Operation::Transaction(transaction) => {
                let compared = transaction
                    .compares
                    .iter()
                    .map(|compare| KeyRun::single(&compare.key));
                footprint.reads.extend(compared);
                let actions = transaction.then.iter().chain(&transaction.otherwise);
                actions
                    .filter_map(|action| action.act.as_ref())
                    .for_each(|act| footprint.add(act));
            }
            Operation::Step(step) => return step.part().map_or(footprint, Part::footprint),
            Operation::OpenSession(_)
            | Operation::Compact(_)
            | Operation::SkipRevisions(_)
            | Operation::GrantLease(_)
            | Operation::KeepLease(_) => {}
        }
        footprint
    }

    /// The footprint, with the keys that the operation's appends can get among the writes.
    pub(super) fn footprint_with_appends(&self, operation: &Operation) -> Footprint {
        let mut footprint = self.footprint(operation);
        let appended = operation.puts().filter_map(|put| self.keys_ahead(put));
        footprint.writes.extend(appended);
        footprint
    }

    /// The keys that are attached to a lease.
    pub(super) fn attached(&self, lease: u64) -> impl Iterator<Item = KeyRun> {
        self.leases.keys_of(lease).map(|key| KeyRun::single(key))
    }
}
