//! The lock index, derived from a shard's prepared parts.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use super::footprint::Footprint;
use super::step::Part;
use crate::seeded_bug;
use crate::shard::command::KeyRun;

#[derive(Debug, Clone, Default)]
pub(super) struct Locks {
    /// By first key. They are exclusive, so no two overlap.
    written: BTreeMap<Bytes, KeyRun>,
    /// Shared locks, with the number of their holders.
    read_keys: BTreeMap<Bytes, usize>,
    read_ranges: BTreeMap<KeyRun, usize>,
    /// The keys that prepared appends can get. These locks stop everything but other appends.
    appended: BTreeMap<KeyRun, usize>,
    /// The leases that prepared puts name.
    leases: BTreeMap<u64, usize>,
}

impl Locks {
    pub(super) fn acquire(&mut self, part: &Part) {
        let Footprint { reads, writes } = part.footprint();
        self.written
            .extend(writes.into_iter().map(|span| (span.start.clone(), span)));
        for span in reads {
            match span.is_single() {
                true => *self.read_keys.entry(span.start).or_default() += 1,
                false => *self.read_ranges.entry(span).or_default() += 1,
            }
        }
        part.appended_keys()
            .for_each(|span| *self.appended.entry(span).or_default() += 1);
        part.leases()
            .for_each(|lease| *self.leases.entry(lease).or_default() += 1);
    }

    pub(super) fn release(&mut self, part: &Part) {
        let Footprint { reads, writes } = part.footprint();
        for span in writes {
            self.written.remove(&span.start);
        }
        for span in reads {
            match span.is_single() {
                true => decrement(&mut self.read_keys, span.start),
                false => decrement(&mut self.read_ranges, span),
            }
        }
        part.appended_keys()
            .for_each(|span| decrement(&mut self.appended, span));
        part.leases().for_each(|lease| decrement(&mut self.leases, lease));
    }

    pub(super) fn block(&self, footprint: &Footprint) -> bool {
        footprint.reads.iter().any(|span| self.block_read(span))
            || footprint.writes.iter().any(|span| self.block_write(span))
    }

    pub(super) fn block_read(&self, span: &KeyRun) -> bool {
        // Seeded bug B176: a read passes a prepared append.
        self.is_written(span)
            || self.appended.keys().any(|lock| lock.overlaps(span)) && !seeded_bug::is_on("B176")
    }

    pub(super) fn block_append(&self, span: &KeyRun) -> bool {
        self.is_written(span) || self.is_read(span)
    }

    fn is_written(&self, span: &KeyRun) -> bool {
        let mut before_end = self
            .written
            .range::<[u8], _>((Unbounded, span.limit().map_or(Unbounded, Excluded)));
        before_end
            .next_back()
            .is_some_and(|(_, lock)| lock.overlaps(span))
    }

    pub(super) fn block_write(&self, span: &KeyRun) -> bool {
        // Seeded bug B51: a write passes a read lock.
        self.block_read(span) || self.is_read(span) && !seeded_bug::is_on("B51")
    }

    /// The number of [`Self::spans`].
    pub(super) fn count(&self) -> usize {
        self.written.len() + self.read_keys.len() + self.range_count()
    }

    /// All keys whose writes are blocked.
    pub(super) fn spans(&self) -> impl Iterator<Item = KeyRun> {
        let ranges = self
            .written
            .values()
            .chain(self.read_ranges.keys())
            .chain(self.appended.keys())
            .cloned();
        ranges.chain(self.read_keys.keys().map(|key| KeyRun::single(key)))
    }

    pub(super) fn name_lease(&self, lease: u64) -> bool {
        self.leases.contains_key(&lease)
    }

    pub(super) fn puts_on(&self, lease: u64) -> usize {
        self.leases.get(&lease).copied().unwrap_or(0)
    }

    pub(super) fn range_count(&self) -> usize {
        self.read_ranges.len() + self.appended.len()
    }

    pub(super) fn is_read(&self, span: &KeyRun) -> bool {
        let mut from_start = self
            .read_keys
            .range::<[u8], _>((Included(&span.start[..]), Unbounded));
        from_start.next().is_some_and(|(key, _)| span.contains(key))
            || self.read_ranges.keys().any(|lock| lock.overlaps(span))
    }
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: K) {
    if let Entry::Occupied(mut count) = counts.entry(key) {
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }
}
