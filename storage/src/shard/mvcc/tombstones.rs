//! A cache of long runs of deleted keys, which scans skip.
//!
//! Deleted keys stay in the index for the retention period, so each read of a queue's head would pass all jobs that
//! were taken. Scans record the runs that they pass, and a new key divides the run that it falls into. The cache
//! changes no result, so replicas need not agree on it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use super::key::Key;
use super::key_map::KeyMap;
use super::reach::Reach;
use super::scan::ScanOrder;
use super::versions::Versions;

/// A scan consults the cache after this many deleted keys in a row.
pub(super) const RUN_KEYS_MIN: usize = 32;
/// A full cache is emptied.
const RUNS_MAX: usize = 4_096;

/// Disjoint runs, by their `low`.
#[derive(Debug, Default)]
pub(super) struct TombstoneRuns(Mutex<BTreeMap<Key, Run>>);

/// No key strictly between `low` and `high` exists at revision `since` or later.
#[derive(Debug, Clone)]
struct Run {
    low: Key,
    high: Key,
    since: u64,
}

impl TombstoneRuns {
    /// Must be called for every key that comes to exist.
    pub(super) fn interrupt(&mut self, key: &Key) {
        let runs = self.0.get_mut().expect("no panic under this lock");
        if let Some((_, run)) = runs.range_mut::<Key, _>(..key).next_back()
            && *key < run.high
        {
            let upper = Run {
                low: key.clone(),
                ..run.clone()
            };
            run.high = key.clone();
            insert(runs, upper);
        }
    }

    /// The entries of `[start, end)`, without those whose newest version is a deletion at or before `revision`.
    pub(super) fn skip<'a>(
        &'a self,
        keys: &'a KeyMap<Versions>,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        order: ScanOrder,
        revision: u64,
        reach: Option<&'a Reach<'a>>,
    ) -> impl Iterator<Item = (&'a Key, &'a Versions)> {
        let mut rest = keys.range(start, end);
        std::iter::from_fn(move || {
            let mut entry = order.next(&mut rest);
            let (first, _) = entry?;
            let (mut last, mut passed, mut since) = (first, 0, 0);
            let mut counted = 0;
            while let Some((key, versions)) = entry
                && !versions.head().is_live()
                && versions.head().mod_revision <= revision
            {
                if reach.is_some_and(|reach| !reach.passes(key, &mut counted)) {
                    entry = None;
                    break;
                }
                // A run of deletions is walked once, and jumped over from then on.
                crate::slice::guard::allow(1);
                (last, passed, since) = (key, passed + 1, since.max(versions.head().mod_revision));
                let run = (passed % RUN_KEYS_MIN == 0).then(|| self.around(key)).flatten();
                let exit = run.filter(|run| run.since <= revision).and_then(|run| {
                    since = since.max(run.since);
                    keys.get(if order == ScanOrder::Ascending {
                        &run.high
                    } else {
                        &run.low
                    })
                });
                entry = match (exit, order) {
                    (None, _) => order.next(&mut rest),
                    (Some((high, _)), ScanOrder::Ascending) => {
                        rest = keys.range(high, end);
                        rest.next()
                    }
                    (Some((low, versions)), ScanOrder::Descending) => {
                        rest = keys.range(start, Some(&low[..]));
                        (**low >= *start).then_some((low, versions))
                    }
                };
            }
            if passed >= RUN_KEYS_MIN {
                let (low, high) = (first.min(last).clone(), first.max(last).clone());
                self.record(Run { low, high, since }, keys);
            }
            entry
        })
    }

    /// The entries of `[start, end)` at present, without most of those in known runs. Unlike [`Self::skip`], it yields
    /// each entry that it passes, so its caller bounds the work.
    pub(super) fn skip_known<'a>(
        &'a self,
        keys: &'a KeyMap<Versions>,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> impl Iterator<Item = (&'a Key, &'a Versions)> {
        let (mut rest, mut passed) = (keys.range(start, end), 0);
        std::iter::from_fn(move || {
            let (key, versions) = rest.next()?;
            let is_deleted = !versions.head().is_live();
            passed = if is_deleted { passed + 1 } else { 0 };
            if is_deleted
                && passed % RUN_KEYS_MIN == 0
                && let Some(run) = self.around(key)
                && let Some((high, _)) = keys.get(&run.high)
            {
                rest = keys.range(high, end);
            }
            Some((key, versions))
        })
    }

    pub(super) fn begin_pass(&self, order: ScanOrder, revision: u64) -> Pass<'_> {
        Pass {
            runs: self,
            order,
            revision,
            ends: None,
            keys: 0,
            since: 0,
        }
    }

    fn around(&self, key: &Key) -> Option<Run> {
        let runs = self.lock();
        let (_, run) = runs.range::<Key, _>(..key).next_back()?;
        (*key < run.high).then(|| run.clone())
    }

    /// Joins it with the runs that it overlaps. A scan cannot jump to a bound that has left the index.
    fn record(&self, mut new: Run, keys: &KeyMap<Versions>) {
        let mut runs = self.lock();
        while let Some(old) = runs
            .range::<Key, _>(..&new.high)
            .next_back()
            .map(|(_, run)| run.clone())
            && old.high > new.low
        {
            runs.remove(&old.low);
            new.since = new.since.max(old.since);
            if old.low < new.low && keys.get(&old.low).is_some() {
                new.low = old.low;
            }
            if old.high > new.high && keys.get(&old.high).is_some() {
                new.high = old.high;
            }
        }
        insert(&mut runs, new);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Run>> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// Consecutive keys of a folded index's base that have later versions. Its runs say that of all keys of the base
/// between their bounds, and stay true for as long as the base does.
pub(super) struct Pass<'a> {
    runs: &'a TombstoneRuns,
    order: ScanOrder,
    revision: u64,
    /// The first and the last key.
    ends: Option<(Key, Key)>,
    keys: usize,
    since: u64,
}

impl Pass<'_> {
    /// Notes a key with a version of revision `since`. Returns a key up to which the scan may jump.
    pub(super) fn add(&mut self, key: Key, since: u64) -> Option<Key> {
        crate::slice::guard::allow(1);
        (self.keys, self.since) = (self.keys + 1, self.since.max(since));
        let run = (self.keys.is_multiple_of(RUN_KEYS_MIN))
            .then(|| self.runs.around(&key))
            .flatten();
        let exit = run.filter(|run| run.since <= self.revision).map(|run| {
            self.since = self.since.max(run.since);
            if self.order == ScanOrder::Ascending {
                run.high
            } else {
                run.low
            }
        });
        let first = self.ends.take().map_or_else(|| key.clone(), |(first, _)| first);
        self.ends = Some((first, exit.clone().unwrap_or(key)));
        exit
    }

    pub(super) fn end(self, keys: &KeyMap<Versions>) {
        if let Some((first, last)) = self.ends.filter(|_| self.keys >= RUN_KEYS_MIN) {
            let (low, high) = (first.clone().min(last.clone()), first.max(last));
            self.runs.record(
                Run {
                    low,
                    high,
                    since: self.since,
                },
                keys,
            );
        }
    }
}

impl Clone for TombstoneRuns {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.lock().clone()))
    }
}

fn insert(runs: &mut BTreeMap<Key, Run>, run: Run) {
    if runs.len() >= RUNS_MAX {
        runs.clear();
    }
    runs.insert(run.low.clone(), run);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::SplitMix64;
    use crate::shard::mvcc::amount::Amount;
    use crate::shard::mvcc::index::{Head, KeyIndex};
    use crate::shard::record::Row;

    fn head(revision: u64, version: u64) -> Head {
        Head::new(
            revision,
            &Row {
                version,
                ..Row::default()
            },
        )
    }

    #[test]
    fn a_second_scan_does_not_visit_the_keys_of_a_run() {
        let (mut keys, mut runs) = (KeyMap::default(), TombstoneRuns::default());
        for byte in 0..200_u8 {
            keys.upsert(Key::from(&[byte][..]), |_, _| {
                (Some(Versions::new(head(1, 0))), ())
            });
        }
        let found = |runs: &TombstoneRuns, keys: &KeyMap<Versions>| {
            [ScanOrder::Ascending, ScanOrder::Descending]
                .map(|order| runs.skip(keys, &[], None, order, 9, None).count())
        };
        assert_eq!(found(&runs, &keys), [0, 0]);
        let unreported = Key::from(&[100][..]);
        keys.get_mut(&unreported).unwrap().push(head(2, 1));
        assert_eq!(found(&runs, &keys), [0, 0]);
        runs.interrupt(&unreported);
        assert_eq!(found(&runs, &keys), [1, 1]);
    }

    #[test]
    fn skipping_changes_no_result() {
        let (mut chance, mut index, mut floor) = (SplitMix64::new(1), KeyIndex::default(), 0);
        for revision in 1..1_500 {
            let (first, is_put) = (chance.below(500), chance.one_in(2));
            for key in first..=first + if is_put { 0 } else { chance.below(80) } {
                index.succeed(&key.to_be_bytes(), |_| head(revision, is_put.into()));
            }
            if chance.one_in(50) {
                floor += chance.below(revision - floor);
                index.condemn(floor, u64::MAX);
                index.sweep(Amount::NONE, u64::MAX);
            }
            let (start, end) = (chance.below(300).to_be_bytes(), chance.below(900).to_be_bytes());
            let at = revision
                .saturating_sub(chance.below(2) * chance.below(20))
                .max(floor);
            let scan = |order| {
                index
                    .scan(&start, Some(&end), order, at)
                    .map(|(key, found, _)| (key.to_vec(), found))
            };
            let all = || {
                index
                    .live_range_at(&start, Some(&end), at)
                    .map(|(key, found)| (key.to_vec(), found))
            };
            let is_equal = match chance.one_in(2) {
                true => scan(ScanOrder::Ascending).eq(all()),
                false => scan(ScanOrder::Descending).eq(all().rev()),
            };
            assert!(is_equal, "revision {revision}");
        }
    }
}
