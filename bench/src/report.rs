//! Named figures and targets, as tables and as JSON: the report of every subcommand but `compare`, `secure`
//! and `wan`.
//!
//! Each figure is also printed when it is known, so that a long run shows progress. A missed target is no
//! failure, since it depends on the machine.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use serde::Serialize;

use crate::load::Measured;
use crate::output;
use crate::process::Usage;
use crate::verdict::Verdict;

pub(crate) const MIB: f64 = (1 << 20) as f64;

/// What a subcommand measured.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The version, the command line, and whatever else the figures depend on.
    conditions: Vec<String>,
    figures: Vec<Figure>,
    pub(crate) verdicts: Vec<Verdict>,
    /// Single samples in their order, which no table shows.
    pub(crate) series: BTreeMap<String, Vec<f64>>,
    pub(crate) failures: Vec<String>,
    /// The title of the table that figures are added to.
    #[serde(skip)]
    table: String,
    #[serde(skip)]
    json: Option<PathBuf>,
}

#[derive(Debug, Serialize)]
struct Figure {
    table: String,
    column: String,
    name: String,
    value: f64,
}

impl Report {
    pub(crate) fn new(json: Option<PathBuf>) -> Self {
        Self {
            json,
            ..Self::default()
        }
    }

    pub(crate) fn add_condition(&mut self, condition: String) {
        println!("{condition}");
        self.conditions.push(condition);
    }

    /// The title also precedes the names of the following targets and failures.
    pub(crate) fn begin_table(&mut self, title: impl fmt::Display) {
        self.table = title.to_string();
    }

    pub(crate) fn add(&mut self, name: &str, value: f64) {
        self.add_in("", name, value);
    }

    pub(crate) fn add_in(&mut self, column: impl fmt::Display, name: &str, value: f64) {
        let (table, column, name) = (self.table.clone(), column.to_string(), name.to_owned());
        eprintln!("{:>12}  {}", rounded(value), within(&column, &name));
        self.figures.push(Figure {
            table,
            column,
            name,
            value,
        });
    }

    pub(crate) fn add_load(&mut self, column: impl fmt::Display, phase: &str, measured: &Measured) {
        for (name, value) in [
            ("operations/s", measured.operations as f64 / measured.seconds),
            ("p50, ms", measured.latencies.quantile_us(0.5) / 1e3),
            ("p99, ms", measured.latencies.quantile_us(0.99) / 1e3),
            ("failed or dropped", (measured.failures + measured.dropped) as f64),
        ] {
            self.add_in(&column, &within(phase, name), value);
        }
    }

    pub(crate) fn add_usage(&mut self, column: impl fmt::Display, phase: &str, usage: Usage, seconds: f64) {
        for (name, value) in [
            ("cores", usage.cpu_s / seconds),
            ("resident MiB", usage.resident_bytes as f64 / MIB),
            ("anonymous MiB", usage.anonymous_bytes as f64 / MIB),
        ] {
            self.add_in(&column, &within(phase, name), value);
        }
    }

    pub(crate) fn add_sample(&mut self, series: &str, value: f64) {
        self.series.entry(series.to_owned()).or_default().push(value);
    }

    pub(crate) fn at_least(&mut self, name: &str, value: f64, bound: f64) {
        self.add(name, value);
        self.verdicts
            .push(Verdict::at_least(&within(&self.table, name), value, bound));
    }

    pub(crate) fn at_most(&mut self, name: &str, value: f64, bound: f64) {
        self.add(name, value);
        self.verdicts
            .push(Verdict::at_most(&within(&self.table, name), value, bound));
    }

    /// A count of faults, such as lost writes. Any fails the run.
    pub(crate) fn add_faults(&mut self, column: impl fmt::Display, name: &str, count: u64) {
        self.add_in(&column, name, count as f64);
        if count > 0 {
            self.fail(&within(&column.to_string(), &format!("{count} {name}")));
        }
    }

    /// Records a part's failure, so that the other parts still run and are reported.
    pub(crate) fn note<T>(&mut self, part: &str, outcome: anyhow::Result<T>) -> Option<T> {
        outcome
            .map_err(|error| self.fail(&format!("{part} failed: {error:#}")))
            .ok()
    }

    /// Writes the JSON so far, so that a run that is ended leaves what it had.
    pub(crate) fn keep(&self) {
        output::try_keep_json(self.json.as_deref(), self);
    }

    /// Fails unless the figures are of a faultless run.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.failures.is_empty(), "{}", self.failures.join("; "));
        Ok(())
    }

    fn fail(&mut self, failure: &str) {
        eprintln!("{failure}");
        self.failures.push(within(&self.table, failure));
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for figures in self.figures.chunk_by(|one, next| one.table == next.table) {
            let (columns, mut table) = (distinct(figures, |figure| &figure.column), Table::new());
            let header = std::iter::once(&figures[0].table).chain(columns.iter().copied());
            table.load_style(ASCII_MARKDOWN).set_header(header);
            for name in distinct(figures, |figure| &figure.name) {
                let cells = columns.iter().map(|column| {
                    let found = figures
                        .iter()
                        .rfind(|it| (&it.column, &it.name) == (*column, name));
                    found.map_or_else(String::new, |figure| rounded(figure.value))
                });
                table.add_row(std::iter::once(name.clone()).chain(cells));
            }
            writeln!(f, "\n{table}")?;
        }
        if !self.verdicts.is_empty() {
            writeln!(f, "\n{}", Verdict::table(&self.verdicts))?;
        }
        Ok(())
    }
}

/// In the order in which they were first measured.
fn distinct(figures: &[Figure], field: fn(&Figure) -> &String) -> Vec<&String> {
    let mut seen = std::collections::BTreeSet::new();
    figures.iter().map(field).filter(|it| seen.insert(*it)).collect()
}

fn within(context: &str, name: &str) -> String {
    match context {
        "" => name.to_owned(),
        _ => format!("{context}: {name}"),
    }
}

fn rounded(value: f64) -> String {
    match value.abs() {
        size if size >= 100.0 || size.fract() == 0.0 => format!("{value:.0}"),
        0.1.. => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_one_name_share_a_row() {
        let mut report = Report::default();
        report.add_in("Godwit", "p99", 1.25);
        report.add_in("Godwit", "moves", 3.0);
        report.add_in("etcd", "p99", 600.4);
        let printed = report.to_string().replace(' ', "");
        assert!(
            printed.contains("||Godwit|etcd|") && printed.contains("|p99|1.25|600|\n|moves|3||"),
            "{printed}"
        );
        assert_eq!(
            serde_json::to_value(&report).unwrap()["figures"][2]["value"],
            600.4
        );
    }

    #[test]
    fn faults_and_failed_parts_fail_the_run_and_a_missed_target_does_not() {
        let mut report = Report::default();
        report.begin_table("Growth");
        report.at_most("shards", 21.0, 20.0);
        report.add_faults("", "lost writes", 0);
        report.check().unwrap();
        report.add_faults("etcd", "lost writes", 2);
        report.note::<()>("drain", Err(anyhow::anyhow!("no leader")));
        assert!(report.to_string().contains("Growth: shards: at most 20"));
        let failures = "Growth: etcd: 2 lost writes; Growth: drain failed: no leader";
        assert_eq!(report.check().unwrap_err().to_string(), failures);
    }
}
