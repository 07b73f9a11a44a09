//! The keys behind a window's touches, in bounded memory.

use std::collections::{BTreeMap, BTreeSet};

use placement::ShardId;
use serde::{Deserialize, Serialize};

use crate::window::digest;

/// Bytes of keys in one window.
const BYTES_MAX: usize = 128 << 10;

/// Keys by the shard that served them. A touch finds its key by the [`digest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Encoded", into = "Encoded")]
pub struct TrailKeys {
    keys: BTreeSet<(ShardId, Vec<u8>)>,
    bytes: usize,
}

/// One character for each byte (Latin-1), which is compact for text and lossless for any key.
type Encoded = BTreeMap<ShardId, Vec<String>>;

impl TrailKeys {
    /// Longer keys are left out: a truncated one could fall into another range.
    pub const KEY_BYTES_MAX: usize = 256;

    /// Adds a key if there is room. An empty key is the start of a scan, and is left out.
    pub fn insert(&mut self, shard: ShardId, key: &[u8]) {
        let fits = (1..=Self::KEY_BYTES_MAX).contains(&key.len()) && self.bytes + key.len() <= BYTES_MAX;
        if fits && self.keys.insert((shard, key.to_vec())) {
            self.bytes += key.len();
        }
    }

    /// Whether there are no keys.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// The keys, each with its shard.
    pub fn iter(&self) -> impl Iterator<Item = (ShardId, &[u8])> {
        self.keys.iter().map(|(shard, key)| (*shard, key.as_slice()))
    }

    /// The keys by shard and digest.
    pub fn by_digest(&self) -> BTreeMap<(ShardId, u64), &[u8]> {
        self.iter()
            .map(|(shard, key)| ((shard, digest(key)), key))
            .collect()
    }
}

impl<K: AsRef<[u8]>> FromIterator<(ShardId, K)> for TrailKeys {
    fn from_iter<I: IntoIterator<Item = (ShardId, K)>>(keys: I) -> Self {
        let mut kept = Self::default();
        for (shard, key) in keys {
            kept.insert(shard, key.as_ref());
        }
        kept
    }
}

impl From<TrailKeys> for Encoded {
    fn from(keys: TrailKeys) -> Self {
        let mut encoded = Self::new();
        for (shard, key) in keys.keys {
            encoded
                .entry(shard)
                .or_default()
                .push(key.into_iter().map(char::from).collect());
        }
        encoded
    }
}

impl From<Encoded> for TrailKeys {
    fn from(encoded: Encoded) -> Self {
        let bytes = |key: &str| Vec::from_iter(key.chars().map(|c| c as u8));
        encoded
            .iter()
            .flat_map(|(shard, keys)| keys.iter().map(move |key| (*shard, bytes(key))))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_keys_are_bounded_and_survive_json() {
        let key = |number: u32| (ShardId(1), number.to_le_bytes().repeat(32));
        let keys: TrailKeys = (0..5_000).map(key).collect();
        assert_eq!(keys.iter().count(), BYTES_MAX / 128);
        let json = serde_json::to_string(&keys).unwrap();
        assert_eq!(serde_json::from_str::<TrailKeys>(&json).unwrap(), keys);
    }
}
