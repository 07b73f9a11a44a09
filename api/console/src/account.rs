//! The history of what clients wait for distance, and of the bytes between regions.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Traffic;
use client::proto::RegionWaits;
use serde_json::{Map, Value, json};

use crate::history::Columns;

/// The controller's sums change every five seconds. After a longer pause, the columns in between stay empty.
const CHANGE_SPAN_MAX: Duration = Duration::from_secs(10);

/// Accesses, their actual wait, and their wait in one region.
type Sums = [u64; 3];

#[derive(Default)]
pub(crate) struct AccountHistory {
    /// The controller's sums by the clients' region, and when they last changed.
    last: Option<(Duration, BTreeMap<String, Sums>)>,
    waits: Columns<BTreeMap<String, Sums>>,
    /// Milliseconds, and the bytes in them.
    traffic: Columns<(u64, Traffic)>,
}

impl AccountHistory {
    /// Takes the controller's running sums. The first are only a baseline, and so are those of a new controller.
    pub(crate) fn record_waits(&mut self, now: Duration, total: &[RegionWaits]) {
        let row = |it: &RegionWaits| {
            (
                it.region.clone(),
                [it.accesses, it.actual_micros, it.one_region_micros],
            )
        };
        let total = BTreeMap::from_iter(total.iter().map(row));
        if self.last.as_ref().is_some_and(|(_, last)| *last == total) {
            return;
        }
        let Some((then, earlier)) = self.last.replace((now, total.clone())) else {
            return;
        };
        let has_risen = |(region, then): (&String, &Sums)| {
            total
                .get(region)
                .is_some_and(|now| then.iter().zip(now).all(|(then, now)| then <= now))
        };
        if !earlier.iter().all(has_risen) {
            return;
        }
        let elapsed_ms = (now - then).min(CHANGE_SPAN_MAX).as_millis() as u64;
        self.waits.add(now.as_secs(), elapsed_ms, |column| {
            for (region, now) in &total {
                let then = earlier.get(region).copied().unwrap_or_default();
                let sums = column.entry(region.clone()).or_default();
                *sums = std::array::from_fn(|at| sums[at] + now[at] - then[at]);
            }
        });
    }

    /// Takes what the hosts sent in the `elapsed_ms` up to `now_s`.
    pub(crate) fn record_traffic(&mut self, now_s: u64, elapsed_ms: u64, sent: &Traffic) {
        self.traffic.add(now_s, elapsed_ms, |(ms, traffic)| {
            *ms += elapsed_ms;
            traffic.merge(sent);
        });
    }

    /// Mean waits in microseconds.
    pub(crate) fn waits(&self, resolution: usize, now_s: u64) -> Value {
        self.waits.map(resolution, now_s, |column| {
            let sum = |at: usize| column.values().map(|sums| sums[at]).sum::<u64>();
            let regions = column
                .iter()
                .map(|(region, [accesses, micros, _])| json!([region, micros.checked_div(*accesses)]));
            json!({
                "actual": sum(1).checked_div(sum(0)),
                "one_region": sum(2).checked_div(sum(0)),
                "regions": Value::from_iter(regions),
            })
        })
    }

    /// Bytes per second, by purpose.
    pub(crate) fn traffic(&self, resolution: usize, now_s: u64) -> Value {
        self.traffic.map(resolution, now_s, |(ms, traffic)| {
            let rates = traffic
                .by_purpose()
                .map(|bytes| Value::from(bytes * 1_000 / ms.max(&1)));
            Map::from_iter(Traffic::PURPOSES.map(str::to_owned).into_iter().zip(rates)).into()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_history_shows_increases_and_outlives_a_controller() {
        let mut history = AccountHistory::default();
        for (now_s, accesses, actual_micros) in [(0, 100, 9_000), (5, 110, 9_200), (10, 1, 70), (15, 3, 80)] {
            let row = RegionWaits {
                region: "eu".into(),
                accesses,
                actual_micros,
                one_region_micros: 100 * accesses,
                ..RegionWaits::default()
            };
            history.record_waits(Duration::from_secs(now_s), &[row]);
        }
        let points = history.waits(0, 15);
        assert_eq!(
            points[57],
            json!({"actual": 20, "one_region": 100, "regions": [["eu", 20]]})
        );
        assert!(points[56].is_null() && points[58].is_null());
        assert_eq!(points[59]["actual"], 5);
    }
}
