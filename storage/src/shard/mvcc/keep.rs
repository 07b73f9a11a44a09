//! Which snapshots a shard keeps beyond its retention.
//!
//! The leader proposes [`Stamp::keeps_revision`] for one that is being read. An outage is recognized when an entry is
//! applied: any kind of entry can be the first after it, and its proposer may not have applied the log yet.
//!
//! [`Stamp::keeps_revision`]: crate::shard::ttl::Stamp::keeps_revision

use super::sweep::INDEX_ROW_BYTES;
use crate::shard::entry::Entry;
use crate::shard::machine::State;
use crate::shard::rules::Rules;
use crate::shard::store::ShardStore;

/// The old versions of one shard, with their index entries, beyond which no snapshot is kept. After an outage the
/// limit needs a stamp, so it holds if a write or an idle shard's empty entry comes first.
const HISTORY_BYTES_MAX: u64 = 512 << 20;
/// How late the expiry of old versions must be to show an outage without an election. A host with many idle shards is
/// late too.
const OVERDUE_MS: u64 = 120_000;

impl State {
    /// Notes the term of an entry, and returns the revision that it keeps for another period, if any. Call it
    /// before the entry advances the clock.
    pub(in crate::shard) fn note_entry(&mut self, entry: &Entry, term: u64) -> Option<u64> {
        let (floor, stamp) = (self.retention.floor(), entry.stamp().copied().unwrap_or_default());
        if self.rules < Rules::V9 || self.limits.is_keyspace() {
            return stamp.keeps_revision;
        }
        // The history would otherwise expire with this entry, before any watch could catch up.
        let keeps_all = self.is_outage(term, entry.stamped_ms)
            && !stamp.has_large_history
            && floor < self.revision
            && self.retention.may_keep(floor, self.clock_ms);
        // A batch that was stamped in an earlier term does not show the pause before this one.
        if !(1..term).contains(&stamp.term) {
            self.ttl_clock.entry_term = term;
        }
        keeps_all.then_some(floor).or(stamp.keeps_revision)
    }

    /// Whether the shard may have been unavailable from its last entry until one of `term` at `now_ms`.
    fn is_outage(&self, term: u64, now_ms: u64) -> bool {
        if !self.is_long_pause(now_ms) {
            return false;
        }
        // After a merge, replicas differ in what they have swept below the higher floor.
        let floor = self.retention.highest_floor();
        let oldest = self.keys.first_death_above(floor).unwrap_or(floor + 1);
        self.retention
            .due_ms(self.clock_ms, oldest)
            .is_some_and(|due_ms| {
                term != self.ttl_clock.entry_term || now_ms >= due_ms.saturating_add(OVERDUE_MS)
            })
    }

    fn is_long_pause(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.clock_ms) > self.limits.retention_ms / 2
    }

    /// An estimate that differs between replicas, so only a proposer may act on it.
    fn has_large_history(&self) -> bool {
        let history = self.keys.history(self.retention.floor());
        history.bytes + history.rows * INDEX_ROW_BYTES > HISTORY_BYTES_MAX
    }
}

impl ShardStore {
    /// The value of [`Stamp::has_large_history`] for an entry at `now_ms` on the shard's clock.
    ///
    /// [`Stamp::has_large_history`]: crate::shard::ttl::Stamp::has_large_history
    pub fn has_large_history_after_pause(&self, now_ms: u64) -> bool {
        let state = &self.shared.read().state;
        state.is_long_pause(now_ms) && state.has_large_history()
    }

    /// A revision after which all changes since `at_ms` on the shard's clock come, and few before.
    pub fn revision_by(&self, at_ms: u64) -> u64 {
        let state = &self.shared.read().state;
        match state.clock_ms < at_ms {
            true => state.revision,
            false => state.retention.revision_by(at_ms),
        }
    }

    /// Whether a read at `revision` should postpone its expiry now. `now_ms` is on the shard's clock.
    pub fn should_keep(&self, revision: u64, now_ms: u64) -> bool {
        let state = &self.shared.read().state;
        revision < state.revision
            && !state.is_frozen
            && state.retention.should_keep(revision, state.clock_ms, now_ms)
            && !state.has_large_history()
    }
}
