//! The clock that ages leases. It stops while the shard has no quorum, since holders cannot renew then.
//!
//! A replica knows only whether it is in contact itself. If the others had a quorum without it, its ages are too
//! low, which is safe, until their leader logs higher ones.

use std::time::Duration;

/// How long one sample of contact counts. After a longer gap the process was paused, and may have been the quorum.
const SAMPLE_LIFE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct QuorumClock {
    counted: Duration,
    /// The host's uptime at the last sample, if that found contact.
    running_since: Option<Duration>,
}

impl QuorumClock {
    pub(super) fn now(&self, uptime: Duration) -> Duration {
        let running = self.running_since.map(|since| uptime.saturating_sub(since));
        self.counted + running.unwrap_or_default().min(SAMPLE_LIFE)
    }

    pub(super) fn run(&mut self, uptime: Duration) {
        (self.counted, self.running_since) = (self.now(uptime), Some(uptime));
    }

    pub(super) fn stop(&mut self, uptime: Duration) {
        (self.counted, self.running_since) = (self.now(uptime), None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_an_outage_nor_a_pause_is_counted() {
        let (mut clock, at) = (QuorumClock::default(), Duration::from_secs);
        (10..15).for_each(|second| clock.run(at(second)));
        (15..60).for_each(|second| clock.stop(at(second)));
        clock.run(at(60));
        assert_eq!(clock.now(at(60)), at(5));
        clock.run(at(120));
        assert_eq!(clock.now(at(120)), at(5) + SAMPLE_LIFE);
    }
}
