//! When the dead leave the index: a few with each entry, so that no request waits for many.
//!
//! The floor rises in steps, each of which ends as many versions as were written in a sixty-fourth of the retention. Taking one
//! out is a search of the index, under the lock that requests need, and all replicas come to a step at the same entry. So a
//! checkpoint only notes the floor, and the entries behind it each do their part; the next checkpoint removes from the file what
//! they took out. Where little or nothing is written, whoever is about to capture does it in slices
//! ([`ShardStore::sweep_ahead`]), or else the capture, in one.
//!
//! What must hold: a row that has left the index is in none of the fresh ones, and is among the unremoved for as long as it is in
//! the file or on its way there.

use super::amount::Amount;
use super::key::Key;
use crate::shard::store::{Inner, ShardStore};

/// How many dead an entry sees to for each row that it writes. A row ends two versions at most, so they do not pile up.
const DEAD_PER_ROW: u64 = 4;
/// How many of those that have piled up all the same are seen to from one checkpoint to the next, at least.
const DRAIN_ROWS: u64 = 8_192;
/// How many are seen to ahead of a checkpoint at a time: half a millisecond.
const SLICE_ROWS: u64 = 256;
/// How many that have just died a capture removes at most, unless as many were written. Slices do the rest.
const CAPTURE_ROWS_MAX: u64 = 32_768;
/// About what a version takes in the index.
pub(super) const INDEX_ROW_BYTES: u64 = 64;
/// An idle shard with fewer keys in memory is not woken for the sake of a fold.
const FOLDABLE_KEYS_MIN: u64 = 4_096;

/// How many dead rows may stay in a shard's file while the shard is written to. One that is left alone gives them all up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SweepLimits {
    /// A file with fewer rows keeps none: it has few pages to write.
    pub rows_min: u64,
    /// Their share of the file's rows, and of its bytes, 0 to 100.
    pub dead_percent_max: u64,
}

/// The result of [`ShardStore::sweep_all`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sweep {
    /// More may be left.
    Progress,
    /// A merge is copying the shard, a fold is in progress, or a read began before the last compaction.
    Busy,
    /// No expired version is left in the index.
    Done(Removals),
}

/// Changes whenever data may have left an open replica, whose bytes then remain in free pages of its file. Any entry can do
/// that, by ending a session or a prepared transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removals(Option<crate::shard::Position>, u64, u64);

impl Default for SweepLimits {
    fn default() -> SweepLimits {
        SweepLimits {
            rows_min: 32_768,
            dead_percent_max: 25,
        }
    }
}

impl SweepLimits {
    /// How many dead stay among the `stored` versions, to which `written` rows are added.
    fn left_max(&self, stored: Amount, written: u64) -> Amount {
        match written > 0 && stored.rows >= self.rows_min {
            true => stored.percent(self.dead_percent_max),
            false => Amount::NONE,
        }
    }
}

impl ShardStore {
    /// About how many bytes of the file and the index the next checkpoints would free.
    pub fn collectable_bytes(&self) -> u64 {
        let inner = self.shared.read();
        let garbage = inner.state.keys.garbage(inner.state.retention.floor());
        let due = match inner.is_folded() {
            true if inner.needs_fold(&self.shared.sweep) => garbage,
            true => Amount::NONE,
            false => garbage - inner.dead_left_max(&self.shared.sweep),
        };
        let departed = if inner.has_unsaved_split {
            inner.departed_bytes
        } else {
            0
        };
        departed + inner.swept_bytes + due.bytes + due.rows * INDEX_ROW_BYTES
    }

    /// The time on the shard's clock at which it needs an entry, an empty one if nothing is written, for old versions to
    /// expire, or for the last writes to a large index to become foldable. `None` if it needs none.
    pub fn retention_due_ms(&self) -> Option<u64> {
        let state = &self.shared.read().state;
        let floor = state.retention.floor().max(state.compacted);
        let may_fold = state.keys.resident.rows >= FOLDABLE_KEYS_MIN && !state.limits.is_keyspace();
        let newest = Some(state.revision).filter(|revision| may_fold && *revision > floor);
        let revision = state.keys.first_death_above(floor).or(newest)?;
        state
            .retention
            .due_ms(state.clock_ms, revision)
            .filter(|_| !state.is_frozen)
    }

    /// The time on the shard's clock at which the oldest superseded version that is still readable expires.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let state = &self.shared.read().state;
        let revision = state
            .keys
            .first_death_above(state.retention.floor().max(state.compacted))?;
        state.retention.expiry_ms(state.clock_ms, revision)
    }

    /// Takes a slice of the expired versions out of the index, however busy the shard is. The next checkpoint removes them
    /// from the file. Waits for no disk. A folded shard requests a fold instead: see [`ShardStore::awaits_fold`].
    pub fn sweep_all(&self) -> Sweep {
        let mut inner = self.shared.write();
        let readable = inner.state.retention.floor().max(inner.state.compacted);
        if inner.copied_by.strong_count() > 0
            || inner.folding.is_running
            || inner.is_resharding
            || inner.pins.limit(readable) < readable
        {
            return Sweep::Busy;
        }
        inner.folding.is_wanted =
            inner.is_folded() && inner.state.keys.has_dead(inner.state.retention.floor());
        inner.reclaimed = inner.state.retention.floor();
        if inner.sweep(Amount::NONE, SLICE_ROWS) {
            return Sweep::Progress;
        }
        // A keyspace keeps the events of the compacted revision. As in etcd, they need not have their previous values.
        let compacted = inner.state.compacted;
        if compacted == inner.reclaimed + 1 {
            inner.state.keys.condemn_replaced(compacted);
            inner.sweep(Amount::NONE, u64::MAX);
        }
        Sweep::Done(Removals(inner.state.applied, inner.swept_rows, inner.arrivals))
    }

    /// Does a slice of what the next capture would do while requests wait; false if there was nothing to do. Waits for no disk.
    pub fn sweep_ahead(&self) -> bool {
        let mut inner = self.shared.write();
        let left_max = inner.dead_left_max(&self.shared.sweep);
        if left_max == Amount::NONE {
            inner.reclaimed = inner.state.retention.floor();
        }
        inner.sweep(left_max, SLICE_ROWS)
    }
}

impl Inner {
    /// Does the part of an entry that has written so many rows.
    pub(in crate::shard) fn sweep_behind_entry(&mut self, limits: &SweepLimits, written: u64) {
        let left_max = limits.left_max(self.state.keys.stored(), written);
        if left_max != Amount::NONE {
            self.sweep(left_max, written * DEAD_PER_ROW);
        }
    }

    /// Does what entries have left to a checkpoint, and names the rows that it must remove from the file.
    pub(in crate::shard) fn sweep_for_checkpoint(&mut self, limits: &SweepLimits) -> Vec<(u64, Key)> {
        let (keys, floor) = (&self.state.keys, self.state.retention.floor());
        let seen_to = (self.state.fresh.count() * DEAD_PER_ROW).max(self.unremoved.len() as u64);
        let drain_rows = DRAIN_ROWS.saturating_sub(seen_to);
        match self.dead_left_max(limits) {
            Amount::NONE => {
                let died = keys.dead_at(floor) - keys.dead_at(self.reclaimed.min(floor));
                self.reclaimed = floor;
                self.sweep(Amount::NONE, died.min(CAPTURE_ROWS_MAX.max(seen_to)) + drain_rows);
            }
            left_max => {
                self.sweep(left_max, drain_rows);
                self.reclaimed = floor;
            }
        }
        self.swept_bytes = 0;
        std::mem::take(&mut self.unremoved)
    }

    /// Takes note of rows that have left the index. Those that no file has seen are just dropped.
    pub(in crate::shard) fn remove_later(&mut self, gone: Vec<(u64, Key)>) {
        let fresh = &mut self.state.fresh;
        let in_file = gone
            .into_iter()
            .filter(|(revision, key)| !fresh.remove(*revision, key));
        self.unremoved.extend(in_file);
    }

    /// How many dead the next checkpoint leaves.
    fn dead_left_max(&self, limits: &SweepLimits) -> Amount {
        limits.left_max(self.state.keys.stored(), self.state.fresh.count())
    }

    /// Takes about `rows_max` dead out of the index at most, and leaves `left_max`; false if there was nothing to do.
    fn sweep(&mut self, left_max: Amount, rows_max: u64) -> bool {
        if self.copied_by.strong_count() > 0 || self.is_folded() || self.is_resharding {
            return false;
        }
        let keys = &mut self.state.keys;
        let condemned_before = keys.condemned();
        keys.condemn(self.pins.limit(self.reclaimed), rows_max);
        let has_found = keys.condemned() > condemned_before;
        let stored_before = keys.stored();
        let gone = keys.sweep(left_max, rows_max);
        let swept = stored_before - keys.stored();
        self.swept_bytes += swept.bytes;
        self.swept_rows += swept.rows;
        if let Some(staged) = &self.staged {
            staged.note_collected(&gone);
        }
        self.remove_later(gone);
        has_found || swept.rows > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_left_of_what_is_large_and_written_to() {
        let limits = SweepLimits::default();
        let rows = |rows| Amount::of(rows, rows * 100);
        assert_eq!(limits.left_max(rows(1_000_000), 1), rows(250_000));
        assert_eq!(limits.left_max(rows(1_000), 1), Amount::NONE);
        assert_eq!(limits.left_max(rows(1_000_000), 0), Amount::NONE);
    }
}
