//! Named figures and targets. Each is printed when it is known, so that a failed run leaves what it had.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::verdict::Verdict;

/// What `bench geo --users` measured.
#[derive(Debug, Default, Serialize)]
pub struct UsersReport {
    workload: String,
    settings: Vec<String>,
    figures: BTreeMap<String, f64>,
    targets: Vec<Verdict>,
    /// Operations that failed, or read a wrong value.
    pub(super) errors: u64,
    /// The parts that ended early, each with its cause.
    failures: Vec<String>,
}

impl UsersReport {
    pub(super) fn new(workload: String, settings: &[String]) -> Self {
        println!("{workload}");
        Self {
            workload,
            settings: settings.to_vec(),
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, name: &str, value: f64) {
        println!("{value:>10.2}  {name}");
        self.figures.insert(name.to_owned(), value);
    }

    pub(super) fn at_least(&mut self, name: &str, value: f64, bound: f64) {
        self.add(name, value);
        self.targets.push(Verdict::at_least(name, value, bound));
    }

    pub(super) fn at_most(&mut self, name: &str, value: f64, bound: f64) {
        self.add(name, value);
        self.targets.push(Verdict::at_most(name, value, bound));
    }

    /// Records a part's failure, so that the other parts still run and are reported.
    pub(super) fn note<T>(&mut self, part: &str, outcome: anyhow::Result<T>) -> Option<T> {
        if let Err(error) = &outcome {
            let failure = format!("{part} failed: {error:#}");
            eprintln!("{failure}");
            self.failures.push(failure);
        }
        outcome.ok()
    }

    /// Checks that the figures are of a faultless run.
    ///
    /// # Errors
    /// When a part or an operation failed, or an operation read a wrong value.
    pub fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.failures.is_empty(), "{}", self.failures.join("; "));
        anyhow::ensure!(
            self.errors == 0,
            "{} operations failed or read a wrong value",
            self.errors
        );
        Ok(())
    }
}

impl fmt::Display for UsersReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.targets.is_empty() {
            return Ok(());
        }
        writeln!(f, "\n{}\n{}", self.workload, Verdict::table(&self.targets))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_part_fails_the_run_and_keeps_the_other_figures() {
        let mut report = UsersReport::default();
        report.at_most("shards", 6.0, 20.0);
        report.note::<()>("etcd", Err(anyhow::anyhow!("no leader")));
        assert!(report.to_string().contains("shards: at most 20"));
        assert_eq!(report.check().unwrap_err().to_string(), "etcd failed: no leader");
    }
}
