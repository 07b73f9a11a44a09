//! A bounded cache of the slots of entities that are not in the client's own. A wrong entry costs only a request.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

const ENTRIES_MAX: usize = 1 << 16;

/// Slots by a hash of the entity's name.
#[derive(Default)]
pub(crate) struct SlotCache(Mutex<BTreeMap<u32, u32>>);

impl SlotCache {
    pub(super) fn get(&self, name: &str) -> Option<u32> {
        self.slots().get(&crc32c::crc32c(name.as_bytes())).copied()
    }

    /// A full cache evicts the next hash, which is as good as a random entry.
    pub(super) fn set(&self, name: &str, slot: Option<u32>) {
        let (mut slots, hash) = (self.slots(), crc32c::crc32c(name.as_bytes()));
        slots.remove(&hash);
        let Some(slot) = slot else { return };
        if slots.len() >= ENTRIES_MAX
            && let Some((&next, _)) = slots.range(hash..).next().or(slots.first_key_value())
        {
            slots.remove(&next);
        }
        slots.insert(hash, slot);
    }

    fn slots(&self) -> MutexGuard<'_, BTreeMap<u32, u32>> {
        self.0.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_cache_takes_new_entries_without_growing() {
        let cache = SlotCache::default();
        for name in (0..ENTRIES_MAX + 100).map(|id| format!("users/{id}")) {
            cache.set(&name, Some(2));
            assert_eq!(cache.get(&name), Some(2));
        }
        assert_eq!(cache.slots().len(), ENTRIES_MAX);
    }
}
