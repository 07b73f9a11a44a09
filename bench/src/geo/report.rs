//! The stores and goals that are compared across regions, and the figures of one replay.

use std::fmt;

use clap::ValueEnum;
use godwit_demo::demo::Measured;
use godwit_demo::report::Price;
use serde::Serialize;

use crate::report::Report;

/// The loss that a cluster survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// Of a zone: etcd runs in its best region.
    Zone,
    /// Of a region: etcd has a member in each of three.
    Region,
}

/// A store that is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum StoreName {
    /// Godwit.
    Godwit,
    /// etcd.
    Etcd,
}

/// One store's replay under one goal.
pub(super) struct Replayed {
    pub(super) measured: Measured,
    pub(super) price: Price,
    /// Acknowledged writes that could not be read back.
    pub(super) lost_writes: u64,
    /// Failed operations.
    pub(super) errors: u64,
}

pub(super) fn add_replays(report: &mut Report, goal: Goal, godwit: &Replayed, etcd: &Replayed) {
    report.begin_table(format!("Surviving a {goal}"));
    for (store, replayed) in [(StoreName::Godwit, godwit), (StoreName::Etcd, etcd)] {
        let Replayed { measured, price, .. } = replayed;
        let mut add = |name: &str, value: f64| report.add_in(store, name, value);
        add("mean, ms", measured.latency_mean_us() / 1e3);
        add("mean round trip to the leader, ms", measured.rtt_mean_us() / 1e3);
        let kinds = [("reads", &measured.reads), ("writes", &measured.writes)];
        for (kind, micros) in kinds.into_iter().filter(|(_, micros)| !micros.is_empty()) {
            add(kind, micros.len() as f64);
            add(&format!("{kind}: mean, ms"), micros.mean() / 1e3);
            add(
                &format!("{kind}: p50, ms"),
                micros.value_at_quantile(0.5) as f64 / 1e3,
            );
            add(
                &format!("{kind}: p99, ms"),
                micros.value_at_quantile(0.99) as f64 / 1e3,
            );
        }
        add("home moves", price.home_moves() as f64);
        add("MB copied", price.bytes_copied as f64 / 1e6);
        add("copies per shard", price.replicas_per_shard);
        report.add_faults(store, "lost writes", replayed.lost_writes);
        report.add_faults(store, "failed operations", replayed.errors);
    }
    let ratio = godwit.measured.latency_mean_us() / etcd.measured.latency_mean_us();
    report.add_in(StoreName::Godwit, "mean / etcd's", ratio);
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Zone => "zone",
            Self::Region => "region",
        })
    }
}

impl fmt::Display for StoreName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Godwit => "Godwit",
            Self::Etcd => "etcd",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_the_ratio_omits_absent_reads_and_fails_on_a_loss() {
        let replayed = |micros, lost_writes| {
            let mut measured = Measured::default();
            measured.writes.saturating_record(micros);
            Replayed {
                measured,
                price: Price::default(),
                lost_writes,
                errors: 0,
            }
        };
        let mut report = Report::default();
        add_replays(&mut report, Goal::Zone, &replayed(1_500, 1), &replayed(2_000, 0));
        let printed = report.to_string().replace(' ', "");
        assert!(
            printed.contains("|writes:p99,ms|1.50|2|") && printed.contains("|mean/etcd's|0.75|"),
            "{printed}"
        );
        assert!(!printed.contains("reads"), "{printed}");
        assert_eq!(report.failures, ["Surviving a zone: Godwit: 1 lost writes"]);
    }
}
