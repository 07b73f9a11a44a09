//! Key ranges: kept disjoint, and divided among shards.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;

use crate::operation::KeyRange;
use crate::proto::action::Act;
use crate::proto::{ReadSpan, TxnPart};
use crate::request::nearer;
use crate::routes::RoutingTable;

/// Disjoint ranges, each with a value.
#[derive(Debug, Clone)]
pub(crate) struct RangeMap<V>(BTreeMap<Bytes, (KeyRange, V)>);

impl<V> Default for RangeMap<V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<V: Clone> RangeMap<V> {
    /// Replaces whatever lies in the range.
    pub(crate) fn insert(&mut self, range: KeyRange, value: V) {
        self.remove(&range);
        if has_keys(&range) {
            self.0.insert(range.start.clone(), (range, value));
        }
    }

    pub(super) fn remove(&mut self, range: &KeyRange) {
        for (old, value) in Vec::from_iter(self.overlapping(range).cloned()) {
            self.0.remove(&old.start);
            if old.start < range.start {
                self.0.insert(
                    old.start.clone(),
                    (between(&old.start, &range.start), value.clone()),
                );
            }
            if let Some(above) = rest_from(&old, &range.end) {
                self.0.insert(above.start.clone(), (above, value));
            }
        }
    }

    /// The last first.
    pub(super) fn overlapping(&self, range: &KeyRange) -> impl Iterator<Item = &(KeyRange, V)> {
        self.within(range).rev()
    }

    /// The same in key order.
    pub(super) fn within<'a>(
        &'a self,
        range: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = &'a (KeyRange, V)> + use<'a, V> {
        let start = self
            .at(&range.start)
            .map_or(&range.start, |(first, _)| &first.start);
        let end = match range.end.is_empty() {
            true => Unbounded,
            false if has_keys(range) => Excluded(&range.end),
            false => Excluded(start),
        };
        let entries = self.0.range::<Bytes, _>((Included(start), end));
        entries.map(|(_, entry)| entry)
    }

    pub(crate) fn at(&self, key: &Bytes) -> Option<&(KeyRange, V)> {
        let (_, entry) = self.0.range::<Bytes, _>(..=key).next_back()?;
        entry.0.contains(key).then_some(entry)
    }

    /// Joins neighbors that have equal values.
    pub(super) fn coalesced(self) -> Self
    where
        V: PartialEq,
    {
        let mut entries = Vec::from_iter(self.0);
        entries.dedup_by(|(_, (next, value)), (_, (last, last_value))| {
            let is_joined = last.end == next.start && last_value == value;
            if is_joined {
                last.end = next.end.clone();
            }
            is_joined
        });
        Self(entries.into_iter().collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(KeyRange, V)> {
        self.0.values()
    }
}

impl<V: Clone> FromIterator<(KeyRange, V)> for RangeMap<V> {
    fn from_iter<I: IntoIterator<Item = (KeyRange, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        entries
            .into_iter()
            .for_each(|(range, value)| map.insert(range, value));
        map
    }
}

pub(crate) fn between(start: &Bytes, end: &Bytes) -> KeyRange {
    KeyRange {
        start: start.clone(),
        end: end.clone(),
    }
}

pub(crate) fn single(key: &[u8]) -> KeyRange {
    KeyRange::of(key..=key)
}

pub(super) fn has_keys(range: &KeyRange) -> bool {
    range.contains(&range.start)
}

/// What is left of a range after a first piece that ends at `end`.
pub(super) fn rest_from(range: &KeyRange, end: &Bytes) -> Option<KeyRange> {
    (!end.is_empty() && range.contains(end)).then(|| between(end, &range.end))
}

pub(crate) fn written_by(act: &Act) -> Option<KeyRange> {
    match act {
        Act::Put(put) => Some(single(&put.key)),
        Act::Delete(delete) => Some(single(&delete.key)),
        Act::DeleteRange(range) => Some(between(&range.start, &range.end)),
        Act::Get(_) | Act::Scan(_) => None,
    }
}

/// The range's piece in each shard, with that shard's id.
pub(super) fn pieces(table: &RoutingTable, range: &KeyRange) -> Vec<(u64, KeyRange)> {
    let (mut pieces, mut rest) = (Vec::new(), Some(range.clone()));
    while let Some(range) = rest {
        let shard = table.shard_of(&range.start);
        pieces.push((shard.id, between(&range.start, &nearer(&range.end, &shard.end))));
        rest = rest_from(&range, &shard.end);
    }
    pieces
}

/// Ranges with their revisions, as the reads of each shard.
pub(super) fn reads_by_shard(table: &RoutingTable, reads: &RangeMap<u64>) -> BTreeMap<u64, TxnPart> {
    let mut parts = BTreeMap::<u64, TxnPart>::new();
    for (range, revision) in reads.iter() {
        for (shard, KeyRange { start, end }) in pieces(table, range) {
            parts.entry(shard).or_default().reads.push(ReadSpan {
                start,
                end,
                revision: *revision,
            });
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::SmallRng};

    use super::*;

    #[test]
    fn a_range_map_holds_the_last_value_of_each_key() {
        let bound = |byte: u8| Bytes::from_iter((byte > 0).then_some(byte));
        let mut random = SmallRng::seed_from_u64(1);
        let (mut map, mut model) = (RangeMap::default(), BTreeMap::new());
        for value in 0..2_000 {
            let range = between(
                &bound(random.random_range(0..12)),
                &bound(random.random_range(0..12)),
            );
            map.insert(range.clone(), value);
            for key in (1..13).map(bound) {
                if range.contains(&key) {
                    model.insert(key.clone(), value);
                }
                assert_eq!(map.at(&key).map(|(_, value)| value), model.get(&key), "{map:?}");
                assert!(
                    map.iter().filter(|(range, _)| range.contains(&key)).count() <= 1,
                    "{map:?}"
                );
                let joined = map.clone().coalesced();
                assert_eq!(joined.at(&key).map(|(_, value)| value), model.get(&key));
            }
        }
    }
}
