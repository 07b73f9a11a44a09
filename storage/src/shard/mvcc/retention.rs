//! How old a version may get: from leaders' stamps to the oldest revision that can still be read.
//!
//! All versions of the last `retention_ms` stay readable; of older ones only the newest of each key.
//! What counts is stamped time, which comes with the entries, so that every replica draws the line
//! ([`Retention::floor`]) at the same revision; when superseded rows leave the file is a matter of
//! each replica's checkpoints and cannot be observed.
//!
//! Time is remembered coarsely, as at most [`AGES_MAX`] + 1 pairs of (time, revision reached), so a
//! version may be kept up to a sixty-fourth of the retention longer.
//!
//! A snapshot that is being read is [kept](Retention::keep): what was superseded after it counts as new again.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::shard::fingerprint::Fingerprint;
use crate::shard::record::{AgeBody, StrainBody};

const AGES_MAX: u64 = 64;
/// Empty entries that an idle shard needs in one retention period, at most. Each wakes its group.
const IDLE_ENTRIES_MAX: u64 = 8;

/// For how long after it was first kept a snapshot can be kept again.
const KEPT_MS_MAX: u64 = 3_600_000;

/// The step and the length of [`Retention::timeline`].
const TIMELINE_STEP_MS: u64 = 1_000;
const TIMELINE_AGES_MAX: usize = 1_024;

/// Where the shard stood at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Age {
    at_ms: u64,
    revision: u64,
}

/// A part of the range, up to where the next one begins, that was another shard's.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Strain {
    start: Bytes,
    floor: u64,
}

/// The line between the readable past and the forgotten one.
#[derive(Debug, Clone)]
pub(crate) struct Retention {
    retention_ms: u64,
    /// Ascending in time and revision; every revision up to `revision` was written by `at_ms`.
    ages: VecDeque<Age>,
    /// Where the shard stood when snapshots were kept, ascending. It remembers the ages that keeping has reset.
    kept: VecDeque<Age>,
    /// Like `ages`, but finer, and not reset by keeping. Not replicated: it only tells watches where to begin.
    timeline: VecDeque<Age>,
    floor: u64,
    /// Not replicated.
    compacted_floor: u64,
    /// Ascending in `start`. Of merged shards, one may have forgotten more than another; none once the floor has passed
    /// what any of them had forgotten.
    strains: Vec<Strain>,
}

impl Retention {
    pub(crate) fn new(retention_ms: u64) -> Retention {
        Retention {
            retention_ms,
            ages: VecDeque::new(),
            kept: VecDeque::new(),
            timeline: VecDeque::new(),
            floor: 0,
            compacted_floor: 0,
            strains: Vec::new(),
        }
    }

    pub(crate) fn restore(
        retention_ms: u64,
        floor: u64,
        ages: &[AgeBody],
        kept: &[AgeBody],
        strains: &[StrainBody],
    ) -> Retention {
        let strain = |body: &StrainBody| Strain {
            start: body.start.clone(),
            floor: body.floor,
        };
        let age = |body: &AgeBody| Age {
            at_ms: body.at_ms,
            revision: body.revision,
        };
        Retention {
            retention_ms,
            ages: ages.iter().map(age).collect(),
            kept: kept.iter().map(age).collect(),
            timeline: VecDeque::new(),
            floor,
            compacted_floor: 0,
            strains: strains.iter().map(strain).collect(),
        }
    }

    /// Changes the period. All history counts as new, so a mistaken setting can be undone within the period.
    pub(crate) fn restart(&mut self, retention_ms: u64) {
        self.retention_ms = retention_ms;
        self.ages.clear();
    }

    /// Dates `revision` by the entry at `last_ms` if the next one, at `clock_ms`, follows a pause. The last writes
    /// before a pause would otherwise need an entry of their own to get an age, which wakes a hibernating group.
    pub(crate) fn resume(&mut self, last_ms: u64, clock_ms: u64, revision: u64) {
        self.extend_timeline(last_ms, clock_ms, revision);
        let is_pause = clock_ms.saturating_sub(last_ms) >= self.retention_ms / IDLE_ENTRIES_MAX;
        if is_pause && self.ages.back().is_some_and(|last| last.revision < revision) {
            self.ages.push_back(Age {
                at_ms: last_ms,
                revision,
            });
        }
    }

    fn extend_timeline(&mut self, last_ms: u64, clock_ms: u64, revision: u64) {
        let is_new = self.timeline.back().is_none_or(|last| last.revision < revision);
        if is_new && clock_ms / TIMELINE_STEP_MS > last_ms / TIMELINE_STEP_MS {
            self.timeline.push_back(Age {
                at_ms: last_ms,
                revision,
            });
        }
        let floor = self.floor;
        let is_full = self.timeline.len() > TIMELINE_AGES_MAX;
        self.timeline.pop_front_if(|age| is_full || age.revision < floor);
    }

    /// The latest revision that is known to have been written by `at_ms`.
    pub(crate) fn revision_by(&self, at_ms: u64) -> u64 {
        let earlier = self
            .ages
            .iter()
            .chain(&self.timeline)
            .filter(|age| age.at_ms <= at_ms);
        earlier.map(|age| age.revision).max().unwrap_or(0)
    }

    /// Takes note that the shard stands at `revision` at `clock_ms`, which never goes back.
    pub(crate) fn observe(&mut self, clock_ms: u64, revision: u64) {
        let expired = self.expire(clock_ms, revision);
        self.forget(expired);
    }

    /// The same, but leaves the floor to the caller. Returns the revision that has just expired, or 0.
    pub(crate) fn expire(&mut self, clock_ms: u64, revision: u64) -> u64 {
        let mut expired = 0;
        let step_ms = self.retention_ms / AGES_MAX;
        let due = |last: &Age| clock_ms >= last.at_ms.saturating_add(step_ms);
        if self.ages.back().is_none_or(due) {
            self.ages.push_back(Age {
                at_ms: clock_ms,
                revision,
            });
        }
        while let Some(oldest) = self.ages.front()
            && oldest.at_ms.saturating_add(self.retention_ms) <= clock_ms
        {
            expired = expired.max(oldest.revision);
            self.ages.pop_front();
        }
        expired
    }

    /// Whether `revision` has used up half of its retention at `now_ms`, and may be kept longer.
    pub(crate) fn should_keep(&self, revision: u64, clock_ms: u64, now_ms: u64) -> bool {
        let is_aging = |expiry_ms| expiry_ms <= now_ms.saturating_add(self.retention_ms / 2);
        self.expiry_ms(clock_ms, revision + 1).is_some_and(is_aging) && self.may_keep(revision, now_ms)
    }

    /// Whether `revision` is readable, and has been kept for less than [`KEPT_MS_MAX`] at `at_ms`.
    pub(crate) fn may_keep(&self, revision: u64, at_ms: u64) -> bool {
        let first_kept = self.kept.iter().find(|age| age.revision > revision);
        revision >= self.floor && first_kept.is_none_or(|age| at_ms < age.at_ms.saturating_add(KEPT_MS_MAX))
    }

    /// Makes `revision` readable for a whole period from `clock_ms`, when the shard stands at `newest`.
    pub(crate) fn keep(&mut self, revision: u64, clock_ms: u64, newest: u64) {
        let now = Age {
            at_ms: clock_ms,
            revision: newest,
        };
        let later = self.ages.partition_point(|age| age.revision <= revision);
        // What was superseded up to the snapshot expires as before, so overlapping readers do not stop the floor.
        let up_to_snapshot = self.ages.get(later).map(|age| Age { revision, ..*age });
        self.ages.truncate(later);
        let is_new = |age: &Age| self.ages.back().is_none_or(|last| last.revision < age.revision);
        self.ages
            .extend(up_to_snapshot.filter(is_new).into_iter().chain([now]));

        let has_passed = |age: &Age, ms| age.at_ms.saturating_add(ms) <= clock_ms;
        if self
            .kept
            .back()
            .is_none_or(|age| has_passed(age, KEPT_MS_MAX / AGES_MAX))
        {
            self.kept.push_back(now);
        }
        while self.kept.get(1).is_some_and(|age| has_passed(age, KEPT_MS_MAX)) {
            self.kept.pop_front();
        }
    }

    /// As [`Retention::forget`], where the rows below the new floor are a true history until they are swept.
    pub(crate) fn compact(&mut self, revision: u64) {
        self.forget(revision);
        self.compacted_floor = revision;
    }

    /// Whether [`Retention::compact`] has set the floor since this replica was opened.
    pub(crate) fn is_compacted(&self) -> bool {
        self.compacted_floor == self.floor
    }

    /// When an entry should follow the one at `clock_ms`, so that the floor passes `revision`; `None` if it never does.
    pub(crate) fn due_ms(&self, clock_ms: u64, revision: u64) -> Option<u64> {
        clock_ms.checked_add(self.retention_ms)?;
        let earliest_ms = clock_ms + self.retention_ms / IDLE_ENTRIES_MAX;
        Some(earliest_ms.max(self.expiry_ms(clock_ms, revision)?))
    }

    /// The time from which an entry makes the floor pass `revision`; `None` if none does.
    pub(crate) fn expiry_ms(&self, clock_ms: u64, revision: u64) -> Option<u64> {
        let age = self.ages.iter().find(|age| age.revision >= revision);
        // Without an age yet, it gets this one from `resume`.
        let written_ms = age.map_or(clock_ms, |age| age.at_ms);
        written_ms.checked_add(self.retention_ms)
    }

    /// Forgets what was superseded at or before `revision`, whatever its age. Nothing is remembered again.
    pub(crate) fn forget(&mut self, revision: u64) {
        self.floor = self.floor.max(revision);
        self.drop_outgrown();
    }

    /// Goes on for a shard that has absorbed another, whose range began at `start`, at `revision`. The two counted their
    /// revisions apart, so what each had forgotten is remembered for its part of the range, and all that is older than
    /// the merge is kept until the merge itself is as old as the retention.
    pub(crate) fn absorb(&mut self, own_start: &Bytes, start: &Bytes, other: &Retention) {
        let mut strains = self.strains_within(own_start, Some(start));
        strains.extend(other.strains_within(start, None));
        self.strains = strains;
        self.floor = self.floor.min(other.floor);
        self.ages.clear();
        self.kept.clear();
        self.timeline.clear();
        self.drop_outgrown();
    }

    /// The oldest revision at which any key can be read. A version superseded at or before it is
    /// no longer visible to anyone.
    pub(crate) fn floor(&self) -> u64 {
        self.floor
    }

    /// The oldest revision at which all keys can be read. It is above [`Retention::floor`] only after a merge.
    pub(crate) fn highest_floor(&self) -> u64 {
        self.floor_over(b"", None)
    }

    /// The oldest revision at which the keys of `[start, end)` can be read; an `end` of `None` means to the end.
    pub(crate) fn floor_over(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        let first = self.strains.partition_point(|strain| strain.start <= start);
        let touched = self.strains[first.saturating_sub(1)..].iter();
        let touched = touched.take_while(|strain| end.is_none_or(|end| strain.start < end));
        touched.map(|strain| strain.floor).fold(self.floor, u64::max)
    }

    /// The oldest revision at which a key can be read.
    pub(crate) fn floor_of(&self, key: &[u8]) -> u64 {
        let after = self.strains.partition_point(|strain| strain.start <= key);
        let strain = after.checked_sub(1).map(|at| self.strains[at].floor);
        self.floor.max(strain.unwrap_or(0))
    }

    pub(crate) fn strains(&self) -> Vec<StrainBody> {
        let body = |strain: &Strain| StrainBody {
            start: strain.start.clone(),
            floor: strain.floor,
        };
        self.strains.iter().map(body).collect()
    }

    pub(crate) fn fingerprint(&self, print: Fingerprint) -> Fingerprint {
        let print = print.number(self.floor);
        self.strains.iter().fold(print, |print, strain| {
            print.bytes(&strain.start).number(strain.floor)
        })
    }

    /// What was forgotten in `[start, end)`, by parts.
    fn strains_within(&self, start: &Bytes, end: Option<&Bytes>) -> Vec<Strain> {
        let first = Strain {
            start: start.clone(),
            floor: self.floor_of(start),
        };
        let within = |strain: &&Strain| strain.start > *start && end.is_none_or(|end| strain.start < *end);
        let further = self.strains.iter().filter(within).cloned();
        std::iter::once(first).chain(further).collect()
    }

    fn drop_outgrown(&mut self) {
        if self.strains.iter().all(|strain| strain.floor <= self.floor) {
            self.strains = Vec::new();
        }
    }

    pub(crate) fn ages(&self) -> Vec<AgeBody> {
        bodies_of(&self.ages)
    }

    pub(crate) fn kept(&self) -> Vec<AgeBody> {
        bodies_of(&self.kept)
    }
}

fn bodies_of(ages: &VecDeque<Age>) -> Vec<AgeBody> {
    let body = |age: &Age| AgeBody {
        at_ms: age.at_ms,
        revision: age.revision,
    };
    ages.iter().map(body).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten revisions a second, a retention of a minute, and readers that begin at these seconds and read for so many.
    /// Returns the floor after each second.
    fn floors_under(readers: &[(u64, u64)], seconds: u64) -> Vec<u64> {
        let mut retention = Retention::new(60_000);
        let floor_after = |second: u64| {
            let (now_ms, newest) = (second * 1_000, second * 10);
            for &(began, _) in readers
                .iter()
                .filter(|(began, lasts)| (*began..began + lasts).contains(&second))
            {
                if retention.should_keep(began * 10, now_ms, now_ms) {
                    retention.keep(began * 10, now_ms, newest);
                }
            }
            retention.observe(now_ms, newest);
            assert!(retention.ages.len().max(retention.kept.len()) as u64 <= 2 * AGES_MAX);
            retention.floor()
        };
        (0..seconds).map(floor_after).collect()
    }

    #[test]
    fn a_snapshot_is_kept_while_it_is_read_and_for_an_hour_at_most() {
        let floors = floors_under(&[(10, 600)], 700);
        assert!(floors[609] <= 100 && floors[675] > 6_000);
        let floors = floors_under(&[(10, 9_000), (3_000, 3_000)], 9_000);
        assert!(floors[3_600] <= 100 && floors[3_750] > 100);
        assert!(floors[5_999] <= 30_000 && floors[6_070] > 59_000);
    }

    #[test]
    fn overlapping_readers_hold_only_what_the_oldest_needs() {
        let readers = Vec::from_iter((0..100).map(|number| (number * 100, 300)));
        for (second, floor) in floors_under(&readers, 9_000).into_iter().enumerate().skip(500) {
            let oldest = (second as u64 - 200) / 100 * 1_000;
            assert!(
                (oldest - 2_000..=oldest).contains(&floor),
                "second {second}: {floor}"
            );
        }
    }

    #[test]
    fn the_floor_follows_at_the_distance_of_the_retention() {
        let mut retention = Retention::new(6_400);
        for second in 0..100 {
            retention.observe(second * 1_000, second * 10);
            let expected = second.saturating_sub(7) * 10;
            assert!(retention.floor() >= expected, "second {second}");
            assert!(
                retention.floor() <= second.saturating_sub(6) * 10,
                "second {second}"
            );
            assert!(retention.ages.len() as u64 <= AGES_MAX + 1);
        }
        let restored = Retention::restore(6_400, retention.floor(), &retention.ages(), &[], &[]);
        assert_eq!(restored.ages, retention.ages);
    }

    #[test]
    fn one_entry_expires_the_last_writes_before_a_pause() {
        let mut retention = Retention::new(6_400);
        retention.observe(0, 1);
        retention.observe(10, 2);
        assert_eq!(retention.due_ms(10, 2), Some(6_410));
        for (clock_ms, floor) in [(6_409, 1), (6_410, 2)] {
            let mut retention = retention.clone();
            retention.resume(10, clock_ms, 2);
            retention.observe(clock_ms, 2);
            assert_eq!(retention.floor(), floor);
        }
    }

    #[test]
    fn the_revision_before_an_outage_is_known_after_it() {
        let mut retention = Retention::new(60_000);
        let mut last_ms = 0;
        for (revision, clock_ms) in (0..).zip([1_000, 1_100, 1_200, 900_000, 900_100, 905_000]) {
            retention.resume(last_ms, clock_ms, revision);
            retention.keep(0, clock_ms, revision);
            retention.observe(clock_ms, revision + 1);
            last_ms = clock_ms;
        }
        let found = [1_100, 1_200, 899_999, 902_000].map(|at_ms| retention.revision_by(at_ms));
        assert_eq!(found, [0, 3, 3, 5]);
    }

    #[test]
    fn crowded_stamps_keep_few_ages() {
        let mut retention = Retention::new(6_400);
        for ms in 0..20_000 {
            retention.observe(ms, ms);
            assert!(retention.ages.len() as u64 <= AGES_MAX + 1, "at {ms} ms");
        }
        assert!(retention.floor() >= 19_999 - 6_400 - 100);
    }

    #[test]
    fn what_was_forgotten_by_name_does_not_come_back() {
        let mut retention = Retention::new(6_400);
        for second in 0..5 {
            retention.observe(second * 1_000, second * 10);
        }
        retention.forget(35);
        retention.forget(20);
        assert_eq!(retention.floor(), 35);
        retention.observe(8_000, 50);
        assert_eq!(retention.floor(), 35, "age alone has come to 10");
        retention.observe(20_000, 60);
        assert_eq!(retention.floor(), 50);
    }

    #[test]
    fn without_retention_only_the_newest_stays() {
        let mut retention = Retention::new(0);
        retention.observe(5, 3);
        assert_eq!(retention.floor(), 3);
        retention.observe(5, 4);
        assert_eq!(retention.floor(), 4);
    }

    fn at(floor: u64) -> Retention {
        Retention::restore(6_400, floor, &[], &[], &[])
    }

    #[test]
    fn merged_shards_keep_what_each_had_forgotten_until_all_of_it_is_old() {
        let [a, m, t] = ["", "m", "t"].map(|key| Bytes::from_static(key.as_bytes()));
        let mut left = at(50);
        left.absorb(&a, &m, &at(7));
        left.absorb(&a, &t, &at(90));
        assert_eq!(left.floor(), 7);
        let floors = |retention: &Retention| {
            let of = [&b"c"[..], b"m", b"s", b"z"].map(|key| retention.floor_of(key));
            let over = [
                retention.floor_over(b"", Some(b"m")),
                retention.floor_over(b"n", Some(b"t")),
                retention.floor_over(b"a", None),
            ];
            (of, over)
        };
        assert_eq!(floors(&left), ([50, 7, 7, 90], [50, 7, 90]));
        let restored = Retention::restore(6_400, left.floor(), &left.ages(), &[], &left.strains());
        assert_eq!(floors(&restored), floors(&left));
        left.forget(60);
        assert_eq!(floors(&left), ([60, 60, 60, 90], [60, 60, 90]));
        left.observe(1_000, 100);
        left.observe(10_000, 110);
        assert_eq!((left.floor(), left.strains.len()), (100, 0));
    }

    #[test]
    fn shards_that_forgot_alike_have_one_floor() {
        let mut left = at(0);
        left.absorb(&Bytes::new(), &Bytes::from_static(b"m"), &at(0));
        assert_eq!(left.strains(), []);
        assert_eq!(left.floor_over(b"", None), 0);
    }
}
