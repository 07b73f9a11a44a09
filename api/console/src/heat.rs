//! Access rates by shard over time, at several resolutions, in bounded memory.
//!
//! Every column has one cell for each current shard. When boundaries change, history is redistributed: a merge adds
//! cells, and a split divides one as the accesses after it do. Until enough of those are seen, the division is provisional.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

/// Columns kept at each resolution.
pub(crate) const COLUMNS: u64 = 60;
/// Seconds per column, for spans of five minutes, an hour and a day.
pub(crate) const STEPS_S: [u64; 3] = [5, 60, 1_440];
/// The division of the past is final once the boundaries have held for this long, or have changed this often.
const SETTLE_S: f32 = 30.0;
const UNSETTLED_MAX: usize = 16;

/// A shard, whose keys end where the next one's begin.
#[derive(Clone, PartialEq)]
pub(crate) struct Row {
    pub(crate) start: Bytes,
    /// It lies within a collection, which had no keys before it had shards.
    pub(crate) is_collection: bool,
}

#[derive(Default)]
pub(crate) struct Heat {
    present: Layer,
    /// What was recorded under earlier boundaries, the newest first.
    unsettled: VecDeque<Layer>,
    /// All layers under the present boundaries, while there are several.
    combined: Option<Layer>,
    /// Observed under the present boundaries.
    held_s: f32,
}

#[derive(Clone, Default)]
struct Layer {
    /// Ascending from the empty key.
    rows: Vec<Row>,
    /// For each of [`STEPS_S`], the columns by their number. Unobserved ones are absent.
    columns: [BTreeMap<u64, Column>; STEPS_S.len()],
}

#[derive(Clone, Default)]
struct Column {
    observed_s: f32,
    accesses: Vec<f32>,
}

impl Heat {
    pub(crate) fn reshard(&mut self, rows: Vec<Row>) {
        if rows == self.present.rows {
            return;
        }
        if self.unsettled.len() >= UNSETTLED_MAX {
            self.settle();
        }
        let earlier = std::mem::replace(
            &mut self.present,
            Layer {
                rows,
                ..Layer::default()
            },
        );
        if !earlier.columns[0].is_empty() {
            self.unsettled.push_front(earlier);
        }
        self.held_s = 0.0;
        self.combine();
    }

    /// Adds each shard's accesses of the `elapsed_s` seconds before `now_s`.
    pub(crate) fn record(&mut self, now_s: u64, elapsed_s: f32, accesses: &[f32]) {
        for (columns, step_s) in self.present.columns.iter_mut().zip(STEPS_S) {
            let number = now_s / step_s;
            columns.retain(|old, _| old + COLUMNS > number);
            let column = columns.entry(number).or_default();
            column.observed_s += elapsed_s;
            column.accesses.resize(self.present.rows.len(), 0.0);
            for (cell, added) in column.accesses.iter_mut().zip(accesses) {
                *cell += added;
            }
        }
        self.combine();
        self.held_s += elapsed_s;
        if self.held_s >= SETTLE_S {
            self.settle();
        }
    }

    /// Accesses per second of adjacent shards in the [`COLUMNS`] up to `now_s`, the oldest first.
    pub(crate) fn rates(&self, resolution: usize, now_s: u64, shards: Range<usize>) -> Vec<Option<f32>> {
        let columns = &self.combined.as_ref().unwrap_or(&self.present).columns[resolution];
        let rate = |age| {
            let column = columns.get(&(now_s / STEPS_S[resolution]).checked_sub(age)?)?;
            Some(column.accesses.get(shards.clone())?.iter().sum::<f32>() / column.observed_s)
        };
        (0..COLUMNS).rev().map(rate).collect()
    }

    fn combine(&mut self) {
        let combine = || self.unsettled.iter().fold(self.present.clone(), Layer::absorb);
        self.combined = (!self.unsettled.is_empty()).then(combine);
    }

    fn settle(&mut self) {
        if let Some(combined) = self.combined.take() {
            self.present = combined;
            self.unsettled.clear();
        }
    }
}

impl Layer {
    /// Adds what was recorded before this layer.
    fn absorb(mut self, earlier: &Self) -> Self {
        let heirs = Vec::from_iter((0..earlier.rows.len()).map(|row| self.heirs(earlier, row)));
        for (columns, earlier) in self.columns.iter_mut().zip(&earlier.columns) {
            for (number, old) in earlier {
                let column = columns.entry(*number).or_default();
                column.observed_s += old.observed_s;
                column.accesses.resize(self.rows.len(), 0.0);
                for (accesses, heirs) in old.accesses.iter().zip(&heirs) {
                    for (row, share) in heirs {
                        column.accesses[*row] += accesses * share;
                    }
                }
            }
        }
        self
    }

    /// The rows that have the keys of an earlier one, with their shares of its accesses. If none was used, the first has all.
    fn heirs(&self, earlier: &Self, row: usize) -> Vec<(usize, f32)> {
        let (old, next) = (&earlier.rows[row], earlier.rows.get(row + 1));
        let first = self
            .rows
            .partition_point(|it| it.start <= old.start)
            .saturating_sub(1);
        let end = self
            .rows
            .partition_point(|it| next.is_none_or(|next| it.start < next.start));
        let weight = |row: usize| match self.rows[row].is_collection && !old.is_collection {
            true => 0.0,
            false => self.columns[STEPS_S.len() - 1]
                .values()
                .map(|it| it.accesses[row])
                .sum::<f32>(),
        };
        let total: f32 = (first..end).map(weight).sum();
        let share = |row| match total > 0.0 {
            true => (row, weight(row) / total),
            false => (row, f32::from(row == first)),
        };
        (first..end).map(share).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn starts(keys: impl IntoIterator<Item = u8>) -> Vec<Row> {
        let starts = [Bytes::new()]
            .into_iter()
            .chain(keys.into_iter().map(|key| vec![key].into()));
        starts
            .map(|start| Row {
                start,
                is_collection: false,
            })
            .collect()
    }

    /// Each shard's rate in the first column.
    fn first_rates(heat: &Heat) -> Vec<f32> {
        let shards = 0..heat.present.rows.len();
        shards
            .map(|shard| heat.rates(0, 0, shard..shard + 1)[59].unwrap())
            .collect()
    }

    #[test]
    fn history_follows_its_keys_and_ages_out() {
        let mut heat = Heat::default();
        heat.reshard(starts([10]));
        heat.record(0, 2.0, &[8.0, 20.0]);
        heat.reshard(starts([5, 10]));
        assert_eq!(first_rates(&heat), [4.0, 0.0, 10.0]);
        assert_eq!(heat.rates(0, 5, 0..3)[58..], [Some(14.0), None]);
        heat.record(30, SETTLE_S, &[1.0, 3.0, 0.0]);
        heat.record(35, 5.0, &[100.0, 0.0, 0.0]);
        assert_eq!(first_rates(&heat), [1.0, 3.0, 10.0]);
        heat.record(400, 1.0, &[0.0; 3]);
        assert_eq!(heat.present.columns.each_ref().map(BTreeMap::len), [1, 2, 1]);
    }

    #[test]
    fn a_new_collection_takes_none_of_its_neighbours_past() {
        let mut heat = Heat::default();
        heat.reshard(starts([]));
        heat.record(0, 1.0, &[5.0]);
        heat.reshard(starts([3]));
        heat.record(5, 1.0, &[0.0, 5.0]);
        let mut rows = starts([3, 6]);
        rows[1].is_collection = true;
        heat.reshard(rows);
        heat.record(10, 1.0, &[0.0, 50.0, 5.0]);
        assert_eq!(first_rates(&heat), [0.0, 0.0, 5.0]);
    }

    proptest! {
        #[test]
        fn resharding_keeps_the_total(
            layouts in prop::collection::vec(prop::collection::btree_set(0..12_u8, 0..8), 1..24),
        ) {
            let mut heat = Heat::default();
            heat.reshard(starts([6]));
            heat.record(0, 1.0, &[30.0, 70.0]);
            for layout in layouts {
                let accesses = Vec::from_iter(layout.iter().copied().map(f32::from));
                heat.reshard(starts(layout));
                heat.record(5, 1.0, &accesses);
                prop_assert!((first_rates(&heat).iter().sum::<f32>() - 100.0).abs() < 0.01);
            }
        }
    }
}
