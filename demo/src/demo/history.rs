//! The file from which the controllers learn the trace's past.
//!
//! The hosts' clock cannot be set to the trace's time, so the history is shifted to theirs, by whole hours. A fast
//! clock's times are too large for a log, so a setting makes the shift up to the hosts' start, and the file the rest.
//! It holds the plan's training part alone, so that no host can read ahead.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{DemoError, Scenario, Schedule, file_error, to_csv, write_file};

pub(super) struct History<'a> {
    scenario: &'a Scenario,
    log: PathBuf,
    zones: PathBuf,
    /// What the hosts add to its times.
    shift_ms: u64,
}

impl<'a> History<'a> {
    /// Without accesses, so that no policy moves anything yet.
    pub(super) fn create(
        scenario: &'a Scenario,
        directory: &Path,
        clock_speed: u32,
    ) -> Result<Self, DemoError> {
        let until_ms = scenario.plan.slice.until_ms;
        let now = Schedule::starting(until_ms, clock_speed, Duration::ZERO);
        let history = Self {
            scenario,
            log: directory.join("history.csv"),
            zones: directory.join("history-zones.csv"),
            shift_ms: now.workload_ms_of(until_ms).saturating_sub(until_ms),
        };
        std::fs::create_dir_all(directory).map_err(file_error(directory))?;
        let mut zones = Vec::new();
        scenario
            .zones
            .write(&mut zones)
            .map_err(file_error(&history.zones))?;
        write_file(&history.zones, &zones)?;
        write_file(&history.log, format!("{}\n", ml::COLUMNS.join(",")).as_bytes())?;
        Ok(history)
    }

    /// The hosts' settings that name the files.
    pub(super) fn settings(&self) -> [String; 3] {
        [
            format!("balancer.history={}", self.log.display()),
            format!("balancer.history_zones={}", self.zones.display()),
            format!("balancer.history_shift_ms={}", self.shift_ms),
        ]
    }

    /// Makes the history end where `schedule` starts. A controller reads it whenever a policy begins.
    pub(super) fn align(&self, schedule: &Schedule) -> Result<(), DemoError> {
        let Scenario { trace, plan, .. } = self.scenario;
        let entries = trace.rows()[plan.training.clone()]
            .iter()
            .map(|row| trace.entry(row));
        let rows = entries.map(|e| {
            let at_ms = schedule
                .workload_ms_of(e.timestamp_ms)
                .saturating_sub(self.shift_ms);
            (at_ms, e.user_id, e.data_id, e.origin, e.op, e.size)
        });
        // A new controller may read it at any time.
        let next = self.log.with_extension("next");
        write_file(&next, &to_csv(&ml::COLUMNS.join(","), rows))?;
        std::fs::rename(&next, &self.log).map_err(file_error(&self.log))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::{HOUR_MS, Source};
    use crate::replay::ReplayPlan;

    #[test]
    fn the_history_ends_in_the_hour_before_the_first_replayed_row() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("trace.csv");
        let rows = (0..120).map(|hour| (hour * HOUR_MS + 5, "u", "k", "jfk", "get", 1));
        write_file(&path, &to_csv(&ml::COLUMNS.join(","), rows)).unwrap();
        let source = Source {
            trace: Some(path),
            ..Source::default()
        };
        let scenario =
            Scenario::read(&source, |trace| ReplayPlan::from_the_middle(trace, 1, HOUR_MS)).unwrap();
        let history = History::create(&scenario, directory.path(), 900).unwrap();
        let schedule = Schedule::starting(scenario.plan.slice.from_ms, 900, Duration::from_secs(60));
        history.align(&schedule).unwrap();

        let first = schedule.rows(&scenario.trace, &scenario.plan.windows[0])[0].1;
        assert_eq!(first.at_ms, schedule.first_window().0 * HOUR_MS + 5);
        let times = ml::AccessLogReader::open(&history.log)
            .unwrap()
            .map(|entry| entry.unwrap().timestamp_ms + history.shift_ms);
        assert!(times.eq((1..=72).rev().map(|hours| first.at_ms - hours * HOUR_MS)));
    }
}
