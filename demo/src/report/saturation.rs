//! Hours in which the machine was short of CPU. Their latencies show a queue and not a placement, so they are left out
//! of every policy's result. If they hold most of the operations, there is no verdict.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An hour is saturated above this mean wait for a CPU. An operation waits several times.
const CPU_WAIT_MAX: Duration = Duration::from_millis(1);

/// How many of the scored hours were saturated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saturation {
    /// Scored hours.
    pub hours: usize,
    /// Those that were saturated.
    pub saturated_hours: usize,
    /// Whether they had over half of the rows. Results are then those of all hours.
    pub prevents_verdict: bool,
}

impl Saturation {
    /// From each hour's rows and its wait for a CPU.
    pub(crate) fn of(hours: impl Iterator<Item = (usize, Duration)>) -> Self {
        let (saturated, calm): (Vec<_>, Vec<_>) = hours.partition(|(_, wait)| *wait > CPU_WAIT_MAX);
        let rows = |hours: &[(usize, Duration)]| hours.iter().map(|(rows, _)| rows).sum::<usize>();
        Self {
            hours: saturated.len() + calm.len(),
            saturated_hours: saturated.len(),
            prevents_verdict: rows(&saturated) > rows(&calm),
        }
    }

    /// Whether an hour's latencies are part of the results.
    pub(crate) fn counts(&self, cpu_wait: Duration) -> bool {
        self.prevents_verdict || cpu_wait <= CPU_WAIT_MAX
    }

    /// What stands in place of the verdict.
    pub(super) fn refusal(&self) -> Option<String> {
        self.prevents_verdict.then(|| {
            format!(
                "NO VERDICT: the CPUs were saturated in {} of {} hours. Stop other work, or lower --clock-speed.",
                self.saturated_hours, self.hours
            )
        })
    }
}
