//! Shards as contiguous ranges of keys.

use placement::ShardId;
use serde::{Deserialize, Serialize};

/// Shards as ranges: shard 1 ends before the first split key, and so on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRanges {
    splits: Vec<Vec<u8>>,
    /// In key order, one more than splits; none: they are numbered from 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shards: Vec<ShardId>,
}

impl KeyRanges {
    /// Ranges between the given split keys, in any order; equal ones count once. Their shards are numbered from 1 in key order.
    pub fn new(mut splits: Vec<Vec<u8>>) -> Self {
        splits.sort();
        splits.dedup();
        let shards = Vec::new();
        Self { splits, shards }
    }

    /// The ranges of shards that there are, in any order, each with its first key: the first one's is empty.
    pub fn of_shards(mut shards: Vec<(Vec<u8>, ShardId)>) -> Self {
        shards.sort();
        let ids = shards.iter().map(|(_, id)| *id).collect();
        let starts = shards.into_iter().map(|(start, _)| start);
        Self {
            splits: starts.skip(1).collect(),
            shards: ids,
        }
    }

    /// The split keys in order: each is the first key of a shard.
    pub fn splits(&self) -> &[Vec<u8>] {
        &self.splits
    }

    /// How many ranges there are.
    pub fn count(&self) -> usize {
        self.splits.len() + 1
    }

    /// The shard that a key belongs to.
    pub fn shard_of(&self, key: &[u8]) -> ShardId {
        let at = self.splits.partition_point(|split| split.as_slice() <= key);
        self.id_at(at)
    }

    fn id_at(&self, at: usize) -> ShardId {
        let numbered = ShardId(at as u64 + 1);
        self.shards.get(at).copied().unwrap_or(numbered)
    }

    /// All shards in key order.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let ids: Vec<ShardId> = (0..=self.splits.len()).map(|at| self.id_at(at)).collect();
        ids.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_belongs_to_the_range_it_begins() {
        let ranges = KeyRanges::new(vec![b"t".to_vec(), b"h".to_vec()]);
        let shards: Vec<u64> = ["a", "h", "s", "t", "z"]
            .iter()
            .map(|key| ranges.shard_of(key.as_bytes()).0)
            .collect();
        assert_eq!(shards, [1, 2, 2, 3, 3]);
        assert_eq!(ranges.shards().count(), 3);
        // A shard that was split has its upper part under a new number.
        let starts = [("t", 2), ("", 1), ("m", 3)];
        let starts = starts.map(|(start, id)| (start.as_bytes().to_vec(), ShardId(id)));
        let ranges = KeyRanges::of_shards(starts.into());
        let shards = ["a", "m", "n", "t"].map(|key| ranges.shard_of(key.as_bytes()).0);
        assert_eq!(shards, [1, 3, 3, 2]);
    }
}
