//! Read validation, and what a host needs to know of locks.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::RwLockReadGuard;

use bytes::Bytes;

use super::footprint::Footprint;
use super::step::{ReadSpan, TxnId};
use crate::seeded_bug;
use crate::shard::admission::SHARDS_MAX;
use crate::shard::command::{KeyRun, Operation};
use crate::shard::machine::State;
use crate::shard::store::{Inner, ShardStore};
use crate::shard::{ReadError, cached};
use crate::slice::Slice;

/// Whether earlier reads still hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Validity {
    /// No key has changed, and none is locked for writing.
    Current,
    /// A key has changed, or this shard cannot rule that out.
    Changed,
    /// A key is locked for writing.
    Locked,
    /// The spans are empty, out of order or overlapping.
    Malformed,
}

/// What a shard holds of an unfinished transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// A prepared part.
    Prepared,
    /// The commit record.
    Committed,
}

/// A prepared part or a commit record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Intent {
    /// The transaction.
    pub id: TxnId,
    /// Which of the two.
    pub stage: Stage,
    /// The locks of a part; of a record, ranges that cover the other parts.
    pub spans: Vec<KeyRun>,
}

impl Validity {
    fn of(is_unchanged: bool) -> Self {
        if is_unchanged {
            Self::Current
        } else {
            Self::Changed
        }
    }
}

impl State {
    /// `known` has the spans that were checked already, with their results.
    pub(super) fn validity(&self, reads: &[ReadSpan], known: &[(ReadSpan, bool)]) -> Validity {
        let is_unchanged = |read: &ReadSpan| {
            let validated = known.iter().find(|(own, _)| own == read);
            validated.map_or_else(
                || self.is_unchanged(read, &read.start, |_| false) == Break(true),
                |it| it.1,
            )
        };
        self.obstacle(reads)
            .unwrap_or_else(|| Validity::of(reads.iter().all(is_unchanged)))
    }

    /// What decides the validity before any key is visited.
    pub(in crate::shard) fn obstacle(&self, reads: &[ReadSpan]) -> Option<Validity> {
        // Disjoint spans bound the work to one pass over the index.
        let is_sorted = reads.is_sorted_by(|a, b| !a.end.is_empty() && a.end <= b.start);
        if !is_sorted || reads.iter().any(|read| !read.keys().contains(&read.start)) {
            return Some(Validity::Malformed);
        }
        // Seeded bug B61: a cut ignores prepared writes.
        let locks = self.intents.locks().filter(|_| !seeded_bug::is_on("B61"));
        if locks.is_some_and(|locks| reads.iter().any(|read| locks.block_read(&read.keys()))) {
            return Some(Validity::Locked);
        }
        reads
            .iter()
            .any(|read| read.revision > self.revision)
            .then_some(Validity::Changed)
    }

    /// Checks a span's keys from `from` on. It stops at the key for which `pauses` is true, and returns that.
    pub(in crate::shard) fn is_unchanged(
        &self,
        read: &ReadSpan,
        from: &[u8],
        mut pauses: impl FnMut(&[u8]) -> bool,
    ) -> ControlFlow<bool, Bytes> {
        let span = read.keys();
        let (start, end) = (&span.start[..], span.limit());
        // Below the floor, replicas differ in the deletions that they still know of.
        let known = self.retention.floor_over(start, end)..=self.revision;
        if !self.range.covers(start, end) || !known.contains(&read.revision) {
            return Break(false);
        }
        if read.revision == self.revision {
            return Break(true);
        }
        if self.keys.has_unrecorded(from, end, read.revision) {
            return Break(false);
        }
        // Seeded bug B52: validation misses deletions.
        let counts = |key: &[u8]| !seeded_bug::is_on("B52") || self.keys.live(key).is_some();
        for (key, changed) in self.keys.range_at(from, end, self.revision) {
            if pauses(&key[..]) {
                return Continue(Bytes::copy_from_slice(key));
            }
            if changed > read.revision && counts(key) {
                return Break(false);
            }
        }
        Break(true)
    }

    /// Whether a read of the present has to wait. The span is built only if there are locks.
    pub(in crate::shard) fn blocks_read(&self, span: impl FnOnce() -> KeyRun) -> bool {
        // Seeded bug B50: a read passes a write lock.
        self.intents
            .locks()
            .is_some_and(|locks| locks.block_read(&span()) && !seeded_bug::is_on("B50"))
    }
}

impl ShardStore {
    /// Whether earlier reads still held at the revision that is returned. A later change may count too.
    ///
    /// # Errors
    /// Only within [`from_memory`](crate::shard::from_memory), if the spans have many keys.
    pub fn validate(&self, reads: &[ReadSpan]) -> Result<(Validity, u64), ReadError> {
        let inner = self.shared.read();
        let (obstacle, revision) = (inner.state.obstacle(reads), inner.state.revision);
        match obstacle {
            Some(validity) => Ok((validity, revision)),
            None => Ok((Validity::of(self.are_unchanged(inner, reads)?), revision)),
        }
    }

    /// Like [`Self::validate`] for well-formed reads, but passes all locks. `None` unless every part that writes has its
    /// anchor in `lost`, which is in key order. Walks all parts.
    pub fn validate_past(
        &self,
        reads: &[ReadSpan],
        lost: &[KeyRun],
    ) -> Result<Option<(Validity, u64)>, ReadError> {
        let inner = self.shared.read();
        let is_lost = |anchor: &Bytes| {
            let runs = &lost[..lost.partition_point(|run| run.start <= *anchor)];
            runs.last().is_some_and(|run| run.contains(anchor))
        };
        let is_passed = (inner.state.intents.parts().iter())
            .all(|(id, part)| part.writes.is_empty() || is_lost(&id.anchor));
        let revision = inner.state.revision;
        match is_passed {
            true => Ok(Some((Validity::of(self.are_unchanged(inner, reads)?), revision))),
            false => Ok(None),
        }
    }

    /// Whether well-formed reads are outdated, whatever becomes of the locks.
    pub fn has_changed(&self, reads: &[ReadSpan]) -> bool {
        matches!(self.are_unchanged(self.shared.read(), reads), Ok(false))
    }

    /// Releases the lock between slices. A key that is unchanged later was so at the start.
    fn are_unchanged<'a>(
        &'a self,
        mut inner: RwLockReadGuard<'a, Inner>,
        reads: &[ReadSpan],
    ) -> Result<bool, ReadError> {
        let mut slice = Slice::default();
        for read in reads {
            let mut from = read.start.clone();
            loop {
                let pauses = |key: &[u8]| {
                    let pauses = cached::must_pause(&slice);
                    slice.visit(key.len());
                    pauses
                };
                from = match inner.state.is_unchanged(read, &from, pauses) {
                    Break(true) => break,
                    Break(false) => return Ok(false),
                    Continue(next) => next,
                };
                drop(inner);
                cached::will_block()?;
                (inner, slice) = (self.shared.read(), Slice::default());
            }
        }
        Ok(true)
    }

    /// Whether a read of the key has to wait. Ask before reading it: if a lock is taken in between, the value
    /// is still the one that the key had at that moment.
    pub fn is_write_locked(&self, key: &Bytes) -> bool {
        self.shared.read().state.blocks_read(|| KeyRun::single(key))
    }

    /// Whether a prepared part may change which keys are attached to the lease. A lock that is taken between two slices may
    /// be missed, like one that is taken just afterwards.
    pub fn is_lease_write_locked(&self, lease: u64) -> bool {
        let mut end: Option<Bytes> = None;
        loop {
            let state = &self.shared.read().state;
            let Some(locks) = state.intents.locks() else {
                return false;
            };
            if locks.name_lease(lease) {
                return true;
            }
            let (mut slice, below) = (Slice::default(), end.take());
            for key in state.leases.keys_below(lease, below.as_deref()) {
                if locks.block_read(&KeyRun::single(key)) {
                    return true;
                }
                slice.visit(key.len());
                if cached::must_pause(&slice) {
                    end = Some(Bytes::copy_from_slice(key));
                    break;
                }
            }
            // Within `from_memory`, the refusal discards the answer.
            if end.is_none() || cached::will_block().is_err() {
                return end.is_some();
            }
        }
    }

    /// Whether a lock is in the way of the operation.
    pub fn is_blocked(&self, operation: &Operation) -> bool {
        self.shared.read().state.is_blocked(operation)
    }

    /// The first write of the operation that meets a read lock.
    pub fn read_locked_write(&self, operation: &Operation) -> Option<KeyRun> {
        let state = &self.shared.read().state;
        let locks = state.intents.locks()?;
        let mut writes = state.footprint_with_appends(operation).writes.into_iter();
        writes.find(|span| locks.is_read(span))
    }

    /// The transactions that hold a read lock on one of these keys. Walks all parts.
    pub fn readers_of(&self, keys: &KeyRun) -> Vec<TxnId> {
        let state = &self.shared.read().state;
        let parts = state.intents.parts().iter();
        parts
            .filter(|(_, part)| part.reads.iter().any(|read| read.keys().overlaps(keys)))
            .map(|(id, _)| id.clone())
            .collect()
    }

    /// The keys that the operation may read and write, with those of its appends.
    pub fn footprint(&self, operation: &Operation) -> Footprint {
        self.shared.read().state.footprint_with_appends(operation)
    }

    /// Whether there is a prepared part or a commit record.
    pub fn has_intents(&self) -> bool {
        let intents = &self.shared.read().state.intents;
        !intents.parts().is_empty() || !intents.records().is_empty()
    }

    /// All prepared parts and commit records.
    pub fn intents(&self) -> Vec<Intent> {
        let intents = &self.shared.read().state.intents;
        let parts = intents.parts().iter().map(|(id, part)| Intent {
            id: id.clone(),
            stage: Stage::Prepared,
            spans: part
                .footprint()
                .spans()
                .cloned()
                .chain(part.appended_keys())
                .collect(),
        });
        let records = intents.records().iter().map(|(id, others)| Intent {
            id: id.clone(),
            stage: Stage::Committed,
            // Release 0.2 stored any number. Resolving in a shard that has no part does nothing.
            spans: if others.len() <= SHARDS_MAX {
                others.clone()
            } else {
                vec![KeyRun::default()]
            },
        });
        parts.chain(records).collect()
    }
}
