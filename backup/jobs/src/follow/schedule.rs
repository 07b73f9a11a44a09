//! When a continuous backup starts a new chain. The limits bound what a restore has to read, and let old chains expire.

use std::time::{Duration, Instant};

use godwit_backup::{History, Manifest};
use godwit_bucket::{Kind, Point, Stored};
use placement::SavedPolicy;

const CHAIN_POINTS_MAX: u64 = 2_000;
/// Incremental backups may reach this multiple of their full backup's size.
const GROWTH_MAX: u64 = 2;
/// Below this, they are quick to restore however small the full backup is.
const INCREMENTAL_BYTES_MIN: u64 = 256 << 20;
/// A failed full backup is tried again after this multiple of the time that it took.
const POSTPONEMENT: u32 = 10;

/// What the next point is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Plan {
    /// A full backup, for which the next points wait.
    Full,
    Incremental,
    /// An incremental one with every shard and the settings, after which a base is begun.
    Anchor,
    /// An incremental one while the base of this anchor is made.
    Beside {
        anchor: u64,
    },
    /// The first one after that base is uploaded.
    Rebased {
        anchor: u64,
        base: Stored,
    },
}

impl Plan {
    /// While something is unavailable no new chain begins, since it would replace one that has all keys.
    pub(crate) fn in_outage(self) -> Self {
        match self {
            Self::Anchor => Self::Incremental,
            Self::Rebased { anchor, .. } => Self::Beside { anchor },
            Self::Full | Self::Incremental | Self::Beside { .. } => self,
        }
    }
}

/// Where the next point continues.
pub(crate) struct Tip {
    pub(crate) number: u64,
    /// With all shards; `None` in an empty repository.
    pub(crate) manifest: Option<Manifest>,
    pub(crate) history: History,
    /// The last rules that this process has read.
    pub(crate) policy: Option<SavedPolicy>,
    /// Whether the chain has points of release 0.5, whose objects cannot be checked.
    pub(crate) is_unchecked: bool,
    /// The last point's [`Point::time_ms`].
    pub(crate) time_ms: u64,
    pub(crate) size: ChainSize,
    /// [`Point::followed_ms`] at an instant.
    pub(crate) followed: (u64, Instant),
    full_every: Duration,
    full_not_before: Instant,
}

impl Tip {
    /// After a number, without a chain.
    pub(crate) fn new(number: u64, full_every: Duration) -> Self {
        Self {
            number,
            manifest: None,
            history: History::new(),
            policy: None,
            is_unchecked: false,
            time_ms: 0,
            size: ChainSize::default(),
            followed: (1, Instant::now()),
            full_every,
            full_not_before: Instant::now(),
        }
    }

    pub(crate) fn followed_ms(&self) -> u64 {
        self.followed.0 + self.followed.1.elapsed().as_millis() as u64
    }

    pub(crate) fn plan(&self) -> Plan {
        match self.may_begin_chain() && (self.is_unchecked || self.is_chain_complete()) {
            _ if self.size.points == 0 => Plan::Full,
            true => Plan::Anchor,
            false => Plan::Incremental,
        }
    }

    fn is_chain_complete(&self) -> bool {
        self.size.next_kind(self.followed_ms(), self.full_every) == Kind::Full
    }

    /// A new chain would lack the rules that this one has, so it waits for them, but not for ever: nothing would expire.
    fn may_begin_chain(&self) -> bool {
        let age = Duration::from_millis(self.followed_ms().saturating_sub(self.size.begun_ms));
        Instant::now() >= self.full_not_before && (self.policy.is_some() || age / 2 >= self.full_every)
    }

    /// A full backup may keep failing, as for lack of scratch space. The chain continues between the attempts.
    pub(crate) fn postpone_full(&mut self, took: Duration) {
        self.full_not_before = Instant::now() + took * POSTPONEMENT;
    }
}

/// The size of the newest chain.
#[derive(Debug, Default)]
pub(crate) struct ChainSize {
    /// 0: there is no chain to continue.
    points: u64,
    /// The full backup's [`Point::followed_ms`].
    begun_ms: u64,
    full_bytes: u64,
    incremental_bytes: u64,
}

impl ChainSize {
    pub(crate) fn add(&mut self, point: &Point, bytes: u64) {
        if point.kind.begins_chain() {
            *self = Self {
                begun_ms: point.followed_ms,
                full_bytes: bytes,
                ..Self::default()
            };
        } else {
            self.incremental_bytes += bytes;
        }
        self.points += 1;
    }

    fn next_kind(&self, followed_ms: u64, full_every: Duration) -> Kind {
        let has_room = (1..CHAIN_POINTS_MAX).contains(&self.points)
            && Duration::from_millis(followed_ms.saturating_sub(self.begun_ms)) < full_every
            && self.incremental_bytes < INCREMENTAL_BYTES_MIN.max(GROWTH_MAX * self.full_bytes);
        if has_room { Kind::Incremental } else { Kind::Full }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_full_backup_does_not_end_the_chain() {
        for (points, due, otherwise) in [(0, Plan::Full, Plan::Full), (1, Plan::Anchor, Plan::Incremental)] {
            let mut tip = Tip::new(points, Duration::from_hours(1));
            (tip.size.points, tip.followed.0) = (points, 3_600_000);
            assert_eq!(tip.plan(), otherwise, "without rules");
            tip.followed.0 *= 2;
            assert_eq!(tip.plan(), due);
            tip.postpone_full(Duration::from_secs(60));
            assert_eq!(tip.plan(), otherwise);
        }
    }

    #[test]
    fn a_chain_ends_by_age_length_or_size() {
        for (step_ms, full_bytes, incremental_bytes, length) in [
            (60_000, 1 << 30, 1 << 10, 1_440),
            (10_000, 1 << 30, 1 << 10, 2_000),
            (60_000, 1 << 30, 1 << 29, 5),
            (60_000, 1 << 10, 1 << 20, 257),
        ] {
            let (mut size, mut fulls) = (ChainSize::default(), Vec::new());
            for number in 0..=2 * length {
                let followed_ms = number * step_ms;
                let kind = size.next_kind(followed_ms, Duration::from_secs(86_400));
                let point = Point {
                    number,
                    time_ms: 0,
                    followed_ms,
                    kind,
                    id: String::new(),
                    is_encrypted: false,
                    is_partial: false,
                };
                fulls.extend((kind == Kind::Full).then_some(number));
                size.add(
                    &point,
                    if kind == Kind::Full {
                        full_bytes
                    } else {
                        incremental_bytes
                    },
                );
            }
            assert_eq!(fulls, [0, length, 2 * length]);
        }
    }
}
