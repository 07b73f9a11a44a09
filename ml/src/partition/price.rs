//! The latency of a sample under a set of cuts, transactions included, and the cheapest subset of those cuts.
//!
//! A request within one shard costs the round trip to its home. A divided transaction prepares at one shard and
//! then commits at another, so it costs both round trips and a second commit. Each end pays its own half. The cost
//! of a shard therefore depends on its range alone, and dynamic programming finds the exact optimum.
//!
//! Left out: the shards between a transaction's first and last key, which prepare in parallel.

use std::collections::{BTreeMap, BTreeSet};

use super::sample::{HomeCosts, KeyAccess, part_of};

/// The ranges between candidate cuts. All costs are microseconds, by home.
pub(super) struct Pieces(Vec<Piece>);

#[derive(Clone)]
struct Piece {
    /// Its cost as a shard of its own.
    alone: Vec<f64>,
    /// What its transactions save if an earlier piece is in the same shard, by that piece's number.
    joined: BTreeMap<usize, Vec<f64>>,
}

/// Adjacent pieces that form a shard.
#[derive(Clone, Copy)]
pub(super) struct Segment {
    pub(super) first_piece: usize,
    pub(super) home: usize,
}

impl Pieces {
    /// Divides a sample at sorted `cuts`.
    pub(super) fn new(sample: &[KeyAccess<'_>], cuts: &[&[u8]], costs: &HomeCosts) -> Self {
        let zeros = || vec![0.0; costs.homes()];
        let empty = Piece {
            alone: zeros(),
            joined: BTreeMap::new(),
        };
        let mut pieces = vec![empty; cuts.len() + 1];
        for (access, weight) in sample.iter().zip(request_shares(sample)) {
            let (first, last) = access.span.unwrap_or((access.key, access.key));
            let (first, last) = (part_of(first, cuts), part_of(last, cuts));
            for home in 0..costs.homes() {
                let whole = weight * costs.micros(access, home);
                if first == last {
                    pieces[first].alone[home] += whole;
                    continue;
                }
                let each_end = whole + weight * costs.commit_micros(home) / 2.0;
                pieces[first].alone[home] += each_end;
                pieces[last].alone[home] += each_end;
                pieces[last].joined.entry(first).or_insert_with(zeros)[home] += 2.0 * each_end - whole;
            }
        }
        Self(pieces)
    }

    /// The cost with every piece in a shard of its own, at its best home.
    pub(super) fn total_micros(&self) -> f64 {
        let cheapest = |piece: &Piece| piece.alone.iter().copied().reduce(f64::min);
        self.0.iter().filter_map(cheapest).sum()
    }

    /// The cheapest shards in key order, if each costs `shard_micros`. The time is quadratic in the pieces.
    pub(super) fn cheapest(&self, shard_micros: f64) -> Vec<Segment> {
        // For each start, the cost of all pieces so far if the last shard begins there.
        let mut open: Vec<Vec<f64>> = Vec::new();
        let (mut best_ending_at, mut best_micros) = (Vec::new(), 0.0);
        for piece in &self.0 {
            open.push(vec![best_micros + shard_micros; piece.alone.len()]);
            best_micros = f64::INFINITY;
            let (mut added, mut best) = (
                piece.alone.clone(),
                Segment {
                    first_piece: 0,
                    home: 0,
                },
            );
            for (first_piece, totals) in open.iter_mut().enumerate().rev() {
                let saved = piece.joined.get(&first_piece);
                for (home, total) in totals.iter_mut().enumerate() {
                    added[home] -= saved.map_or(0.0, |saved| saved[home]);
                    *total += added[home];
                    if *total <= best_micros {
                        (best, best_micros) = (Segment { first_piece, home }, *total);
                    }
                }
            }
            best_ending_at.push(best);
        }
        let before = |segment: &Segment| best_ending_at[..segment.first_piece].last().copied();
        let mut segments = Vec::from_iter(std::iter::successors(best_ending_at.last().copied(), before));
        segments.reverse();
        segments
    }
}

/// Each access's share of its request. A transaction has two keys or more, though the sample may lack some.
fn request_shares<'s>(sample: &'s [KeyAccess<'s>]) -> impl Iterator<Item = f64> {
    let transaction = |access: &KeyAccess<'s>| {
        let span = access.span.filter(|(first, last)| first < last)?;
        Some((access.slot, access.origin, span))
    };
    let mut keys = BTreeMap::<_, BTreeSet<&[u8]>>::new();
    for access in sample {
        if let Some(id) = transaction(access) {
            keys.entry(id).or_default().insert(access.key);
        }
    }
    sample
        .iter()
        .map(move |access| transaction(access).map_or(1.0, |id| 1.0 / keys[&id].len().max(2) as f64))
}
