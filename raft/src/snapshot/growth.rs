//! How fast a group's log grows while a replica is brought what it lacks.

use std::time::Duration;

/// How long the growth is measured before it counts.
const MEASURE_MIN: Duration = Duration::from_secs(1);
/// Within how many seconds a copy makes up for what it has fallen behind...
const MAKE_UP_S: u64 = 4;
/// ... and by how many percent it goes faster for that, at most: what held it up holds up clients too.
const MAKE_UP_PERCENT_MAX: u64 = 25;

/// How a log has grown since something began: by its own bytes, for the entries that a replica gets meanwhile may be of
/// another time and size than those that are written now.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Growth {
    since: Duration,
    appended_bytes: u64,
}

impl Growth {
    /// `appended_bytes`: what was ever appended to the log.
    pub(crate) fn begin(now: Duration, appended_bytes: u64) -> Self {
        Self {
            since: now,
            appended_bytes,
        }
    }

    /// Bytes a second; 0 until it is measured.
    fn bytes_per_s(&self, now: Duration, appended_bytes: u64) -> u64 {
        let elapsed = now.saturating_sub(self.since);
        if elapsed < MEASURE_MIN {
            return 0;
        }
        (self.grown_bytes(appended_bytes) as f64 / elapsed.as_secs_f64()) as u64
    }

    fn grown_bytes(&self, appended_bytes: u64) -> u64 {
        appended_bytes.saturating_sub(self.appended_bytes)
    }

    /// So many percent of the bytes a second that are added.
    pub(crate) fn outpaced(&self, percent: u64, now: Duration, appended_bytes: u64) -> u64 {
        share(self.bytes_per_s(now, appended_bytes), percent)
    }

    /// The same for a copy of which `sent_bytes` have left since, and more while that is less than it should be. A rate alone is
    /// never reached: every wait for the disk or the receiver is lost, and it is the small lead over the writers that pays.
    pub(crate) fn kept_up(&self, percent: u64, now: Duration, appended_bytes: u64, sent_bytes: u64) -> u64 {
        let rate = self.outpaced(percent, now, appended_bytes);
        let behind = share(self.grown_bytes(appended_bytes), percent).saturating_sub(sent_bytes);
        rate + (behind / MAKE_UP_S).min(share(rate, MAKE_UP_PERCENT_MAX))
    }
}

fn share(whole: u64, percent: u64) -> u64 {
    whole.saturating_mul(percent) / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_is_what_was_appended_since_by_the_second() {
        let growth = Growth::begin(Duration::from_secs(10), 1_000);
        let at = |secs, appended_bytes| growth.outpaced(300, Duration::from_secs(secs), appended_bytes);
        assert_eq!(at(10, 5_000), 0, "not measured yet");
        assert_eq!(at(12, 5_000), 6_000);
        assert_eq!(at(20, 1_000), 0);
        assert_eq!(growth.outpaced(150, Duration::from_secs(12), 5_000), 3_000);
    }

    #[test]
    fn a_copy_makes_up_for_the_seconds_in_which_it_stood_still() {
        const GROWS: u64 = 1_000;
        let growth = Growth::begin(Duration::ZERO, 0);
        let mut sent_bytes = 0;
        for second in (1..=100).filter(|second| second % 10 != 1) {
            let rate = growth.kept_up(200, Duration::from_secs(second), second * GROWS, sent_bytes);
            assert!((2 * GROWS..=2 * GROWS * 5 / 4).contains(&rate), "{rate}");
            sent_bytes += rate;
        }
        assert!(sent_bytes.abs_diff(200 * GROWS) < 2 * GROWS, "{sent_bytes}");
    }
}
