//! The figures of each part, beside their targets.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use super::run::{GrowOptions, Part};
use crate::verdict::Verdict;

/// The results of `bench grow`.
#[derive(Debug, Serialize)]
pub struct GrowReport {
    pub(super) version: String,
    pub(super) options: GrowOptions,
    pub(super) settings: Vec<String>,
    pub(super) parts: Vec<PartReport>,
}

#[derive(Debug, Serialize)]
pub(super) struct PartReport {
    part: Part,
    verdicts: Vec<Verdict>,
    /// Those without a target.
    figures: BTreeMap<String, f64>,
    pub(super) failed_operations: u64,
    pub(super) lost_writes: u64,
    pub(super) unplanned_elections: usize,
    pub(super) error: Option<String>,
}

impl GrowReport {
    /// Missed targets for time and size do not count, since they depend on the machine and the options.
    ///
    /// # Errors
    /// After a failed operation, a lost write, an unplanned election, or a phase that did not end.
    pub fn check(&self) -> anyhow::Result<()> {
        let failures = Vec::from_iter(self.parts.iter().filter_map(PartReport::failure));
        anyhow::ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(())
    }
}

impl PartReport {
    pub(super) fn new(part: Part) -> Self {
        Self {
            part,
            verdicts: Vec::new(),
            figures: BTreeMap::new(),
            failed_operations: 0,
            lost_writes: 0,
            unplanned_elections: 0,
            error: None,
        }
    }

    pub(super) fn figure(&mut self, name: &str, measured: f64) {
        eprintln!("         {name}: {measured:.2}");
        self.figures.insert(name.to_owned(), measured);
    }

    pub(super) fn at_most(&mut self, name: &str, measured: f64, bound: f64) {
        eprintln!("         {name}: {measured:.2} (target: {bound})");
        self.verdicts.push(Verdict::at_most(name, measured, bound));
    }

    pub(super) fn failure(&self) -> Option<String> {
        let is_clean = (self.failed_operations, self.lost_writes, self.unplanned_elections) == (0, 0, 0);
        (!is_clean || self.error.is_some()).then(|| self.summary())
    }

    fn summary(&self) -> String {
        let error = self
            .error
            .as_ref()
            .map(|error| format!(", {error}"))
            .unwrap_or_default();
        format!(
            "{:?}: {} failed operations, {} lost writes, {} unplanned elections{error}",
            self.part, self.failed_operations, self.lost_writes, self.unplanned_elections
        )
    }
}

impl fmt::Display for GrowReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", self.version)?;
        for part in &self.parts {
            writeln!(f, "\n{}\n{}", part.summary(), Verdict::table(&part.verdicts))?;
            for (name, measured) in &part.figures {
                writeln!(f, "{name}: {measured:.2}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_fails_a_part_and_a_missed_target_does_not() {
        let faults: [fn(&mut PartReport); 4] = [
            |part| part.failed_operations = 1,
            |part| part.lost_writes = 1,
            |part| part.unplanned_elections = 1,
            |part| part.error = Some("no balance".to_owned()),
        ];
        for fault in faults {
            let mut part = PartReport::new(Part::Growth);
            part.at_most("seconds", 2.0, 1.0);
            assert_eq!(part.failure(), None);
            fault(&mut part);
            assert!(part.failure().is_some());
        }
    }
}
