//! When each row of a cold replay is due.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::demo::HOUR_MS;
use crate::replay::{PlannedWindow, Row, Trace};

/// Rows a second that one cluster is sent at most. Bursts are spread out and busier hours are sampled, or the
/// demo would measure the queue for this machine's CPUs.
const ROWS_PER_S_MAX: u32 = 75;

/// Maps the trace's time to the hosts' workload clock, which is the wall clock times `speed`.
pub(super) struct Schedule {
    speed: u32,
    start: Instant,
    /// `start` in the trace's time.
    trace_ms: u64,
    /// `start` on the workload clock.
    workload_ms: u64,
}

impl Schedule {
    /// Starts the trace's `trace_ms` at the workload clock's next full hour.
    pub(super) fn starting(trace_ms: u64, speed: u32) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = (now * speed).as_millis() as u64;
        let workload_ms = now_ms.next_multiple_of(HOUR_MS);
        let start = Instant::now() + Duration::from_millis(workload_ms - now_ms) / speed;
        Self {
            speed,
            start,
            trace_ms,
            workload_ms,
        }
    }

    pub(super) fn instant_of(&self, trace_ms: u64) -> Instant {
        self.start + Duration::from_millis(trace_ms - self.trace_ms) / self.speed
    }

    /// An hour's rows, each with when it is due, and with its time on the workload clock.
    pub(super) fn rows(&self, trace: &Trace, hour: &PlannedWindow) -> Vec<(Instant, Row)> {
        let rows = &trace.rows()[hour.rows.clone()];
        let offsets_ms = Vec::from_iter(rows.iter().map(|row| row.at_ms - hour.starts_at_ms));
        let gap_ms = u64::from((self.speed * 1_000).div_ceil(ROWS_PER_S_MAX));
        let due = |(number, offset_ms): (usize, u64)| {
            let (mut row, trace_ms) = (rows[number], hour.starts_at_ms + offset_ms);
            row.at_ms = trace_ms - self.trace_ms + self.workload_ms;
            (self.instant_of(trace_ms), row)
        };
        paced(&offsets_ms, gap_ms).into_iter().map(due).collect()
    }
}

/// The indices of as many rows as fit into an hour at `gap_ms` apart, evenly chosen, with their new offsets.
fn paced(offsets_ms: &[u64], gap_ms: u64) -> Vec<(usize, u64)> {
    let count = offsets_ms.len().min((HOUR_MS / gap_ms) as usize);
    let mut earliest_ms = 0;
    let place = |nth: usize| {
        let number = nth * offsets_ms.len() / count;
        let offset_ms = offsets_ms[number].clamp(earliest_ms, HOUR_MS - (count - nth) as u64 * gap_ms);
        earliest_ms = offset_ms + gap_ms;
        (number, offset_ms)
    };
    (0..count).map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_keep_their_times_unless_they_crowd() {
        assert_eq!(paced(&[5, 5, 70], 10), [(0, 5), (1, 15), (2, 70)]);
        assert_eq!(
            paced(&[HOUR_MS - 1; 2], 10),
            [(0, HOUR_MS - 20), (1, HOUR_MS - 10)]
        );
        assert_eq!(paced(&[9; 100], HOUR_MS / 2), [(0, 0), (50, HOUR_MS / 2)]);
        assert!(paced(&[], 10).is_empty());
    }
}
