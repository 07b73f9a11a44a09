//! What each policy costs in bytes between regions.

use std::collections::BTreeMap;

use client::Traffic;
use comfy_table::Table;
use controller::config::PolicyName;
use serde::{Deserialize, Serialize};

use super::DemoReport;
use super::table::{bytes, empty, row};

/// Bytes in the order of [`Traffic::PURPOSES`]. In JSON they are an object by purpose.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, u64>", into = "BTreeMap<String, u64>")]
pub struct RegionBytes(pub [u64; Traffic::PURPOSES.len()]);

impl RegionBytes {
    pub(crate) fn add(&mut self, other: Self) {
        self.0 = std::array::from_fn(|purpose| self.0[purpose] + other.0[purpose]);
    }
}

impl From<BTreeMap<String, u64>> for RegionBytes {
    fn from(named: BTreeMap<String, u64>) -> Self {
        Self(Traffic::PURPOSES.map(|purpose| named.get(purpose).copied().unwrap_or(0)))
    }
}

impl From<RegionBytes> for BTreeMap<String, u64> {
    fn from(counts: RegionBytes) -> Self {
        Traffic::PURPOSES
            .map(str::to_owned)
            .into_iter()
            .zip(counts.0)
            .collect()
    }
}

pub(super) fn traffic_columns() -> Vec<&'static str> {
    [&["between regions"][..], &Traffic::PURPOSES, &["total"]].concat()
}

/// Each policy's line, in the order of [`traffic_columns`].
pub(super) fn traffic_texts(report: &DemoReport) -> impl Iterator<Item = [String; 7]> {
    let line = |policy: PolicyName, RegionBytes(counts)| {
        let [replication, standbys, moves, forwarded, control] = counts.map(bytes);
        let total = bytes(counts.iter().sum());
        [
            policy.to_string(),
            replication,
            standbys,
            moves,
            forwarded,
            control,
            total,
        ]
    };
    let prices = report.details.prices.iter();
    prices.map(move |(policy, price)| line(policy, price.region_bytes))
}

/// One line for each policy.
pub fn traffic_table(report: &DemoReport) -> Table {
    let mut table = empty(&traffic_columns());
    table.add_rows(traffic_texts(report).map(row));
    table
}
