//! A leaky bucket for the time for which one reader's gates delay a shard's writes.
//!
//! It has two levels, because a cut needs its gates closed in all shards at once. Above the first, the reader
//! is paused between cuts, where it holds nothing, so a loop of snapshots slows down and none fails. Only a
//! reader that keeps its gates closed reaches the second, and is suspended: its gates stay open.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::Instant;

/// A delay is paid off after this multiple of its length, so writes are free for four fifths of the time.
const COST: u32 = 5;
/// The debt after half a second of delay.
const PAUSED_ABOVE: Duration = Duration::from_secs(2);
/// The debt after three seconds, which suffice for a cut from another continent.
const SUSPENDED_ABOVE: Duration = Duration::from_secs(12);
/// Each suspension lasts twice as long as the one before.
const DOUBLINGS_MAX: u32 = 6;
const FORGOTTEN_AFTER: Duration = Duration::from_secs(60);

/// Who pays for a gate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reader {
    /// All connections of a user.
    User(String),
    /// One connection of a caller who may take backups, so that no other reader can make a backup fail.
    Trusted(Option<SocketAddr>),
}

pub(super) struct Allowance {
    paid_off_at: Instant,
    /// Gates that are closed at the same time count once.
    charged_until: Instant,
    suspended_until: Instant,
    suspensions: u32,
}

impl Allowance {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            paid_off_at: now,
            charged_until: now,
            suspended_until: now,
            suspensions: 0,
        }
    }

    /// Charges a delay, and returns the debt that it added.
    pub(super) fn charge(&mut self, from: Instant, to: Instant) -> Duration {
        let from = from.max(self.charged_until);
        let cost = to.saturating_duration_since(from) * COST;
        self.charged_until = from.max(to);
        self.paid_off_at = self.paid_off_at.max(from) + cost;
        if self.paid_off_at >= self.charged_until + SUSPENDED_ABOVE && !self.is_suspended(to) {
            self.suspended_until = to + SUSPENDED_ABOVE * (1 << self.suspensions.min(DOUBLINGS_MAX));
            self.suspensions += 1;
        }
        cost
    }

    pub(super) fn refund(&mut self, cost: Duration) {
        self.paid_off_at -= cost;
    }

    /// How long the reader should wait before its next cut.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        self.paid_off_at.saturating_duration_since(now + PAUSED_ABOVE)
    }

    pub(super) fn is_suspended(&self, now: Instant) -> bool {
        now < self.suspended_until
    }

    pub(super) fn is_forgotten(&self, now: Instant) -> bool {
        now > self.paid_off_at && (self.suspensions == 0 || now > self.suspended_until + FORGOTTEN_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn a_reader_that_pauses_gets_its_share_and_is_never_suspended() {
        let (mut random, began) = (SmallRng::seed_from_u64(1), Instant::now());
        let (mut allowance, mut now, mut held) = (Allowance::new(began), began, Duration::ZERO);
        for _ in 0..1_000 {
            let cut = Duration::from_millis(random.random_range(1..2_400));
            allowance.charge(now, now + cut);
            assert_eq!(allowance.charge(now, now + cut), Duration::ZERO);
            (now, held) = (now + cut, held + cut);
            assert!(!allowance.is_suspended(now));
            now += allowance.pause(now);
            assert!((held * COST).abs_diff(now - began) <= PAUSED_ABOVE);
        }
    }
}
