//! What a listing says about a repository: its points, their chains, and what pruning may delete. No I/O.
//!
//! Pruning removes whole chains, and keeps the one that serves the oldest time within the retention. It never touches
//! a number above the last record, which a writer may be about to commit.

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
    uploads: Vec<Point>,
    /// The attempts that a record shows to have lost.
    losers: Vec<Point>,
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

    pub(crate) fn has_record(&self, number: u64) -> bool {
        self.records.contains(&number)
    }

    /// The highest committed number; 0 if there is none.
    #[must_use]
    pub fn last_number(&self) -> u64 {
        self.records.last().copied().unwrap_or(0)
    }

    fn entry(&self, number: u64) -> Option<&(Point, u64)> {
        match &self.data.get(&number)?[..] {
            [only] if self.has_record(number) => Some(only),
            _ => None,
        }
    }

    /// The length of a point's data.
    #[must_use]
    pub fn bytes(&self, point: &Point) -> u64 {
        self.entry(point.number).map_or(0, |(_, bytes)| *bytes)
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
            if point.kind != Kind::Incremental
                || points.last().is_some_and(|it| it.number + 1 == point.number)
            {
                points.push(point);
            }
        }
        points
    }

    /// The number of committed points that cannot be restored, because an object is missing.
    #[must_use]
    pub fn broken(&self) -> usize {
        self.records.len() - self.restorable().len()
    }

    /// The last point at or before a time. If the writer's clock was set back, an exact match comes first.
    #[must_use]
    pub fn at(&self, time_ms: u64) -> Option<&Point> {
        let exact = self.points().rfind(|point| point.time_ms == time_ms);
        exact.or_else(|| self.points().rfind(|point| point.time_ms <= time_ms))
    }

    /// The points that a restore of this number reads, oldest first.
    pub fn chain(&self, number: u64) -> Result<Vec<&Point>, RepositoryError> {
        let mut chain = Vec::new();
        for number in (0..=number).rev() {
            let (point, _) = self.entry(number).ok_or(RepositoryError::Missing(number))?;
            chain.push(point);
            if point.kind != Kind::Incremental {
                break;
            }
        }
        chain.reverse();
        Ok(chain)
    }

    /// Expired chains, and what failed attempts have left.
    pub(crate) fn garbage(&self, keep: Duration) -> Garbage {
        let kept = self.first_kept(keep);
        let expired = self.data.range(..kept).flat_map(|(_, attempts)| attempts);
        let data = expired.map(|(point, _)| point).chain(&self.losers);
        let uploads = self
            .uploads
            .iter()
            .filter(|point| point.number <= self.last_number());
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
        let full = points
            .iter()
            .take_while(is_old)
            .filter(|point| point.kind == Kind::Full)
            .last();
        full.map_or(0, |point| point.number)
    }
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
                let Garbage { records, rest } = before.garbage(Duration::from_millis(keep_ms));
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

    #[test]
    fn a_time_selects_a_point_and_a_gap_is_named() {
        let mut names = BTreeSet::new();
        for (number, time_ms) in [(1, 10), (2, 900), (3, 30), (4, 40)] {
            let kind = if number == 1 {
                Kind::Full
            } else {
                Kind::Incremental
            };
            names.extend([
                point(number, time_ms, number, kind, 0).data_name(),
                record_name(number),
            ]);
        }
        let whole = catalog(&names);
        let chosen = [9, 10, 29, 39, 900, 901].map(|time_ms| whole.at(time_ms).map(|point| point.number));
        assert_eq!(chosen, [None, Some(1), Some(1), Some(3), Some(2), Some(4)]);
        assert_eq!(whole.chain(4).unwrap().len(), 4);
        names.remove(&record_name(2));
        let gapped = catalog(&names);
        assert!(matches!(gapped.chain(4), Err(RepositoryError::Missing(2))));
        assert_eq!((gapped.restorable().len(), gapped.broken()), (1, 2));
    }
}
