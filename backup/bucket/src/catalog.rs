//! What a listing says about a repository: its points, their chains, and what pruning may delete. No I/O.
//!
//! Pruning removes whole chains, and keeps the one that serves the oldest time within the retention, and that of the
//! newest whole point. It never touches a number above the last record, which a writer may be about to commit, nor a base that it may still use.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::point::{Name, record_name, upload_name};
use crate::store::Object;
use crate::{Kind, Point, RepositoryError};

/// The points of a repository at one moment.
#[derive(Debug, Default)]
pub struct Catalog {
    records: BTreeSet<u64>,
    /// With their lengths. Those of one number are the attempts to write it.
    data: BTreeMap<u64, Vec<(Point, u64)>>,
    /// With their lengths.
    bases: Vec<(Point, u64)>,
    uploads: Vec<Point>,
    /// The attempts that a record shows to have lost.
    losers: Vec<Point>,
}

/// Why no point is known to be the last one at or before a time.
#[derive(Debug, PartialEq, Eq)]
pub enum TimeError<'a> {
    /// All points are later.
    TooEarly,
    /// The point after this one is missing, and may have been the one.
    Gap(&'a Point),
    /// The times are out of order there, so the writer's clock was wrong. It may be any of these, or one between them.
    Disordered(Vec<&'a Point>),
}

/// Names to delete. The records go first, so that no record outlives its data.
#[derive(Debug, Default)]
pub(crate) struct Garbage {
    pub(crate) records: Vec<String>,
    pub(crate) rest: Vec<String>,
}

impl Catalog {
    pub(crate) fn new(objects: Vec<Object>) -> Self {
        let mut catalog = Self::default();
        for Object { name, bytes } in objects {
            match Name::parse(&name) {
                Some(Name::Record(number)) => drop(catalog.records.insert(number)),
                Some(Name::Data(point)) if point.kind == Kind::Base => catalog.bases.push((point, bytes)),
                Some(Name::Data(point)) => catalog.data.entry(point.number).or_default().push((point, bytes)),
                Some(Name::Upload(point)) => catalog.uploads.push(point),
                None => {}
            }
        }
        catalog
    }

    /// As if no later number had been committed.
    pub(crate) fn through(mut self, number: u64) -> Self {
        self.records.retain(|record| *record <= number);
        self
    }

    /// The committed numbers with several attempts, whose records must be read to [settle](Self::settle) them.
    pub(crate) fn contested(&self) -> Vec<u64> {
        let is_contested = |number: &u64| self.data.get(number).is_some_and(|attempts| attempts.len() > 1);
        self.records.iter().copied().filter(is_contested).collect()
    }

    pub(crate) fn settle(&mut self, number: u64, winner: &str) {
        let attempts = self.data.entry(number).or_default();
        let lost = attempts.extract_if(.., |(point, _)| point.data_name() != winner);
        self.losers.extend(lost.map(|(point, _)| point));
    }

    /// The highest committed number; 0 if there is none.
    #[must_use]
    pub fn last_number(&self) -> u64 {
        self.records.last().copied().unwrap_or(0)
    }

    fn entry(&self, number: u64) -> Option<&(Point, u64)> {
        match &self.data.get(&number)?[..] {
            [only] if self.records.contains(&number) => Some(only),
            _ => None,
        }
    }

    /// Whether a point's data exists, committed or not.
    pub(crate) fn has_data(&self, point: &Point) -> bool {
        self.data
            .get(&point.number)
            .is_some_and(|attempts| attempts.iter().any(|(it, _)| it == point))
    }

    fn base(&self, anchor: u64) -> Option<&(Point, u64)> {
        let wanted = self.entry(anchor)?.0.base();
        self.bases.iter().find(|(base, _)| *base == wanted)
    }

    pub(crate) fn point(&self, number: u64) -> Result<&Point, RepositoryError> {
        Ok(&self.entry(number).ok_or(RepositoryError::Missing(number))?.0)
    }

    /// The length of the data of a point or a base.
    #[must_use]
    pub fn bytes(&self, point: &Point) -> u64 {
        let entry = match point.kind {
            Kind::Base => self.base(point.number),
            _ => self.entry(point.number),
        };
        entry.map_or(0, |(_, bytes)| *bytes)
    }

    /// The length of a point's data, and of its base if it is rebased.
    #[must_use]
    pub fn bytes_with_base(&self, point: &Point) -> u64 {
        let base = match point.kind {
            Kind::Rebased { anchor } => self.base(anchor),
            _ => None,
        };
        self.bytes(point) + base.map_or(0, |(_, bytes)| *bytes)
    }

    /// The committed points whose data exists, oldest first.
    pub fn points(&self) -> impl DoubleEndedIterator<Item = &Point> {
        self.records
            .iter()
            .filter_map(|number| Some(&self.entry(*number)?.0))
    }

    /// Those whose chains are complete.
    #[must_use]
    pub fn restorable(&self) -> Vec<&Point> {
        let mut points = Vec::<&Point>::new();
        for point in self.points() {
            if match point.kind {
                Kind::Incremental => points.last().is_some_and(|it| it.number + 1 == point.number),
                _ => self.chain(point.number).is_ok(),
            } {
                points.push(point);
            }
        }
        points
    }

    /// The last restorable point up to a number that lacks nothing.
    #[must_use]
    pub fn last_whole(&self, number: u64) -> Option<&Point> {
        let mut points = self.restorable().into_iter();
        points.rfind(|point| point.number <= number && !point.is_partial)
    }

    /// The number of committed points that cannot be restored, because an object is missing. Those that have expired,
    /// and stay only because a rebased point needs them, do not count.
    #[must_use]
    pub fn broken(&self) -> usize {
        let needed = self
            .restorable()
            .into_iter()
            .flat_map(|it| first_needed(it)..=it.number);
        self.records.len() - BTreeSet::from_iter(needed).len()
    }

    /// How many numbers between the first record and the last have none.
    #[must_use]
    pub fn lost(&self) -> u64 {
        let pairs = self.records.iter().zip(self.records.iter().skip(1));
        pairs.map(|(number, next)| next - number - 1).sum()
    }

    /// The last point at or before a time, if the listing proves which that is: the next number exists or it is the
    /// newest, and no other point's time contradicts those two. The exact time of a point names it in any case.
    pub fn at(&self, time_ms: u64) -> Result<&Point, TimeError<'_>> {
        let points = Vec::from_iter(self.points());
        let mut exact = points.iter().filter(|point| point.time_ms == time_ms);
        if let (Some(point), None) = (exact.next(), exact.next()) {
            return Ok(point);
        }
        let last = points.iter().rposition(|point| point.time_ms <= time_ms);
        let (before, after) = points.split_at(last.ok_or(TimeError::TooEarly)? + 1);
        let (point, next) = (before[before.len() - 1], after.first());
        if before.iter().any(|it| it.time_ms > point.time_ms)
            || next.is_some_and(|next| after.iter().any(|it| it.time_ms < next.time_ms))
        {
            return Err(TimeError::Disordered(candidates(&points, time_ms)));
        }
        match next.map_or(self.last_number() + 1, |next| next.number) == point.number + 1 {
            true => Ok(point),
            false => Err(TimeError::Gap(point)),
        }
    }

    /// What a restore of this number reads, in order: points, after a base if one of them is rebased.
    pub fn chain(&self, number: u64) -> Result<Vec<&Point>, RepositoryError> {
        let mut head = self.point(number)?;
        while head.kind == Kind::Incremental {
            head = self.point(head.number.checked_sub(1).ok_or(RepositoryError::Missing(0))?)?;
        }
        let points = (first_needed(head)..=number).map(|number| self.point(number));
        let mut chain = points.collect::<Result<Vec<_>, _>>()?;
        if let Kind::Rebased { anchor } = head.kind {
            chain.insert(
                0,
                &self
                    .base(anchor)
                    .ok_or(RepositoryError::MissingBase(head.number))?
                    .0,
            );
        }
        Ok(chain)
    }

    /// Expired chains, and what failed attempts have left. Bases from the number `pending` on may yet be used.
    pub(crate) fn garbage(&self, keep: Duration, pending: u64) -> Garbage {
        let kept = self.first_kept(keep);
        let expired = self.data.range(..kept).flat_map(|(_, attempts)| attempts);
        let later = self.data.range(kept..).flat_map(|(_, attempts)| attempts);
        let anchors = BTreeSet::from_iter(later.filter_map(|(point, _)| match point.kind {
            Kind::Rebased { anchor } => Some(anchor),
            _ => None,
        }));
        let is_unused = |base: &&(Point, u64)| base.0.number < pending && !anchors.contains(&base.0.number);
        let unneeded = expired.chain(self.bases.iter().filter(is_unused));
        let data = unneeded.map(|(point, _)| point).chain(&self.losers);
        let uploads = self.uploads.iter().filter(|point| match point.kind {
            Kind::Base => point.number < pending,
            _ => point.number <= self.last_number(),
        });
        let uploads = uploads.map(|point| upload_name(&point.data_name()));
        Garbage {
            // Newest first, so that an interruption leaves the beginning of a chain, which can be restored.
            records: self
                .records
                .range(..kept)
                .rev()
                .map(|it| record_name(*it))
                .collect(),
            rest: uploads.chain(data.map(Point::data_name)).collect(),
        }
    }

    fn first_kept(&self, keep: Duration) -> u64 {
        let points = self.restorable();
        let newest_ms = points.last().map_or(0, |newest| newest.followed_ms);
        let is_old =
            |point: &&&Point| Duration::from_millis(newest_ms.saturating_sub(point.followed_ms)) >= keep;
        let whole = points.iter().rposition(|point| !point.is_partial);
        let full = points[..whole.map_or(points.len(), |index| index + 1)]
            .iter()
            .take_while(is_old)
            .filter(|point| point.kind.begins_chain())
            .last();
        full.map_or(0, |point| first_needed(point))
    }
}

/// The lowest number that a point names.
fn first_needed(point: &Point) -> u64 {
    match point.kind {
        Kind::Rebased { anchor } => anchor.min(point.number),
        _ => point.number,
    }
}

/// The points after which the times pass `time_ms`, and those on both sides of a step back.
fn candidates<'a>(points: &[&'a Point], time_ms: u64) -> Vec<&'a Point> {
    let mut found = Vec::new();
    for (index, point) in points.iter().enumerate() {
        match points.get(index + 1) {
            Some(next) if next.time_ms < point.time_ms => found.extend([*point, *next]),
            next if point.time_ms <= time_ms && next.is_none_or(|next| next.time_ms > time_ms) => {
                found.push(*point)
            }
            _ => {}
        }
    }
    found.dedup();
    found
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn point(number: u64, time_ms: u64, followed_ms: u64, kind: Kind, id: u128) -> Point {
        Point {
            number,
            time_ms,
            followed_ms,
            kind,
            id: format!("{id:032x}"),
            is_encrypted: false,
            is_partial: false,
        }
    }

    /// The attempt with id 0 is the one that its record names.
    fn catalog(names: &BTreeSet<String>) -> Catalog {
        let object = |name: &String| Object {
            name: name.clone(),
            bytes: 1,
        };
        let mut catalog = Catalog::new(names.iter().map(object).collect());
        for number in catalog.contested() {
            let winner = catalog.data[&number]
                .iter()
                .map(|(it, _)| it.data_name())
                .min_by_key(|it| it.ends_with("1.backup"));
            catalog.settle(number, &winner.unwrap());
        }
        catalog
    }

    /// A follower with outages, a wall clock that jumps, failed attempts, lost objects and interrupted prunings.
    #[test]
    fn pruning_keeps_every_time_of_the_retention_and_no_older_chain() {
        for seed in 0..60 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let foreign = ["notes.txt", "1.json", "000000000001.json.bak"].map(str::to_owned);
            let (mut names, keep_ms, mut now_ms) =
                (BTreeSet::from(foreign.clone()), rng.random_range(1..60), 1);
            for number in 1..40 {
                now_ms += if rng.random_ratio(1, 15) {
                    200
                } else {
                    rng.random_range(1..10)
                };
                let is_full = number == 1 || rng.random_ratio(1, 4);
                let kind = if is_full { Kind::Full } else { Kind::Incremental };
                names.extend([
                    point(number, rng.random(), now_ms, kind, 0).data_name(),
                    record_name(number),
                ]);
                if rng.random_ratio(1, 20) {
                    names.remove(&record_name(rng.random_range(1..=number)));
                }
                let next = point(number + 1, 0, now_ms, Kind::Full, 1).data_name();
                let next = if rng.random() { upload_name(&next) } else { next };
                names.insert(next.clone());

                let before = catalog(&names);
                let Garbage { records, rest } = before.garbage(Duration::from_millis(keep_ms), number + 1);
                let is_complete = rng.random_ratio(3, 4);
                let count = if is_complete {
                    usize::MAX
                } else {
                    rng.random_range(0..6)
                };
                records
                    .iter()
                    .chain(&rest)
                    .take(count)
                    .for_each(|name| assert!(names.remove(name) || rest.contains(name)));

                let after = catalog(&names);
                let (was, is) = (before.restorable(), after.restorable());
                let cutoff_ms = was.last().map_or(0, |it| it.followed_ms).saturating_sub(keep_ms);
                let oldest = was
                    .iter()
                    .rposition(|it| it.followed_ms <= cutoff_ms)
                    .unwrap_or(0);
                assert!(is.ends_with(&was[oldest..]), "seed {seed}, point {number}");
                assert!(
                    foreign.iter().chain([&next]).all(|name| names.contains(name)),
                    "seed {seed}"
                );
                if is_complete {
                    let old_fulls = is
                        .iter()
                        .filter(|it| it.kind == Kind::Full && it.followed_ms <= cutoff_ms);
                    assert!(old_fulls.count() <= 1, "seed {seed}, point {number}");
                    assert!(
                        after.contested().is_empty() && after.losers.is_empty(),
                        "seed {seed}"
                    );
                    assert!(
                        after.uploads.iter().all(|it| it.number > after.last_number()),
                        "seed {seed}"
                    );
                }
            }
        }
    }

    /// A full backup and incremental points with these times, numbered from 1.
    fn names_at(times_ms: &[u64]) -> BTreeSet<String> {
        let names = (1..).zip(times_ms).flat_map(|(number, time_ms)| {
            let kind = if number == 1 {
                Kind::Full
            } else {
                Kind::Incremental
            };
            [
                point(number, *time_ms, number, kind, 0).data_name(),
                record_name(number),
            ]
        });
        names.collect()
    }

    #[test]
    fn the_chain_of_the_newest_whole_point_outlasts_the_retention() {
        let mut names = names_at(&[1, 2]);
        let mut add = |number, kind, is_partial| {
            let point = Point {
                is_partial,
                ..point(number, number, 100 * number, kind, 0)
            };
            names.extend([point.data_name(), record_name(number)]);
            let catalog = catalog(&names);
            let whole = catalog.last_whole(number).map(|it| it.number);
            (whole, catalog.garbage(Duration::from_millis(1), 0).records.len())
        };
        assert_eq!(add(3, Kind::Full, true), (Some(2), 0));
        assert_eq!(add(4, Kind::Incremental, true), (Some(2), 0));
        assert_eq!(add(5, Kind::Incremental, false), (Some(5), 2));
    }

    #[test]
    fn a_time_selects_a_point_and_a_gap_is_named() {
        let chosen = |catalog: &Catalog, time_ms| catalog.at(time_ms).ok().map(|point| point.number);
        let mut names = names_at(&[10, 20, 30, 40]);
        let whole = catalog(&names);
        let found = [9, 10, 29, 39, 900].map(|time_ms| chosen(&whole, time_ms));
        assert_eq!(found, [None, Some(1), Some(2), Some(3), Some(4)]);
        assert_eq!(whole.chain(4).unwrap().len(), 4);
        names.remove(&record_name(2));
        let gapped = catalog(&names);
        assert!(matches!(gapped.chain(4), Err(RepositoryError::Missing(2))));
        assert_eq!(
            (gapped.restorable().len(), gapped.broken(), gapped.lost()),
            (1, 2, 1)
        );
        assert_eq!(gapped.at(25), Err(TimeError::Gap(gapped.point(1).unwrap())));
        assert_eq!(chosen(&gapped, 10), Some(1));

        let stepped = catalog(&names_at(&[100, 110, 120, 30, 140]));
        let Err(TimeError::Disordered(named)) = stepped.at(105) else {
            panic!("no refusal")
        };
        assert_eq!(Vec::from_iter(named.iter().map(|it| it.number)), [1, 3, 4]);
        assert_eq!(
            [110, 30, 145].map(|time_ms| chosen(&stepped, time_ms)),
            [Some(2), Some(4), Some(5)]
        );
    }

    /// Every run of inner points has a clock that is behind or ahead, and any inner point may be lost.
    #[test]
    fn a_time_leads_to_the_right_point_or_to_none() {
        let runs = (2..7).flat_map(|first| (first..7).map(move |last| first..=last));
        for (wrong, error_ms) in runs.flat_map(|run| [-500, 0, 500].map(|ms| (run.clone(), ms))) {
            let shown = |n| (1_000 + 10 * n + if wrong.contains(&n) { error_ms } else { 0 }) as u64;
            for lost in [0, 2, 3, 4, 5, 6] {
                let mut names = names_at(&Vec::from_iter((1..=7_i64).map(shown)));
                names.remove(&record_name(lost));
                let catalog = catalog(&names);
                for asked_ms in (505..1_600).step_by(10) {
                    let right = (1..=7).rfind(|number| 1_000 + 10 * number <= asked_ms);
                    let found = catalog.at(asked_ms).ok().map(|point| point.number);
                    let may_refuse = found.is_none() && (error_ms, lost) != (0, 0);
                    assert!(
                        found == right || may_refuse,
                        "{wrong:?} {error_ms} {lost} {asked_ms}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_rebased_point_keeps_its_base_and_the_points_since_its_anchor() {
        let mut names = names_at(&[1, 2, 3, 4]);
        let base = |number| point(number, number, number, Kind::Base, 0).data_name();
        for (number, kind) in [(5, Kind::Rebased { anchor: 3 }), (6, Kind::Incremental)] {
            names.extend([
                point(number, number, number, kind, 0).data_name(),
                record_name(number),
            ]);
        }
        // One that failed, the one in use, and one that is not used yet.
        names.extend([
            base(2),
            upload_name(&base(2)),
            base(3),
            base(6),
            upload_name(&base(6)),
        ]);
        let mut prune = |keep_ms| {
            let Garbage { records, rest } = catalog(&names).garbage(Duration::from_millis(keep_ms), 6);
            names.retain(|name| !records.contains(name) && !rest.contains(name));
            (records.len(), rest.len(), catalog(&names))
        };
        let (records, rest, left) = prune(2);
        assert_eq!((records, rest, left.restorable().len()), (0, 2, 6));
        let (records, rest, left) = prune(1);
        assert_eq!(
            (records, rest, left.restorable().len(), left.broken()),
            (2, 2, 2, 0)
        );
        let chain = left.chain(6).unwrap();
        assert_eq!(Vec::from_iter(chain.iter().map(|it| it.number)), [3, 3, 4, 5, 6]);
        assert!(left.chain(4).is_err() && names.contains(&base(6)));
        names.remove(&base(3));
        assert!(matches!(
            catalog(&names).chain(6),
            Err(RepositoryError::MissingBase(5))
        ));
    }
}
