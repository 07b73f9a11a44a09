//! Which snapshots a shard keeps beyond its retention. The leader decides, and proposes [`Stamp::keeps_revision`].
//!
//! [`Stamp::keeps_revision`]: crate::shard::ttl::Stamp::keeps_revision

use super::sweep::INDEX_ROW_BYTES;
use crate::shard::store::ShardStore;

/// The old versions of one shard, with their index entries, beyond which no snapshot is kept.
const HISTORY_BYTES_MAX: u64 = 512 << 20;
/// How late the expiry of old versions must be to show an outage without an election. A host with many idle shards is
/// late too.
const OVERDUE_MS: u64 = 120_000;

impl ShardStore {
    /// The revision that an entry of `term` must keep, because the shard may have been unavailable while its history aged.
    /// That would otherwise expire with the entry, before any watch could catch up.
    pub fn kept_after_outage(&self, term: u64, now_ms: u64) -> Option<u64> {
        let floor = {
            let state = &self.shared.read().state;
            let pause_ms = now_ms.saturating_sub(state.clock_ms);
            if pause_ms <= state.limits.retention_ms / 2 || state.limits.is_keyspace() {
                return None;
            }
            let floor = state.retention.floor();
            let oldest = state.keys.first_death_above(floor).unwrap_or(floor + 1);
            let due_ms = state.retention.due_ms(state.clock_ms, oldest)?;
            if state.ttl_clock.is_of_term(term) && now_ms < due_ms.saturating_add(OVERDUE_MS) {
                return None;
            }
            floor
        };
        self.should_keep(floor, now_ms).then_some(floor)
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
        let history = state.keys.history(state.retention.floor());
        revision < state.revision
            && !state.is_frozen
            && history.bytes + history.rows * INDEX_ROW_BYTES <= HISTORY_BYTES_MAX
            && state.retention.should_keep(revision, state.clock_ms, now_ms)
    }
}
