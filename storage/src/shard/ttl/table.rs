//! The deadlines of a shard's expiring keys. Other keys take no room here.
//!
//! The clocks of two shards show different times, and a merge does not rewrite rows. So each merged range stays a
//! segment with a time of its own, until it has no expiring keys. A checkpoint stores only those times.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use prost::Message;

use crate::seeded_bug;
use crate::shard::fingerprint::Fingerprint;
use crate::shard::mvcc::key::Key;
use crate::shard::staged::is_hidden;
use crate::slice::guard;

/// Memory of a key in both trees, whose nodes are two thirds full. The bytes of a long key are shared.
const KEY_BYTES: usize = (size_of::<(Key, Expiry)>() + size_of::<(u64, Key)>()) * 3 / 2;

/// When a version expires.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Expiry {
    /// In the time of the key's segment.
    #[prost(uint64, tag = "1")]
    pub(crate) deadline_ms: u64,
    /// The Unix time that reads show.
    #[prost(uint64, tag = "2")]
    pub(crate) unix_ms: u64,
}

/// A segment without its keys.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct SegmentBody {
    /// Ignored in the first segment, which begins with the shard.
    #[prost(bytes = "vec", tag = "1")]
    start: Vec<u8>,
    #[prost(uint64, tag = "2")]
    now_ms: u64,
}

#[derive(Debug, Clone, Default)]
struct Segment {
    body: SegmentBody,
    by_key: BTreeMap<Key, Expiry>,
    by_deadline: BTreeSet<(u64, Key)>,
    /// The keys that are chunks of staged keys.
    chunks: BTreeSet<Key>,
}

/// The segments in key order. None in a shard without expiring keys, whose time is 0.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expiries(Vec<Segment>);

/// Copies of the deadlines on both sides of a split's key, as far as [`Expiries::divide`] has come.
#[derive(Debug, Default)]
pub(crate) struct DividedDeadlines {
    halves: [BTreeSet<(u64, Key)>; 2],
    last: Option<(u64, Key)>,
}

impl Expiries {
    pub(crate) fn restore(bodies: &[SegmentBody]) -> Self {
        let segments = bodies.iter().cloned().map(|body| Segment {
            body,
            ..Segment::default()
        });
        Self(segments.collect())
    }

    pub(crate) fn bodies(&self) -> Vec<SegmentBody> {
        self.0.iter().map(|segment| segment.body.clone()).collect()
    }

    pub(super) fn advance(&mut self, passed_ms: u64) {
        self.0.retain(|segment| !segment.by_key.is_empty());
        for Segment { body, .. } in &mut self.0 {
            body.now_ms = body.now_ms.saturating_add(passed_ms);
        }
    }

    pub(super) fn now_ms(&self, key: &[u8]) -> u64 {
        self.0
            .get(self.index_of(key))
            .map_or(0, |segment| segment.body.now_ms)
    }

    pub(crate) fn of(&self, key: &[u8]) -> Option<Expiry> {
        self.0.get(self.index_of(key))?.by_key.get(key).copied()
    }

    /// The keys that expire from `start` on, in key order.
    pub(crate) fn keys_from<'a>(&'a self, start: &'a [u8]) -> impl Iterator<Item = &'a Key> {
        let rest = (Included(start), Unbounded);
        let segments = self.0.iter();
        let keys = segments.flat_map(move |segment| segment.by_key.range::<[u8], _>(rest));
        keys.map(|(key, _)| key).inspect(|_| guard::visit())
    }

    /// The chunks among them that begin with `prefix`, in key order.
    pub(crate) fn chunks_with<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Key> {
        let rest = (Included(prefix), Unbounded);
        let segments = self.0.iter();
        let keys = segments.flat_map(move |segment| segment.chunks.range::<[u8], _>(rest));
        keys.take_while(move |key| key.starts_with(prefix))
    }

    /// Replaces a key's expiry with that of its new version.
    pub(crate) fn set(&mut self, key: &Key, expiry: Option<Expiry>) {
        if self.0.is_empty() && expiry.is_some() {
            self.0.push(Segment::default());
        }
        let index = self.index_of(key);
        let Some(segment) = self.0.get_mut(index) else {
            return;
        };
        // Seeded bug B90: a key that is rewritten with a TTL keeps the deadline of its earlier version.
        if seeded_bug::is_on("B90") && expiry.is_some() && segment.by_key.contains_key(key) {
            return;
        }
        if let Some((key, former)) = segment.by_key.remove_entry(key) {
            segment.chunks.remove(&key);
            segment.by_deadline.remove(&(former.deadline_ms, key));
        }
        if let Some(expiry) = expiry {
            segment.by_key.insert(key.clone(), expiry);
            segment.by_deadline.insert((expiry.deadline_ms, key.clone()));
            segment.chunks.extend(is_hidden(key).then(|| key.clone()));
        }
    }

    /// The keys whose deadline passed more than `by_ms` ago, the oldest of each segment first.
    pub(super) fn overdue(&self, by_ms: u64) -> impl Iterator<Item = &Key> {
        self.overdue_after(0, by_ms)
    }

    /// The same once `passed_ms` have passed.
    pub(super) fn overdue_after(&self, passed_ms: u64, by_ms: u64) -> impl Iterator<Item = &Key> {
        self.0.iter().flat_map(move |segment| {
            let before_ms = segment
                .body
                .now_ms
                .saturating_add(passed_ms)
                .saturating_sub(by_ms);
            let deadlines = segment.by_deadline.iter();
            deadlines.map_while(move |(deadline_ms, key)| (*deadline_ms < before_ms).then_some(key))
        })
    }

    /// The time until a key is overdue.
    pub(super) fn due_in_ms(&self) -> Option<u64> {
        let due_in = |segment: &Segment| {
            let (deadline_ms, _) = segment.by_deadline.first()?;
            Some(deadline_ms.saturating_add(1).saturating_sub(segment.body.now_ms))
        };
        self.0.iter().filter_map(due_in).min()
    }

    /// Prepares [`Self::split_divided`] for so many keys; false if none was left.
    pub(crate) fn divide(&self, key: &[u8], deadlines: &mut DividedDeadlines, keys_max: usize) -> bool {
        let Some(segment) = self.0.get(self.index_of(key)) else {
            return false;
        };
        let after = deadlines.last.clone().map_or(Unbounded, Excluded);
        let next = Vec::from_iter(segment.by_deadline.range((after, Unbounded)).take(keys_max));
        for deadline in &next {
            deadlines.halves[usize::from(*deadline.1 >= *key)].insert((*deadline).clone());
        }
        let Some(last) = next.last() else { return false };
        deadlines.last = Some((*last).clone());
        true
    }

    /// Takes out the keys from `key` on, once [`Self::divide`] has ended. The undivided deadlines are left in `deadlines`.
    pub(crate) fn split_divided(&mut self, key: &[u8], deadlines: &mut DividedDeadlines) -> Self {
        let index = self.index_of(key);
        let Some(divided) = self.0.get_mut(index) else {
            return Self::default();
        };
        std::mem::swap(&mut divided.by_deadline, &mut deadlines.halves[0]);
        let first = Segment {
            body: divided.body.clone(),
            by_key: divided.by_key.split_off(key),
            by_deadline: std::mem::take(&mut deadlines.halves[1]),
            chunks: divided.chunks.split_off(key),
        };
        Self([first].into_iter().chain(self.0.drain(index + 1..)).collect())
    }

    /// Takes in the next shard, which begins at `start`.
    pub(crate) fn absorb(&mut self, mut other: Self, start: &[u8]) {
        if let Some(first) = other.0.first_mut() {
            first.body.start = start.to_vec();
        }
        self.0.append(&mut other.0);
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.0
            .iter()
            .map(|segment| (segment.by_key.len() * KEY_BYTES) as u64)
            .sum()
    }

    /// An empty table adds nothing, so that scrubs agree with builds that have none.
    pub(crate) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        self.0.iter().fold(print, |print, segment| {
            let print = print.bytes(&segment.body.start).number(segment.body.now_ms);
            let expiries = segment.by_key.values();
            expiries.fold(print, |print, expiry| {
                print.number(expiry.deadline_ms).number(expiry.unix_ms)
            })
        })
    }

    fn index_of(&self, key: &[u8]) -> usize {
        let later = self.0.get(1..).unwrap_or_default();
        later.partition_point(|segment| *segment.body.start <= *key)
    }
}
