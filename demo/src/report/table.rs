//! The tables of the demo's end, for a terminal.

use comfy_table::presets::UTF8_BORDERS_ONLY;
use comfy_table::{Cell, CellAlignment, Table};
use controller::config::PolicyName;

use super::{DemoReport, PolicyResult, Prediction, Price};

/// On two lines, so that the table fits a terminal of 100 columns.
pub(super) const POLICY_COLUMNS: [&str; 8] = [
    "policy",
    "mean\nlatency ms",
    "read\np99 ms",
    "write\np99 ms",
    "RTT to\nhome ms",
    "served\nin zone",
    "home\nmoves",
    "data\ncopied",
];

/// Each figure as the simulator expected it, and then as it was measured.
pub(super) const PREDICTION_COLUMNS: [&str; 9] = [
    "policy",
    "in zone,\nexpected",
    "in zone,\nmeasured",
    "RTT ms,\nexpected",
    "RTT ms,\nmeasured",
    "mean ms,\nexpected",
    "mean ms,\nmeasured",
    "moves,\nexpected",
    "moves,\nmeasured",
];

pub(super) const PRICE_COLUMNS: [&str; 6] = [
    "price",
    "leader transfers",
    "vote shifts",
    "replicas copied",
    "copies/shard",
    "not done",
];

/// A policy's line, in the order of [`PRICE_COLUMNS`].
pub(super) fn price_texts(policy: PolicyName, price: &Price) -> [String; 6] {
    [
        policy.to_string(),
        price.leader_transfers.to_string(),
        price.vote_shifts.to_string(),
        price.replicas_copied.to_string(),
        format!("{:.2}", price.replicas_per_shard),
        price.not_done.to_string(),
    ]
}

/// One line for each policy.
pub fn policy_table(report: &DemoReport) -> Table {
    let mut table = empty(&POLICY_COLUMNS);
    for (policy, result) in report.policies.iter() {
        table.add_row(row(policy_texts(policy, result)));
    }
    table
}

/// A policy's line, in the order of [`POLICY_COLUMNS`].
pub(super) fn policy_texts(policy: PolicyName, result: &PolicyResult) -> [String; 8] {
    [
        policy.to_string(),
        millis(result.latency_mean_us),
        millis(result.read_p99_us as f64),
        millis(result.write_p99_us as f64),
        millis(result.rtt_mean_us),
        percent(result.local_access_ratio),
        result.home_moves.to_string(),
        bytes(result.bytes_moved),
    ]
}

/// A policy's line, in the order of [`PREDICTION_COLUMNS`].
pub(super) fn prediction_texts(
    policy: PolicyName,
    expected: &Prediction,
    result: &PolicyResult,
) -> [String; 9] {
    [
        policy.to_string(),
        percent(expected.local_access_ratio),
        percent(result.local_access_ratio),
        millis(expected.rtt_mean_us),
        millis(result.rtt_mean_us),
        millis(expected.latency_mean_us),
        millis(result.latency_mean_us),
        expected.home_moves.to_string(),
        result.home_moves.to_string(),
    ]
}

pub(super) fn empty(columns: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_BORDERS_ONLY).set_header(columns.to_vec());
    table
}

/// The first column is a name, the others are numbers.
pub(super) fn row<const N: usize>(texts: [String; N]) -> Vec<Cell> {
    let align = |(column, text)| {
        let alignment = if column == 0 {
            CellAlignment::Left
        } else {
            CellAlignment::Right
        };
        Cell::new(text).set_alignment(alignment)
    };
    texts.into_iter().enumerate().map(align).collect()
}

pub(super) fn percent(ratio: f64) -> String {
    format!("{:.1} %", 100.0 * ratio)
}

pub(super) fn millis(micros: f64) -> String {
    format!("{:.2}", micros / 1_000.0)
}

pub(super) fn bytes(count: u64) -> String {
    match count {
        0..10_000 => format!("{count} B"),
        10_000..1_000_000 => format!("{:.0} kB", count as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.1} MB", count as f64 / 1e6),
        _ => format!("{:.1} GB", count as f64 / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::figures::tests::sample;

    #[test]
    fn every_policy_has_a_line() {
        let text = policy_table(&sample()).to_string();
        let line = |name: &str| {
            text.lines()
                .find(|line| line.contains(name))
                .unwrap()
                .split_whitespace()
                .count()
        };
        assert!(
            text.contains("65.0 %") && text.contains("7.5 MB") && text.contains("9.50"),
            "{text}"
        );
        // Eight columns, a "%", a unit and two borders.
        assert_eq!(line("burn-model"), 12);
        assert_eq!(text.lines().filter(|line| line.contains(" %")).count(), 6);
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    }

    #[test]
    fn what_was_expected_stands_beside_what_was_measured() {
        let report = sample();
        let mut policies = report.policies.iter();
        let (policy, result) = policies.find(|it| it.0.as_str() == "burn-model").unwrap();
        let expected = report.details.predictions.get(policy).unwrap();
        let model = prediction_texts(policy, expected, result).join(" ");
        let shown = ["66.0 %", "65.0 %", "9.25", "9.50", "23.50", "25.50", "205", "200"]
            .map(|figure| model.find(figure).unwrap());
        assert!(shown.is_sorted(), "{model}");
    }
}
