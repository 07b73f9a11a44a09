//! Tombstones of sessions that were evicted while their clients may still retry.
//!
//! A retry may carry a copy of the session's opening. If that opened the session again, the write would run a
//! second time. A tombstone prevents it, at the cost of an id and a time, until the longest deadline has passed.

use std::collections::{BTreeMap, BTreeSet};

/// Evicted sessions, each with the time of its last activity.
#[derive(Debug, Clone, Default)]
pub(super) struct Evicted {
    by_id: BTreeMap<u64, u64>,
    by_time: BTreeSet<(u64, u64)>,
}

impl Evicted {
    /// Adds a tombstone. Of two times for one id the later holds.
    pub(super) fn insert(&mut self, id: u64, last_active_ms: u64) {
        let known_ms = self.by_id.entry(id).or_default();
        self.by_time.remove(&(*known_ms, id));
        *known_ms = last_active_ms.max(*known_ms);
        self.by_time.insert((*known_ms, id));
    }

    /// Removes the oldest tombstone if it is `age_ms` old, and returns its id.
    pub(super) fn pop_expired(&mut self, now_ms: u64, age_ms: u64) -> Option<u64> {
        self.by_time
            .first()
            .filter(|(at_ms, _)| at_ms.saturating_add(age_ms) <= now_ms)?;
        let (_, id) = self.by_time.pop_first()?;
        self.by_id.remove(&id);
        Some(id)
    }

    pub(super) fn last_active_ms(&self, id: u64) -> Option<u64> {
        self.by_id.get(&id).copied()
    }

    pub(super) fn count(&self) -> u64 {
        self.by_id.len() as u64
    }

    /// Ids and times, by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.by_id.iter().map(|(id, at_ms)| (*id, *at_ms))
    }
}
