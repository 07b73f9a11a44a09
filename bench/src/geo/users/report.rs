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

    /// Checks that the figures are of a faultless run.
    ///
    /// # Errors
    /// When an operation failed or read a wrong value.
    pub fn check(&self) -> anyhow::Result<()> {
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
