//! What a partial restore point lacks, because the cluster could not serve it.
//!
//! Its chain may hold older keys of those ranges. They are only what the next point continues from: no restore reads them.

use bytes::Bytes;
use client::KeyRange;
use serde::{Deserialize, Serialize};

use crate::manifest::from_hex;

/// The parts of a cluster that a backup lacks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Unavailable {
    /// The keys of the shards that did not answer.
    pub ranges: Ranges,
    /// The slots of collections in those ranges.
    pub slots: Vec<Slot>,
    /// The collections with a part of their directory in those ranges.
    pub directories: Vec<String>,
    /// The keyspaces that did not answer.
    pub keyspaces: Vec<String>,
    /// Shards that were saved without the writes of a transaction whose outcome lies in `ranges`. Other shards may have
    /// the rest of its writes.
    pub undecided: Ranges,
}

/// A collection's slot that is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Slot {
    /// The collection's name.
    pub collection: String,
    /// The slot's number.
    pub slot: u32,
    /// The slot's region.
    pub region: String,
    /// False if some of its shards are available.
    pub is_whole: bool,
}

/// Key ranges in order, of which no two overlap or meet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ranges(Vec<Bounds>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Bounds {
    #[serde(serialize_with = "hex::serialize", deserialize_with = "from_hex")]
    start: Bytes,
    #[serde(serialize_with = "hex::serialize", deserialize_with = "from_hex")]
    end: Bytes,
}

impl Unavailable {
    /// Whether nothing is lacking.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.0.is_empty() && self.keyspaces.is_empty()
    }

    /// Whether an entity of the collection may have existed although the backup does not show it.
    pub(crate) fn touches_collection(&self, name: &str) -> bool {
        let keys = KeyRange::prefix(format!("{name}/"));
        self.ranges.overlaps(&keys) || self.undecided.overlaps(&keys)
    }
}

impl Ranges {
    /// In key order.
    pub fn iter(&self) -> impl Iterator<Item = KeyRange> {
        self.0.iter().map(Bounds::range)
    }

    /// Whether the key lies in one of them.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.first_past(key).is_some_and(|it| it.start[..] <= *key)
    }

    /// Whether some key of `range` does.
    #[must_use]
    pub fn overlaps(&self, range: &KeyRange) -> bool {
        self.first_past(&range.start)
            .is_some_and(|it| range.end.is_empty() || it.start < range.end)
    }

    /// Whether all keys of `range` do.
    #[must_use]
    pub fn covers(&self, range: &KeyRange) -> bool {
        self.first_past(&range.start).is_some_and(|it| {
            it.start <= range.start && (it.end.is_empty() || !range.end.is_empty() && range.end <= it.end)
        })
    }

    /// The first that ends after the key.
    fn first_past(&self, key: &[u8]) -> Option<&Bounds> {
        let before = self
            .0
            .partition_point(|it| !it.end.is_empty() && it.end[..] <= *key);
        self.0.get(before)
    }
}

impl FromIterator<KeyRange> for Ranges {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let (mut sorted, mut united) = (Vec::from_iter(ranges), Vec::<Bounds>::new());
        sorted.sort_by(|a, b| a.start.cmp(&b.start));
        for KeyRange { start, end } in sorted {
            match united.last_mut() {
                Some(last) if last.end.is_empty() => {}
                Some(last) if start <= last.end => {
                    if end.is_empty() || last.end < end {
                        last.end = end;
                    }
                }
                _ => united.push(Bounds { start, end }),
            }
        }
        Self(united)
    }
}

impl Bounds {
    fn range(&self) -> KeyRange {
        KeyRange {
            start: self.start.clone(),
            end: self.end.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_two_ranges_answer_as_their_keys_do() {
        let keys = ["", "a", "b", "c", "d"];
        let range = |start: &'static str, end: &'static str| KeyRange {
            start: start.into(),
            end: end.into(),
        };
        let mut all = keys.map(|start| keys.map(|end| range(start, end))).concat();
        all.retain(|it| it.contains(&it.start));
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let ranges = Ranges::from_iter([a.clone(), b.clone()]);
            let has = |key: &[u8]| a.contains(key) || b.contains(key);
            for asked in &all {
                let mut inside = keys.map(str::as_bytes).to_vec();
                inside.retain(|key| asked.contains(key));
                let expected = (
                    has(&asked.start),
                    inside.iter().any(|key| has(key)),
                    inside.iter().all(|key| has(key)),
                );
                let found = (
                    ranges.contains(&asked.start),
                    ranges.overlaps(asked),
                    ranges.covers(asked),
                );
                assert_eq!(found, expected, "{ranges:?} {asked:?}");
            }
        }
    }
}
