//! Rows for the terminal.

use std::fmt;

use comfy_table::Table;

use super::{Cell, Figures, Report, Row, Scenario};
use crate::load::Pace;

pub(super) const COLUMNS: [&str; 14] = [
    "workload",
    "clients",
    "keys",
    "value",
    "path",
    "shards",
    "conns",
    "godwit/s",
    "peer/s",
    "ratio",
    "p50 us",
    "p99 us",
    "cpu us/op",
    "failed",
];

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} beside {}", self.version, self.peer_version)?;
        let mut table = Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.set_header(COLUMNS);
        for row in &self.rows {
            table.add_row(row.cells());
        }
        writeln!(f, "{table}")?;
        writeln!(f, "latencies, processor time, failures: godwit's / the peer's")?;
        for line in [self.scenario_lines(), self.remarks()].concat() {
            writeln!(f, "{line}")?;
        }
        Ok(())
    }
}

/// A line that tells of a row as it comes.
impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.name(), self.ratio_in_words())?;
        match self.failures() {
            Some(failures) => write!(f, "; {failures}"),
            None => Ok(()),
        }
    }
}

impl Report {
    pub(super) fn scenario_lines(&self) -> Vec<String> {
        let line = |it: &Scenario| format!("{}: godwit {:.1}, the peer {:.1}", it.name, it.godwit, it.peer);
        self.scenarios.iter().map(line).collect()
    }

    /// What a reader of the figures must know: which of them are of a store that failed, and what there was no time for.
    pub(super) fn remarks(&self) -> Vec<String> {
        let failed = |row: &Row| Some(format!("{}: {}", row.name(), row.failures()?));
        let left_out = self.left_out.iter().map(|what| format!("left out: {what}"));
        self.rows.iter().filter_map(failed).chain(left_out).collect()
    }
}

impl Row {
    pub(super) fn cells(&self) -> Vec<String> {
        let pair = |own: f64, peer: f64| format!("{own:.0} / {peer:.0}");
        let clients = match self.per_s {
            Some(per_s) => format!("{per_s:.0}/s"),
            None => self.clients.to_string(),
        };
        let failed = match (self.godwit.failed(), self.peer.failed()) {
            (0, 0) => "-".to_owned(),
            (own, peer) => format!("{own} / {peer}"),
        };
        vec![
            format!("{:?}", self.workload),
            clients,
            format!("{:?}", self.keys),
            self.value_bytes.to_string(),
            format!("{:?}", self.path),
            self.shards.to_string(),
            format!("{} / {}", self.connections, self.peer_connections),
            format!("{:.0}", self.godwit.ops_s),
            format!("{:.0}", self.peer.ops_s),
            self.ratio_in_words(),
            pair(self.godwit.p50_us, self.peer.p50_us),
            pair(self.godwit.p99_us, self.peer.p99_us),
            pair(self.godwit.cpu_s_per_op * 1e6, self.peer.cpu_s_per_op * 1e6),
            failed,
        ]
    }

    fn name(&self) -> String {
        let clients = self.clients;
        let cell = Cell {
            kind: self.workload,
            keys: self.keys,
            pace: match self.per_s {
                Some(per_s) => Pace::Open { per_s },
                None => Pace::Closed { clients },
            },
        };
        format!(
            "{cell}, {} bytes, {} shards, {:?}",
            self.value_bytes, self.shards, self.path
        )
    }

    fn ratio_in_words(&self) -> String {
        match self.ratio.is_nan() {
            true => "none".to_owned(),
            false => format!(
                "{:.2} ({:.2} to {:.2})",
                self.ratio, self.ratio_min, self.ratio_max
            ),
        }
    }

    /// What did not end well of both stores, if anything.
    fn failures(&self) -> Option<String> {
        let stores = [("godwit", &self.godwit), ("the peer", &self.peer)];
        let failed = stores.iter().filter(|(_, figures)| figures.failed() > 0);
        let told = failed.map(|(store, figures)| {
            let reason = figures.first_failure.as_deref();
            let reason = reason.unwrap_or("too many operations were under way");
            format!("{store} failed {} times: {reason}", figures.failed())
        });
        let told: Vec<String> = told.collect();
        (!told.is_empty()).then(|| told.join("; "))
    }
}

impl Figures {
    /// Operations that did not end well, those among them that were not even begun.
    fn failed(&self) -> u64 {
        self.failures + self.dropped
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::Outcome;
    use crate::workload::Kind;

    #[test]
    fn a_store_that_failed_says_so_and_why() {
        let nothing = Outcome::of(&[]);
        let mut row = Row::of(&Cell::open(Kind::Put, 50.0), &nothing, &nothing);
        assert_eq!(row.cells().last().map(String::as_str), Some("-"));
        row.peer.failures = 3;
        row.peer.dropped = 4;
        row.peer.first_failure = Some("no space".to_owned());
        let line = row.to_string();
        assert!(line.ends_with("peer failed 7 times: no space"), "{line}");
        let report = Report {
            rows: vec![row],
            left_out: vec!["Mix".to_owned()],
            ..Report::default()
        };
        let page = report.to_string();
        assert!(page.contains("0 / 7") && page.contains("no space"), "{page}");
        assert!(page.contains("left out: Mix"), "{page}");
    }
}
