//! The inputs of partitioning by affinity: sampled accesses, and what they cost at each possible home.

use super::price::Pieces;

/// What a second commit costs within a region, as a share of one between regions. It stands for the locks and the
/// further messages too.
const LOCAL_COMMIT_SHARE: f64 = 0.25;

/// The time slots of a profiler window. Accesses in different slots count as independent.
pub const SLOTS_PER_WINDOW: u64 = 128;

/// One sampled access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyAccess<'a> {
    /// The key.
    pub key: &'a [u8],
    /// Where it came from, as a row of the [`HomeCosts`].
    pub origin: usize,
    /// When it happened; see [`SLOTS_PER_WINDOW`].
    pub slot: u64,
    /// The first and last key of the transaction that it was part of.
    pub span: Option<(&'a [u8], &'a [u8])>,
}

impl KeyAccess<'_> {
    /// The number of its profiler window.
    pub fn window(&self) -> u64 {
        self.slot / SLOTS_PER_WINDOW
    }
}

/// Round trips from each origin to each possible home.
#[derive(Clone, Debug)]
pub struct HomeCosts {
    by_origin: Vec<Vec<u32>>,
    /// For two homes, the most that any origin saves at one of them.
    distances: Vec<Vec<u32>>,
    /// What one more commit costs at each home.
    commits: Vec<f64>,
}

impl HomeCosts {
    /// Takes microseconds, with a row for each origin and a column for each home. A commit is assumed to wait for
    /// the nearest other home.
    pub fn new(by_origin: Vec<Vec<u32>>) -> Self {
        let homes = by_origin.iter().map(Vec::len).min().unwrap_or(0);
        let distance = |a: usize, b: usize| {
            by_origin
                .iter()
                .map(|row| row[a].abs_diff(row[b]))
                .fold(0, u32::max)
        };
        let distances = (0..homes)
            .map(|a| (0..homes).map(|b| distance(a, b)).collect())
            .collect();
        let nearest = |a| {
            (0..homes)
                .map(|b| distance(a, b))
                .filter(|micros| *micros > 0)
                .min()
        };
        let commits = (0..homes)
            .map(|home| nearest(home).map_or(0.0, f64::from))
            .collect();
        Self {
            by_origin,
            distances,
            commits,
        }
    }

    /// The same if each home has a quorum in its own region.
    pub fn with_local_quorums(self) -> Self {
        self.with_commits_scaled(LOCAL_COMMIT_SHARE)
    }

    /// The microseconds that sorted `cuts` save the mean access of a sorted sample, with every part at its
    /// best home. Negative if the transactions that they divide lose more.
    pub fn saved_micros(&self, sample: &[KeyAccess<'_>], cuts: &[&[u8]]) -> f64 {
        let cost = |cuts| Pieces::new(sample, cuts, self).total_micros();
        (cost(&[]) - cost(cuts)) / sample.len().max(1) as f64
    }

    pub(super) fn with_commits_scaled(mut self, factor: f64) -> Self {
        self.commits.iter_mut().for_each(|micros| *micros *= factor);
        self
    }

    pub(super) fn commit_micros(&self, home: usize) -> f64 {
        self.commits[home]
    }

    pub(super) fn homes(&self) -> usize {
        self.distances.len()
    }

    pub(super) fn distance(&self, home: usize, other: usize) -> f64 {
        self.distances[home][other].into()
    }

    pub(super) fn micros(&self, access: &KeyAccess<'_>, home: usize) -> f64 {
        self.by_origin[access.origin][home].into()
    }

    pub(super) fn total(&self, accesses: &[KeyAccess<'_>], home: usize) -> f64 {
        accesses.iter().map(|access| self.micros(access, home)).sum()
    }

    /// The cheapest home, and its total.
    pub(super) fn best(&self, accesses: &[KeyAccess<'_>]) -> Option<(usize, f64)> {
        let totals = (0..self.homes()).map(|home| (home, self.total(accesses, home)));
        totals.min_by(|a, b| a.1.total_cmp(&b.1))
    }
}

/// The number of the part that sorted `cuts` put a key in.
pub(super) fn part_of(key: &[u8], cuts: &[&[u8]]) -> usize {
    cuts.partition_point(|cut| *cut <= key)
}

/// The parts of a sorted sample that are not empty.
pub(super) fn parts<'s, 'a>(
    sample: &'s [KeyAccess<'a>],
    cuts: &[&[u8]],
) -> impl Iterator<Item = &'s [KeyAccess<'a>]> {
    sample.chunk_by(|a, b| part_of(a.key, cuts) == part_of(b.key, cuts))
}
