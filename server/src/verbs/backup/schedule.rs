//! When a continuous backup starts a new chain. The limits bound what a restore has to read, and let old chains expire.

use std::time::Duration;

use godwit_bucket::{Kind, Point};

const CHAIN_POINTS_MAX: u64 = 2_000;
/// Incremental backups may reach this multiple of their full backup's size.
const GROWTH_MAX: u64 = 2;
/// Below this, they are quick to restore however small the full backup is.
const INCREMENTAL_BYTES_MIN: u64 = 256 << 20;

/// The size of the newest chain.
#[derive(Debug, Default)]
pub(super) struct ChainSize {
    /// 0: there is no chain to continue.
    points: u64,
    /// The full backup's [`Point::followed_ms`].
    begun_ms: u64,
    full_bytes: u64,
    incremental_bytes: u64,
}

impl ChainSize {
    pub(super) fn add(&mut self, point: &Point, bytes: u64) {
        if point.kind == Kind::Full {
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

    pub(super) fn next_kind(&self, followed_ms: u64, full_every: Duration) -> Kind {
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
