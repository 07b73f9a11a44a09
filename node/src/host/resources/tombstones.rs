//! How many tombstones of absent entities a home admits while a shard lacks space or memory.
//!
//! Deletions with request ids need them, but each is a new key until it expires.

use std::time::Duration;

use client::entity::layout::TOMBSTONE_TTL;

use crate::host::Host;
use crate::sync;

/// In one period of [`TOMBSTONE_TTL`]. They take about 2.5 MB.
const TOMBSTONES_MAX: usize = 10_000;

/// The tombstones that were admitted in the present period.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    until: Duration,
    taken: usize,
}

impl Allowance {
    fn take(&mut self, count: usize, now: Duration) -> bool {
        if now >= self.until {
            (self.until, self.taken) = (now + TOMBSTONE_TTL, 0);
        }
        let fits = self.taken + count <= TOMBSTONES_MAX;
        if fits {
            self.taken += count;
        }
        fits
    }
}

impl Host {
    /// Admits and counts so many tombstones of absent entities, unless they exceed the allowance.
    pub(crate) fn admit_tombstones(&self, count: usize) -> bool {
        sync::lock(&self.shared.resources.tombstones).take(count, self.uptime())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allowance_ends_and_returns_as_tombstones_expire() {
        let mut allowance = Allowance::default();
        assert!(allowance.take(TOMBSTONES_MAX - 1, Duration::ZERO));
        let taken = [2, 1, 1].map(|count| allowance.take(count, TOMBSTONE_TTL / 2));
        assert_eq!(taken, [false, true, false]);
        assert!(allowance.take(TOMBSTONES_MAX, TOMBSTONE_TTL));
    }
}
