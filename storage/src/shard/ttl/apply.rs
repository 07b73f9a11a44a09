//! How entries set deadlines and delete overdue keys.

use super::{Expiry, Reading, Stamp};
use crate::shard::command::Put;
use crate::shard::intents::Part;
use crate::shard::machine::State;
use crate::shard::mvcc::key::Key;
use crate::shard::store::ShardStore;

/// The longest TTL: a hundred years.
pub const TTL_MS_MAX: u64 = 36_525 * 24 * 60 * 60 * 1_000;
/// Keys that one entry deletes. They share a revision, which a watch receives whole.
const EXPIRED_MAX: usize = 1_000;
/// Overdue keys that one entry examines, locked ones included.
const EXAMINED_MAX: usize = 8 * EXPIRED_MAX;
/// A key that is overdue by more takes no new locks, or overlapping transactions could keep it for ever.
const STARVED_MS: u64 = 5_000;
/// Such keys that a prepare is compared with. Each of the others becomes one of the oldest in turn.
const STARVED_MAX: usize = 16;

/// What a replica needs to time a shard's expiring keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExpiryStatus {
    /// Changes with every entry that sets the clock.
    pub ticks: u64,
    /// The time from the last such entry until a key is overdue.
    pub due_in_ms: u64,
    /// When that entry was stamped. `None` if keys may have been written later, as after a merge.
    pub stamped: Option<Reading>,
}

impl ShardStore {
    /// `None` if no key expires.
    pub fn expiry_status(&self) -> Option<ExpiryStatus> {
        let state = &self.shared.read().state;
        Some(ExpiryStatus {
            ticks: state.ttl_clock.ticks,
            due_in_ms: state.expiries.due_in_ms()?,
            stamped: state.ttl_clock.reading(),
        })
    }

    /// Whether an entry could delete a key that is overdue by more than `by_ms`, once `unlogged_ms` have
    /// passed.
    pub fn has_overdue_key(&self, unlogged_ms: u64, by_ms: u64) -> bool {
        let state = &self.shared.read().state;
        let overdue = state.expiries.overdue_after(unlogged_ms, by_ms);
        overdue.take(EXAMINED_MAX).any(|key| !state.blocks_write(key))
    }

    /// No less than what is left of a key's TTL when a leader makes this stamp, and at least 1.
    pub fn ttl_left_ms(&self, key: &[u8], stamp: &Stamp) -> Option<u64> {
        let state = &self.shared.read().state;
        let mut clock = state.ttl_clock;
        let unlogged_ms = if stamp.term == 0 {
            0
        } else {
            clock.tick(stamp, stamp.term)
        };
        let now_ms = state.expiries.now_ms(key).saturating_add(unlogged_ms);
        Some(
            state
                .expiries
                .of(key)?
                .deadline_ms
                .saturating_sub(now_ms)
                .clamp(1, TTL_MS_MAX),
        )
    }
}

impl State {
    pub(in crate::shard) fn apply_stamp(&mut self, stamp: &Stamp, term: u64) {
        let passed_ms = self.ttl_clock.tick(stamp, term);
        self.expiries.advance(passed_ms);
        self.ttl_clock.steady_ms = Some(self.request_clock_ms().saturating_add(passed_ms));
        if self.rules >= crate::shard::Rules::V10 {
            self.raise_append_floor(stamp.append_floor);
        }
        if stamp.lifts_lease_limit {
            self.limits.lift_default_of_leases();
        }
    }

    pub(in crate::shard) fn expiry_of(&self, put: &Put) -> Option<Expiry> {
        let now_ms = self.ttl_clock.unix_ms;
        let (ttl_ms, unix_ms) = match (put.ttl_ms, put.expires_at_ms) {
            (0, 0) => return None,
            (0, unix_ms) => (unix_ms.saturating_sub(now_ms), unix_ms),
            (ttl_ms, 0) => (ttl_ms, now_ms.saturating_add(ttl_ms)),
            moved => moved,
        };
        Some(Expiry {
            deadline_ms: self.expiries.now_ms(&put.key).saturating_add(ttl_ms),
            unix_ms,
        })
    }

    /// About the keys that an entry with this stamp deletes.
    pub(in crate::shard) fn keys_expiring_at(&self, stamp: &Stamp) -> impl Iterator<Item = &Key> {
        let passed_ms = { self.ttl_clock }.tick(stamp, stamp.term);
        self.expiries.overdue_after(passed_ms, 0).take(EXPIRED_MAX)
    }

    /// Deletes overdue keys that no transaction has locked. False if there were none.
    pub(in crate::shard) fn expire_keys(&mut self) -> bool {
        let overdue = self.expiries.overdue(0).take(EXAMINED_MAX);
        let keys = Vec::from_iter(
            overdue
                .filter(|key| !self.blocks_write(key))
                .take(EXPIRED_MAX)
                .cloned(),
        );
        let revision = self.revision + 1;
        for key in &keys {
            self.remove_at(revision, key);
        }
        !keys.is_empty()
    }

    pub(in crate::shard) fn touches_starved_key(&self, part: &Part) -> bool {
        let footprint = std::cell::LazyCell::new(|| part.footprint());
        let mut starved = self.expiries.overdue(STARVED_MS).take(STARVED_MAX);
        starved.any(|key| footprint.spans().any(|span| span.contains(key)))
    }
}
