//! Detects that a region's clients have failed over: a leaky bucket that fills while a slot's own region is silent and
//! others are not.

use super::table::{IDLE_MS, Source};

/// Only so many accesses of each entity fill the bucket, so one busy traveler is no failover.
pub(super) const NEWS_MAX: u8 = 5;
/// An access from a slot's own region offsets this many from others: below a tenth, the region counts as silent.
const NATIVE_WEIGHT: u32 = 9;
/// More than the evidence of eight travelers is a failover.
const LEVEL_FAILOVER: u32 = 8 * NEWS_MAX as u32;
const LEVEL_MAX: u32 = 200;
/// A job comes to each entity once. So a failover is confirmed only when this many are used again, seconds later.
const RETURNS_MIN: u32 = 8;
/// For so long, entities stay while a failover is only suspected.
const SUSPICION_HOLD_MS: u64 = 10_000;
/// By then the slot's shards have followed, and entities that are still remote may leave.
pub(super) const FAILOVER_HOLD_MS: u64 = 15 * 60_000;

#[derive(Default)]
pub(super) struct Absence {
    level: u32,
    /// The entities that were used again from elsewhere since the bucket was last empty.
    returns: u32,
    failover_ms: Option<u64>,
    last_ms: u64,
}

impl Absence {
    pub(super) fn record(&mut self, source: Source, news: u8, returns: bool, now_ms: u64) {
        if now_ms >= self.last_ms + IDLE_MS {
            *self = Self::default();
        }
        (self.returns, self.last_ms) = (self.returns + u32::from(returns), now_ms);
        self.level = match source {
            Source::Native => self.level.saturating_sub(NATIVE_WEIGHT),
            _ if self.failover_ms.is_some() => (self.level + 1).min(LEVEL_MAX),
            _ => self.level + u32::from(news),
        };
        if self.level == 0 {
            (self.failover_ms, self.returns) = (None, 0);
        } else if self.level > LEVEL_FAILOVER {
            self.failover_ms.get_or_insert(now_ms);
        }
    }

    /// When the failover began, if it is one.
    pub(super) fn confirmed_ms(&self) -> Option<u64> {
        self.failover_ms.filter(|_| self.returns >= RETURNS_MIN)
    }

    /// Whether the slot's entities must stay.
    pub(super) fn holds(&self, now_ms: u64) -> bool {
        let hold_ms = match self.returns {
            RETURNS_MIN.. => FAILOVER_HOLD_MS,
            _ => SUSPICION_HOLD_MS,
        };
        self.failover_ms
            .is_some_and(|since_ms| now_ms < since_ms + hold_ms)
    }
}
