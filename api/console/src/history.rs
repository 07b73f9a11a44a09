//! Figures over time, such as the cluster's request rate and latency, in the columns of the heat map.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use crate::heat::{COLUMNS, STEPS_S};
use crate::served::Served;

/// For each resolution, the columns by their number since the console's start.
#[derive(Default)]
pub(crate) struct Columns<T>([BTreeMap<u64, T>; STEPS_S.len()]);

/// What the hosts served.
pub(crate) type History = Columns<Served>;

impl<T: Default> Columns<T> {
    /// Calls `add` for the columns of the `elapsed_ms` up to `now_s`.
    pub(crate) fn add(&mut self, now_s: u64, elapsed_ms: u64, add: impl Fn(&mut T)) {
        for (columns, step_s) in self.0.iter_mut().zip(STEPS_S) {
            // A poll that waits for silent hosts can span columns. Each gets the interval's mean.
            let last = now_s / step_s;
            let spanned = last - now_s.saturating_sub(elapsed_ms.div_ceil(1_000)) / step_s;
            for age in 0..spanned.clamp(1, COLUMNS) {
                add(columns.entry(last - age).or_default());
            }
            columns.retain(|number, _| number + COLUMNS > now_s / step_s);
        }
    }

    /// The oldest column first; null where nothing was measured.
    pub(crate) fn map(&self, resolution: usize, now_s: u64, point: impl Fn(&T) -> Value) -> Value {
        let column = |age: u64| self.0[resolution].get(&(now_s / STEPS_S[resolution]).checked_sub(age)?);
        (0..COLUMNS).rev().map(|age| column(age).map(&point)).collect()
    }
}

impl History {
    /// Records what the hosts served in the `elapsed_ms` up to `now_s`.
    pub(crate) fn record(&mut self, now_s: u64, elapsed_ms: u64, hosts: &[Served]) {
        self.add(now_s, elapsed_ms, |column| {
            column.ms += elapsed_ms;
            hosts.iter().for_each(|served| column.add_requests(served));
        });
    }

    pub(crate) fn points(&self, resolution: usize, now_s: u64) -> Value {
        self.map(resolution, now_s, |column| {
            json!({
                "rate": column.per_s(column.requests),
                "mean_micros": column.mean_micros(),
                // Beyond the last bucket, the chart shows that bucket's bound.
                "p99_micros": column.p99_micros().or(column.mean_micros().and(column.bound_micros())),
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_summed_and_gaps_stay_empty() {
        let host = |requests: u64, micros: u64| Served {
            requests,
            sum_micros: requests * micros,
            buckets: [(micros, requests)].into(),
            ..Served::default()
        };
        let mut history = History::default();
        history.record(5, 2_000, &[host(90, 100), host(10, 1_100)]);
        let points = history.points(0, 10);
        assert_eq!(
            points[58],
            json!({"rate": 50.0, "mean_micros": 200, "p99_micros": 1_100})
        );
        assert!(points[57].is_null() && points[59].is_null());
        history.record(305, 1_000, &[]);
        assert_eq!(history.0[0].len(), 1);

        history.record(316, 11_000, &[host(110, 100)]);
        let points = history.points(0, 316);
        assert_eq!(
            [57, 58, 59].map(|column| points[column]["rate"].as_f64()),
            [0.0, 10.0, 10.0].map(Some)
        );
    }
}
