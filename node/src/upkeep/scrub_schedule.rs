//! Scheduled scrubs: each shard once per interval, at a moment of its own.
//!
//! The moment follows from the wall clock and the shard's id, so shards are spread over the interval, and neither a
//! restart nor a new home postpones a scrub. Every replica notes when its shard is due, and the one that leads acts.

use std::collections::BTreeMap;
use std::time::Duration;

use placement::{ReplicaId, ShardId};

use super::scrub::{Pace, ScrubFailure, Scrubber};

/// Once a minute for an interval of a day.
const CHECKS_PER_INTERVAL: u64 = 1_440;
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
/// 2⁶⁴ divided by the golden ratio, which spreads consecutive ids evenly (Fibonacci hashing).
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// The round that needs no further scrub of a replica, and the newest scrub that it had then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Done {
    round: u64,
    scrub: Option<u64>,
}

impl Done {
    /// Whether the replica is due. A scrub that it has seen since counts, whoever asked for it.
    fn is_due(&mut self, now: Self) -> bool {
        if self.scrub != now.scrub {
            *self = now;
        }
        self.round != now.round
    }
}

/// Rises by one at each of a shard's moments.
fn round(shard: ShardId, now_ms: u64, interval_ms: u64) -> u64 {
    let phase = (u128::from(shard.0.wrapping_mul(SPREAD)) * u128::from(interval_ms)) >> 64;
    now_ms.saturating_add(phase as u64) / interval_ms
}

impl Scrubber {
    /// Scrubs the shards that are led here when they are due.
    pub(crate) async fn scrub_by_the_clock(self) {
        let interval_ms = self.host.config().scrub.interval().as_millis() as u64;
        let pause = Duration::from_millis(interval_ms / CHECKS_PER_INTERVAL).max(CHECK_PAUSE_MIN);
        let mut known = BTreeMap::<ReplicaId, Done>::new();
        loop {
            let before = std::mem::take(&mut known);
            for (shard, replica) in self.host.shard_replicas() {
                let now = || Done {
                    round: round(shard, self.host.now_ms(), interval_ms),
                    scrub: self.scrubs.newest(replica),
                };
                let mut done = before.get(&replica).copied().unwrap_or_else(now);
                if done.is_due(now()) && self.scrub_if_home(shard).await {
                    done = now();
                }
                known.insert(replica, done);
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns whether the shard was scrubbed.
    async fn scrub_if_home(&self, shard: ShardId) -> bool {
        let Some(local) = self.host.shard(shard).filter(|local| local.group.is_leader()) else {
            return false;
        };
        let scrubbed = self.scrub_shard(&local, Pace::Gentle).await;
        match &scrubbed {
            Ok(report) => tracing::info!(%shard, index = report.index, "scrubbed"),
            Err(ScrubFailure::NotHome) => {}
            Err(error) => tracing::warn!(%shard, %error, "not scrubbed"),
        }
        scrubbed.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const DAY_MS: u64 = 24 * HOUR_MS;

    #[test]
    fn shards_are_due_once_a_day_and_spread_over_it() {
        let due_in = |hour: u64| {
            let round = |shard, hour| round(ShardId(shard), hour * HOUR_MS, DAY_MS);
            (1..=240)
                .filter(|shard| round(*shard, hour) != round(*shard, hour + 1))
                .count()
        };
        let counts = Vec::from_iter((1_000..1_024).map(due_in));
        assert_eq!(counts.iter().sum::<usize>(), 240);
        assert!(counts.iter().all(|count| (7..=13).contains(count)), "{counts:?}");
    }

    #[test]
    fn a_follower_stays_due_until_it_sees_a_scrub() {
        let at = |round, scrub| Done { round, scrub };
        let mut done = at(4, None);
        let due = [
            at(4, None),
            at(5, None),
            at(5, None),
            at(5, Some(9)),
            at(6, Some(9)),
        ];
        assert_eq!(due.map(|now| done.is_due(now)), [false, true, true, false, true]);
    }
}
