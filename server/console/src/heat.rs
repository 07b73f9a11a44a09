//! Access rates by shard over time, at several resolutions, in bounded memory.
//!
//! Every column has one cell for each current shard. When boundaries change, history is redistributed:
//! a merge adds cells, and a split divides one equally.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

/// Columns kept at each resolution.
pub(crate) const COLUMNS: u64 = 60;
/// Seconds per column, for spans of five minutes, an hour and a day.
pub(crate) const STEPS_S: [u64; 3] = [5, 60, 1_440];

#[derive(Default)]
pub(crate) struct Heat {
    /// The first key of each shard, ascending from the empty key.
    starts: Vec<Bytes>,
    /// For each of [`STEPS_S`], the columns by their number. Unobserved ones are absent.
    columns: [BTreeMap<u64, Column>; STEPS_S.len()],
}

#[derive(Default)]
struct Column {
    observed_s: f32,
    accesses: Vec<f32>,
}

impl Heat {
    pub(crate) fn reshard(&mut self, starts: Vec<Bytes>) {
        if starts == self.starts {
            return;
        }
        let overlap = |old: usize| {
            let first = starts
                .partition_point(|start| *start <= self.starts[old])
                .saturating_sub(1);
            let end = self.starts.get(old + 1);
            first
                ..starts
                    .partition_point(|start| end.is_none_or(|end| start < end))
                    .max(first)
        };
        let overlaps: Vec<_> = (0..self.starts.len()).map(overlap).collect();
        for column in self.columns.iter_mut().flat_map(BTreeMap::values_mut) {
            let old = std::mem::replace(&mut column.accesses, vec![0.0; starts.len()]);
            for (accesses, overlap) in old.into_iter().zip(&overlaps) {
                for cell in &mut column.accesses[overlap.clone()] {
                    *cell += accesses / overlap.len() as f32;
                }
            }
        }
        self.starts = starts;
    }

    /// Adds each shard's accesses of the `elapsed_s` seconds before `now_s`.
    pub(crate) fn record(&mut self, now_s: u64, elapsed_s: f32, accesses: &[f32]) {
        for (columns, step_s) in self.columns.iter_mut().zip(STEPS_S) {
            let number = now_s / step_s;
            columns.retain(|old, _| old + COLUMNS > number);
            let column = columns.entry(number).or_default();
            column.observed_s += elapsed_s;
            column.accesses.resize(self.starts.len(), 0.0);
            for (cell, added) in column.accesses.iter_mut().zip(accesses) {
                *cell += added;
            }
        }
    }

    /// Accesses per second of adjacent shards in the [`COLUMNS`] up to `now_s`, the oldest first.
    pub(crate) fn rates(&self, resolution: usize, now_s: u64, shards: Range<usize>) -> Vec<Option<f32>> {
        let rate = |age| {
            let column = self.columns[resolution].get(&(now_s / STEPS_S[resolution]).checked_sub(age)?)?;
            Some(column.accesses.get(shards.clone())?.iter().sum::<f32>() / column.observed_s)
        };
        (0..COLUMNS).rev().map(rate).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn starts(keys: impl IntoIterator<Item = u8>) -> Vec<Bytes> {
        [Bytes::new()]
            .into_iter()
            .chain(keys.into_iter().map(|key| vec![key].into()))
            .collect()
    }

    #[test]
    fn history_follows_its_keys_and_ages_out() {
        let mut heat = Heat::default();
        heat.reshard(starts([10]));
        heat.record(0, 2.0, &[8.0, 20.0]);
        heat.reshard(starts([5, 10]));
        let newest = [0, 1, 2].map(|shard| heat.rates(0, 0, shard..shard + 1)[59]);
        assert_eq!(newest, [Some(2.0), Some(2.0), Some(10.0)]);
        assert_eq!(heat.rates(0, 5, 0..3)[58..], [Some(14.0), None]);
        heat.record(300, 1.0, &[0.0; 3]);
        assert_eq!(heat.columns.each_ref().map(BTreeMap::len), [1, 2, 1]);
    }

    proptest! {
        #[test]
        fn resharding_keeps_the_total(
            layouts in prop::collection::vec(prop::collection::btree_set(0..12_u8, 0..8), 1..6),
        ) {
            let mut heat = Heat::default();
            heat.reshard(starts([6]));
            heat.record(0, 1.0, &[30.0, 70.0]);
            for layout in layouts {
                heat.reshard(starts(layout));
                let total = heat.rates(0, 0, 0..heat.starts.len())[59].unwrap();
                prop_assert!((total - 100.0).abs() < 0.01);
            }
        }
    }
}
