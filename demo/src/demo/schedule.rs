//! When each row of a replay is due.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use placement::WindowId;
use tokio::time::Instant;

use crate::demo::HOUR_MS;
use crate::replay::{PlannedWindow, Row, Trace};

/// Rows a second that one cluster is sent at most. Bursts are spread out and busier hours are sampled, or the
/// demo would measure the queue for this machine's CPUs.
pub(super) const ROWS_PER_S_MAX: u32 = 75;
/// Planning and moving take about this long at the start of an hour, however fast the clock is.
const PAUSE: Duration = Duration::from_millis(1_500);

/// Maps the trace's time to the hosts' workload clock, which is the wall clock times `speed`.
pub struct Schedule {
    speed: u32,
    start: Instant,
    /// `start` in the trace's time.
    trace_ms: u64,
    /// `start` on the workload clock.
    workload_ms: u64,
    /// The real time at the start of each hour in which no row is due. Without one, rows keep their times.
    pause: Duration,
}

impl Schedule {
    /// Starts the trace's `trace_ms` at the workload clock's first full hour that is `lead` or more away.
    pub fn starting(trace_ms: u64, speed: u32, lead: Duration) -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let now_ms = (now * speed).as_millis() as u64;
        let workload_ms = (((now + lead) * speed).as_millis() as u64).next_multiple_of(HOUR_MS);
        let start = Instant::now() + Duration::from_millis(workload_ms - now_ms) / speed;
        Self {
            speed,
            start,
            trace_ms,
            workload_ms,
            pause: Duration::ZERO,
        }
    }

    /// Spaces each hour's rows evenly, after a pause. On the real clock, hardly any would overlap, or fall into the
    /// second in which the hour's moves are made. On a fast one many would.
    #[must_use]
    pub fn spread(self) -> Self {
        Self {
            pause: Self::pause_at(self.speed),
            ..self
        }
    }

    pub(super) fn pause_at(speed: u32) -> Duration {
        PAUSE.min(Duration::from_millis(HOUR_MS / 2) / speed)
    }

    /// When a row is due that comes `offset_ms` into the hour that starts at the trace's `hour_ms`.
    pub(super) fn due(&self, hour_ms: u64, offset_ms: u64) -> Instant {
        let rest = self.hour() - self.pause;
        self.instant_of(hour_ms) + self.pause + rest.mul_f64(offset_ms as f64 / HOUR_MS as f64)
    }

    /// The window of one hour with which it starts.
    pub(super) fn first_window(&self) -> WindowId {
        WindowId(self.workload_ms / HOUR_MS)
    }

    pub(super) fn start(&self) -> Instant {
        self.start
    }

    /// How long an hour of the trace takes.
    pub(super) fn hour(&self) -> Duration {
        Duration::from_millis(HOUR_MS) / self.speed
    }

    pub(super) fn workload_ms_of(&self, trace_ms: u64) -> u64 {
        (self.workload_ms + trace_ms).saturating_sub(self.trace_ms)
    }

    pub(super) fn instant_of(&self, trace_ms: u64) -> Instant {
        self.start + Duration::from_millis(trace_ms - self.trace_ms) / self.speed
    }

    /// An hour's rows, each with when it is due, and with its time on the workload clock.
    pub fn rows(&self, trace: &Trace, hour: &PlannedWindow) -> Vec<(Instant, Row)> {
        let rows = &trace.rows()[hour.rows.clone()];
        let offsets_ms = Vec::from_iter(rows.iter().map(|row| row.at_ms - hour.starts_at_ms));
        let gap_ms = u64::from((self.speed * 1_000).div_ceil(ROWS_PER_S_MAX));
        let paced = paced(&offsets_ms, gap_ms);
        let due = |(nth, &(number, offset_ms)): (usize, &(usize, u64))| {
            let (mut row, trace_ms) = (rows[number], hour.starts_at_ms + offset_ms);
            row.at_ms = self.workload_ms_of(trace_ms);
            let due_ms = match self.pause.is_zero() {
                true => offset_ms,
                false => HOUR_MS * nth as u64 / paced.len() as u64,
            };
            (self.due(hour.starts_at_ms, due_ms), row)
        };
        paced.iter().enumerate().map(due).collect()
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
    fn a_pause_delays_the_start_of_an_hour_and_not_its_end() {
        let due_ms = |schedule: Schedule| {
            [0, HOUR_MS / 2, HOUR_MS]
                .map(|offset_ms| (schedule.due(HOUR_MS, offset_ms) - schedule.start()).as_millis())
        };
        let at = |speed| Schedule::starting(0, speed, Duration::ZERO);
        assert_eq!(due_ms(at(900)), [4_000, 6_000, 8_000]);
        assert_eq!(due_ms(at(900).spread()), [5_500, 6_750, 8_000]);
        assert_eq!(due_ms(at(3_600).spread()), [1_500, 1_750, 2_000]);
    }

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
