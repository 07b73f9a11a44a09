//! The size of scan pages, which follows the measured transfer rate.

use std::sync::Mutex;
use std::time::Duration;

const BYTES_MIN: u32 = 32 << 10;
/// Crosses a link of 1 Mbit/s within the default deadline.
const BYTES_INITIAL: u32 = 1 << 20;
/// Hosts usually have a lower limit.
const BYTES_MAX: u32 = 32 << 20;
/// A short burst may be much faster than the link.
const GROWTH_MAX: f64 = 8.0;
/// Small scans measure nothing, so they could not undo the effect of an outage.
const LIFETIME: Duration = Duration::from_secs(60);

/// A client's page size in bytes, and when it was measured.
#[derive(Default)]
pub(crate) struct PageSize(Mutex<Option<(u32, Duration)>>);

impl PageSize {
    pub(super) fn bytes(&self, now: Duration) -> u32 {
        let measured = *self.0.lock().expect("no panic under this lock");
        measured
            .filter(|(_, at)| now < *at + LIFETIME)
            .map_or(BYTES_INITIAL, |(bytes, _)| bytes)
    }

    /// Aims at pages that take `target`. Latency hides the rate, so a quick transfer never shrinks them.
    pub(super) fn record(&self, bytes: usize, took: Duration, target: Duration, now: Duration) {
        if bytes >= BYTES_MIN as usize {
            let fitting = bytes as f64 * target.div_duration_f64(took).min(GROWTH_MAX);
            let least = if took > target { BYTES_MIN } else { self.bytes(now) };
            self.store((fitting as u32).clamp(least, BYTES_MAX), now);
        }
    }

    pub(super) fn record_timeout(&self, now: Duration) {
        self.store(after_timeout(self.bytes(now)), now);
    }

    fn store(&self, bytes: u32, now: Duration) {
        *self.0.lock().expect("no panic under this lock") = Some((bytes, now));
    }
}

impl crate::Client {
    /// What one round of requests should fetch over this client's link.
    pub(crate) fn page_bytes(&self) -> usize {
        self.shared().page_size.bytes(self.config().clock.now()) as usize
    }
}

/// The size of the page that replaces one that did not arrive.
pub(crate) fn after_timeout(bytes: u32) -> u32 {
    (bytes / 4).clamp(BYTES_MIN, BYTES_INITIAL).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_the_rate_down_and_up() {
        let (size, target, now) = (PageSize::default(), Duration::from_secs(2), Duration::ZERO);
        for rate in [50_000.0, 5_000_000.0, 20_000.0, 400_000.0] {
            let time = || Duration::from_secs_f64(0.3 + f64::from(size.bytes(now)) / rate);
            (0..5).for_each(|_| size.record(size.bytes(now) as usize, time(), target, now));
            assert!(time().abs_diff(target) < target / 10, "{rate}: {:?}", time());
        }
        let before = size.bytes(now);
        size.record(100, target * 4, target, now);
        size.record_timeout(now);
        assert_eq!(
            (size.bytes(now), size.bytes(LIFETIME)),
            (before / 4, BYTES_INITIAL)
        );
    }
}
