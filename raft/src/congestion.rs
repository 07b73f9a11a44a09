//! Longer timeouts on a host that is short of CPU.
//!
//! There a leader's messages wait in the run queue, and look like its silence. The elections that follow take more
//! CPU, so the overload would sustain itself. Only liveness depends on this: no lease gets longer.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A request and its reply pass through a run queue about this often.
const HOPS: u32 = 8;
/// The peak loses one part in this many with each sample: half in about three heartbeats.
const DECAY: u32 = 16;
/// The mean covers about so many samples, or 16 heartbeats.
const MEAN_SAMPLES: u64 = 64;

/// The recent peak of the delay with which this host's timers run.
#[derive(Default)]
pub(crate) struct Congestion {
    peak_micros: AtomicU64,
    mean_micros: AtomicU64,
}

impl Congestion {
    /// Adds a sample. Up to a quarter of a heartbeat is normal, and more than four mean a suspended process.
    pub(crate) fn observe(&self, delay: Duration, heartbeat: Duration) {
        // One long pause must not look like a lasting shortage.
        let sample_micros = delay.min(heartbeat / 4).as_micros() as u64;
        let sum_micros = self.mean_micros.load(Relaxed) * (MEAN_SAMPLES - 1) + sample_micros;
        self.mean_micros.store(sum_micros / MEAN_SAMPLES, Relaxed);
        let delay = delay.saturating_sub(heartbeat / 4).min(heartbeat * 4);
        let peak = delay.max(self.peak() * (DECAY - 1) / DECAY);
        self.peak_micros.store(peak.as_micros() as u64, Relaxed);
    }

    /// What to add to a timeout for a peer that is still connected.
    pub(crate) fn slack(&self) -> Duration {
        self.peak() * HOPS
    }

    /// How late timers run on average.
    pub(crate) fn mean(&self) -> Duration {
        Duration::from_micros(self.mean_micros.load(Relaxed))
    }

    /// How late timers have run within the last seconds.
    pub(crate) fn peak(&self) -> Duration {
        Duration::from_micros(self.peak_micros.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::RaftOptions;
    use crate::test_cluster::{Cluster, options, until};

    #[test]
    fn slack_ignores_small_delays_is_bounded_and_returns_to_zero() {
        let (congestion, heartbeat) = (Congestion::default(), Duration::from_millis(250));
        congestion.observe(Duration::from_millis(60), heartbeat);
        assert_eq!(congestion.slack(), Duration::ZERO);
        congestion.observe(Duration::MAX, heartbeat);
        assert_eq!(congestion.slack(), Duration::from_secs(8));
        (0..200).for_each(|_| congestion.observe(Duration::ZERO, heartbeat));
        assert_eq!(congestion.slack(), Duration::ZERO);
    }

    #[tokio::test]
    async fn followers_whose_timers_run_late_wait_longer_for_their_leader() {
        let options = RaftOptions {
            hibernate_after: Duration::ZERO,
            ..options()
        };
        let cluster = Cluster::start_with(options.clone()).await;
        let leader = cluster.leader().await;
        cluster.write(leader).await;
        let mut followers = Vec::from_iter(&cluster.groups);
        followers.retain(|group| group.replica() != leader.replica());
        let successor = || followers.iter().find(|group| group.is_leader());
        cluster.silence(leader);
        for _ in 0..3 {
            // All hosts share this thread.
            std::thread::sleep(options.heartbeat * 5);
            tokio::time::sleep(options.heartbeat).await;
        }
        assert!(successor().is_none());
        until("the leader is replaced once the load ends", successor).await;
        cluster.end().await;
    }
}
