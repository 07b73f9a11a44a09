//! What the simulator expects of every policy, also of those that had no cluster.

use comfy_table::Table;

use super::DemoReport;
use super::table::{empty, millis, percent, row};

const COLUMNS: [&str; 4] = ["simulated", "network alone ms", "served in zone", "home moves"];

/// One line for each policy, if any was simulated.
pub(crate) fn simulated_table(report: &DemoReport) -> Option<Table> {
    let mut table = empty(&COLUMNS);
    table.add_rows(report.details.predictions.iter().map(|(policy, expected)| {
        row([
            policy.to_string(),
            millis(expected.latency_mean_us),
            percent(expected.local_access_ratio),
            expected.home_moves.to_string(),
        ])
    }));
    (!table.is_empty()).then_some(table)
}
