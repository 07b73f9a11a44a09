//! The cap on moves at an entity's first access, without which a job that reads each entity once would move them all.

use std::collections::BTreeMap;

/// For each collection and destination. The homes of the other slots divide it among themselves.
pub const UNPROVEN_MAX: usize = 100;
/// Some users never come again, and their places must not be lost for good.
const EXPIRY_MS: u64 = 24 * 3_600_000;

/// The entities that have moved to one region, and have not been used again there.
#[derive(Debug, Clone, Default)]
pub struct Unproven {
    since_ms: BTreeMap<u64, u64>,
}

impl Unproven {
    /// Whether fewer than `limit` count at this time.
    #[must_use]
    pub fn has_room(&self, limit: usize, now_ms: u64) -> bool {
        let counted = self
            .since_ms
            .values()
            .filter(|since_ms| now_ms.abs_diff(**since_ms) < EXPIRY_MS);
        counted.count() < limit
    }

    /// Adds an entity that moves now.
    pub fn insert(&mut self, entity: u64, now_ms: u64) {
        self.since_ms
            .retain(|_, since_ms| now_ms.abs_diff(*since_ms) < EXPIRY_MS);
        self.since_ms.insert(entity, now_ms);
    }

    /// Removes an entity that was used again, or has not moved after all.
    pub fn remove(&mut self, entity: u64) {
        self.since_ms.remove(&entity);
    }
}
