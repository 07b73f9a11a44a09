//! The CPU time of the process.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// User and system time.
pub(crate) fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}
