//! The figures of `bench geo`, as JSON (microseconds) and as a table (milliseconds).

use std::collections::BTreeMap;
use std::fmt;

use clap::ValueEnum;
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use godwit_demo::demo::Measured;
use godwit_demo::report::Price;
use hdrhistogram::Histogram;
use serde::Serialize;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreName {
    /// Godwit.
    Godwit,
    /// etcd.
    Etcd,
}

/// A whole comparison.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct GeoReport {
    /// The trace's name.
    pub trace: String,
    /// The start of the replayed days, in milliseconds since the Unix epoch.
    pub from_ms: u64,
    /// Days replayed.
    pub days: u32,
    /// Godwit's shards.
    pub shards: u32,
    /// The replay's constant rate, without a model; otherwise 0.
    pub operations_per_s: u32,
    /// How many times faster than the wall clock the trace runs, with a model; otherwise 0.
    pub clock_speed: u32,
    /// The emulated round trips, in words.
    pub network: String,
    /// As `godwit --version` prints it.
    pub godwit_version: String,
    /// As `etcd --version` prints it.
    pub etcd_version: String,
    /// Godwit's limits and settings that differ from the defaults.
    pub settings: Vec<String>,
    /// Godwit's read rule.
    pub read_rule: String,
    /// The share of the trace's reads that were turned into writes.
    pub writes_percent: u8,
    /// The first accesses, which both stores serve unmeasured.
    pub warm_up_rows: usize,
    /// One for each store and goal.
    pub rows: Vec<Row>,
    /// Godwit's mean latency divided by etcd's.
    pub ratios: BTreeMap<Goal, f64>,
}

/// One store under one goal.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Row {
    /// The store.
    pub store: StoreName,
    /// The goal.
    pub survive: Goal,
    /// The zone of etcd's leader.
    pub leader: Option<String>,
    /// Mean latency of all operations.
    pub mean_us: f64,
    /// Mean emulated round trip between client and leader.
    pub rtt_mean_us: f64,
    /// `None` for a trace without reads.
    pub reads: Option<Latencies>,
    /// `None` for a trace without writes.
    pub writes: Option<Latencies>,
    /// Moves and copies.
    pub price: Price,
    /// Acknowledged writes that could not be read back.
    pub lost_writes: u64,
    /// Failed operations.
    pub errors: u64,
}

/// Latencies of one kind of operation.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Latencies {
    /// Operations.
    pub count: u64,
    /// Their mean.
    pub mean_us: f64,
    /// Their median.
    pub p50_us: u64,
    /// Their 99th percentile.
    pub p99_us: u64,
}

impl GeoReport {
    pub(super) fn add(&mut self, godwit: Row, etcd: Row) {
        self.ratios.insert(godwit.survive, godwit.mean_us / etcd.mean_us);
        self.rows.extend([godwit, etcd]);
    }

    /// Checks that the figures are of faultless runs.
    ///
    /// # Errors
    /// When a store lost a write or failed an operation.
    pub fn check(&self) -> anyhow::Result<()> {
        for row in &self.rows {
            let (store, lost, errors) = (row.store, row.lost_writes, row.errors);
            anyhow::ensure!(
                lost + errors == 0,
                "{store} lost {lost} writes and failed {errors} operations"
            );
        }
        Ok(())
    }
}

impl Row {
    pub(super) fn new(store: StoreName, survive: Goal, measured: &Measured, price: Price) -> Self {
        Self {
            store,
            survive,
            leader: None,
            mean_us: measured.latency_mean_us(),
            rtt_mean_us: measured.rtt_mean_us(),
            reads: Latencies::of(&measured.reads),
            writes: Latencies::of(&measured.writes),
            price,
            lost_writes: 0,
            errors: 0,
        }
    }
}

impl Latencies {
    fn of(histogram: &Histogram<u64>) -> Option<Self> {
        (!histogram.is_empty()).then(|| Self {
            count: histogram.len(),
            mean_us: histogram.mean(),
            p50_us: histogram.value_at_quantile(0.5),
            p99_us: histogram.value_at_quantile(0.99),
        })
    }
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

impl fmt::Display for GeoReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = |micros: f64| format!("{:.1}", micros / 1e3);
        let cell = |latencies: Option<Latencies>| match latencies {
            Some(of) => [of.mean_us, of.p50_us as f64, of.p99_us as f64]
                .map(millis)
                .join(" / "),
            None => "-".to_owned(),
        };
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN).set_header([
            "survives",
            "store",
            "mean",
            "reads",
            "writes",
            "home moves",
            "MB copied",
            "copies",
        ]);
        for row in &self.rows {
            table.add_row([
                row.survive.to_string(),
                row.store.to_string(),
                millis(row.mean_us),
                cell(row.reads),
                cell(row.writes),
                row.price.home_moves().to_string(),
                format!("{:.1}", row.price.bytes_copied as f64 / 1e6),
                format!("{:.1}", row.price.replicas_per_shard),
            ]);
        }
        writeln!(f, "Latency in ms; reads and writes as mean / p50 / p99\n{table}")?;
        for (goal, ratio) in &self.ratios {
            writeln!(
                f,
                "Surviving a {goal}, Godwit's mean latency is {ratio:.2} of etcd's."
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_has_the_ratio_omits_absent_reads_and_fails_on_a_loss() {
        let row = |store, micros| {
            let mut measured = Measured::default();
            measured.writes.saturating_record(micros);
            Row::new(store, Goal::Zone, &measured, Price::default())
        };
        let mut report = GeoReport::default();
        report.add(row(StoreName::Godwit, 1_500), row(StoreName::Etcd, 2_000));
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["ratios"]["zone"], 0.75);
        assert_eq!(json["rows"][1]["writes"]["p99_us"], 2_000);
        assert!(json["rows"][0]["reads"].is_null());
        assert!(report.to_string().contains("1.5 / 1.5 / 1.5"), "{report}");
        report.check().unwrap();
        report.rows[0].lost_writes = 1;
        assert!(
            report
                .check()
                .unwrap_err()
                .to_string()
                .starts_with("Godwit lost 1 ")
        );
    }
}
