//! The controller's sample of recent accesses, in key order over all native shards.
//!
//! It is kept by key, not by shard, so after a split or merge each shard has its own part at once. It fades by
//! count: a busy shard's older windows together weigh as much as its last one, and a quiet shard collects
//! accesses for up to two days. A new controller starts with an empty sample.

use std::collections::BTreeMap;

use godwit_control::profiler::{KeySample, SampledAccess, spaced};
use ml::partition::{KeyAccess, SLOTS_PER_WINDOW};
use placement::{KeyRange, Zone};

/// Older accesses that all shards keep together, however quiet they are, and the most of those for one shard.
const OLDER_MAX: usize = 1 << 17;
const OLDER_PER_SHARD_MAX: usize = 2_048;
/// Days after which an access is dropped.
const AGE_MAX_DAYS: u64 = 2;

/// The windows of `window_ms` that cover a day of workload time.
pub(super) fn windows_per_day(window_ms: u64) -> u64 {
    (24 * 3_600_000_u64).div_ceil(window_ms)
}

#[derive(Debug)]
struct Kept {
    access: SampledAccess,
    /// Counted from this controller's first window, since hosts' clocks may be far apart.
    slot: u64,
    /// The accesses of the last window that it stands for; 0 if it is older.
    weight: f64,
}

/// Sampled accesses of the windows that have ended.
#[derive(Debug, Default)]
pub(super) struct RecentAccesses {
    /// Sorted by key.
    kept: Vec<Kept>,
    windows: u64,
}

/// The part of the sample in one range.
pub(super) struct RangeLoad<'a> {
    /// Sorted by key. A transaction that leaves the range has no span: it is over shards already.
    pub(super) sample: Vec<KeyAccess<'a>>,
    /// The zone of each origin's number.
    pub(super) origins: Vec<&'a Zone>,
    /// All accesses of the last window, sampled or not.
    pub(super) last_window: f64,
}

impl<'a> RangeLoad<'a> {
    /// The sample of `count` windows, up to the last one with an access.
    pub(super) fn last_windows(&self, count: u64) -> Vec<KeyAccess<'a>> {
        let last = self.sample.iter().map(KeyAccess::window).max().unwrap_or(0);
        self.sample
            .iter()
            .copied()
            .filter(|access| access.window() + count > last)
            .collect()
    }
}

impl RecentAccesses {
    /// Adds a window's samples, and thins the older accesses of each of the sorted `ranges`.
    pub(super) fn observe(&mut self, samples: Vec<KeySample>, ranges: &[&KeyRange], window_ms: u64) {
        self.windows += 1;
        let oldest = self
            .windows
            .saturating_sub(AGE_MAX_DAYS * windows_per_day(window_ms));
        self.kept.retain(|kept| kept.slot / SLOTS_PER_WINDOW > oldest);
        let mut older = std::mem::take(&mut self.kept).into_iter();
        for sample in samples {
            let weight = sample.seen as f64 / sample.accesses.len().max(1) as f64;
            self.kept.extend(sample.accesses.into_iter().map(|access| Kept {
                slot: self.windows * SLOTS_PER_WINDOW
                    + access.at_ms % window_ms * SLOTS_PER_WINDOW / window_ms,
                access,
                weight,
            }));
        }
        self.sort();
        let room = (OLDER_MAX / ranges.len().max(1)).min(OLDER_PER_SHARD_MAX);
        let mut thinned = Vec::new();
        for range in ranges {
            let count = end_of(older.as_slice(), range);
            let kept = spaced(older.by_ref().take(count), room.max(self.slice(range).len()));
            thinned.extend(kept.map(|kept| Kept { weight: 0.0, ..kept }));
        }
        self.kept.extend(thinned);
        self.sort();
    }

    /// Replaces the keys in `range` by its first, as homes do with those that they sample once it is
    /// confined.
    pub(super) fn forget_names(&mut self, range: &KeyRange) {
        let first = self.kept.partition_point(|kept| kept.access.key < range.start);
        let count = self.slice(range).len();
        for Kept { access, .. } in &mut self.kept[first..first + count] {
            access.key.clone_from(&range.start);
            access.span = None;
        }
    }

    /// Windows observed so far.
    pub(super) fn windows(&self) -> u64 {
        self.windows
    }

    pub(super) fn of(&self, range: &KeyRange) -> RangeLoad<'_> {
        let (mut numbers, mut origins) = (BTreeMap::new(), Vec::new());
        let sample = self.slice(range).iter().map(|Kept { access, slot, .. }| {
            let span = access.span.as_ref().map(|span| (&span.first[..], &span.last[..]));
            KeyAccess {
                key: &access.key,
                origin: *numbers.entry(&access.origin).or_insert_with(|| {
                    origins.push(&access.origin);
                    origins.len() - 1
                }),
                slot: *slot,
                span: span.filter(|(first, last)| range.contains(first) && range.contains(last)),
            }
        });
        RangeLoad {
            sample: sample.collect(),
            origins,
            last_window: self.slice(range).iter().map(|kept| kept.weight).sum(),
        }
    }

    fn sort(&mut self) {
        self.kept.sort_by(|a, b| a.access.key.cmp(&b.access.key));
    }

    fn slice(&self, range: &KeyRange) -> &[Kept] {
        let from = &self.kept[self.kept.partition_point(|kept| kept.access.key < range.start)..];
        &from[..end_of(from, range)]
    }
}

fn end_of(sorted: &[Kept], range: &KeyRange) -> usize {
    sorted.partition_point(|kept| range.end.as_ref().is_none_or(|end| kept.access.key < *end))
}
