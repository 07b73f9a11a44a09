//! What a collection's watch lacks, in the terms of its users.

use std::fmt;

use bytes::Bytes;

use super::layout;
use crate::KeyRange;
use crate::proto::CollectionRoute;
use crate::watch::common;

/// Entities whose shards are unavailable, so that their changes come later.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Gap {
    /// Their slot. `None` is the directory, without which entities wait once they are created, moved or destroyed.
    pub slot: Option<u32>,
    /// Where they live; empty for the directory.
    pub region: String,
    /// The first id.
    pub start: Bytes,
    /// The id after them; empty if there is none.
    pub end: Bytes,
}

impl Gap {
    /// Of stored keys in any order.
    pub(super) fn all_in(route: &CollectionRoute, ranges: &[KeyRange]) -> Vec<Self> {
        let (mut sorted, mut joined) = (ranges.to_vec(), Vec::<KeyRange>::new());
        sorted.sort_by(|a, b| a.start.cmp(&b.start));
        for range in sorted {
            match joined.last_mut().filter(|last| last.end >= range.start) {
                Some(last) => last.end = range.end.max(last.end.clone()),
                None => joined.push(range),
            }
        }
        let slots = (0..route.slots.len() as u32).map(Some).chain([None]);
        let gaps = slots.flat_map(|slot| {
            joined
                .iter()
                .filter_map(move |range| Self::of(route, slot, range))
        });
        gaps.collect()
    }

    fn of(route: &CollectionRoute, slot: Option<u32>, range: &KeyRange) -> Option<Self> {
        let prefix = match slot {
            Some(slot) => layout::slot_prefix(&route.name, slot),
            None => layout::locator_prefix(&route.name),
        };
        let keys = common(range, &KeyRange::prefix(prefix.clone()))?;
        let [start, end] = [keys.start, keys.end]
            .map(|key| Bytes::copy_from_slice(key.strip_prefix(&prefix[..]).unwrap_or_default()));
        let only = str::from_utf8(&start)
            .ok()
            .filter(|_| end.strip_suffix(&[1]) == Some(&start[..]));
        let own = only
            .and_then(|id| route.own_shard(id))
            .filter(|own| Some(own.slot) == slot);
        let home = own.map(|own| own.region_slot).or(slot);
        let home = home.and_then(|slot| route.slots.get(slot as usize));
        Some(Self {
            slot,
            region: home.map(|it| it.region.clone()).unwrap_or_default(),
            start,
            end,
        })
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.slot {
            Some(slot) => write!(f, "{} (slot {slot})", self.region)?,
            None => f.write_str("the directory")?,
        }
        for (word, bound) in [("from", &self.start), ("before", &self.end)] {
            if !bound.is_empty() {
                write!(f, " {word} {:?}", String::from_utf8_lossy(bound))?;
            }
        }
        Ok(())
    }
}
