//! A tenant's keys, whose reads are checked against their acknowledged writes.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::proto::ShardStatus;

use super::connection::Connection;
use crate::checked::CheckedKeys;

pub(super) const VALUE_BYTES: usize = 1_000;
pub(crate) const SPREAD_KEY_BYTES: usize = 32;
const ETCD_PAGE_KEYS: usize = 1_000;
/// A host reads ahead only within one scan.
const SCAN_BYTES: usize = 128 << 20;

pub(crate) struct Tenant {
    pub(super) name: &'static str,
    pub(super) key_count: usize,
    /// The distance between keys that are spread over the key space. `None`: keys begin with the name.
    stride: Option<u64>,
    value_bytes: usize,
    checked: CheckedKeys,
}

impl Tenant {
    pub(super) fn new(name: &'static str, key_count: usize, seed: u64) -> Self {
        Self {
            name,
            key_count,
            stride: None,
            value_bytes: VALUE_BYTES,
            // By its name, so that another tenant's value counts as wrong.
            checked: CheckedKeys::new(key_count, seed ^ name.bytes().map(u64::from).sum::<u64>()),
        }
    }

    /// A tenant whose keys cover the key space evenly. Values have at least 32 bytes.
    pub(crate) fn spread(key_count: usize, value_bytes: usize, seed: u64) -> Self {
        Self {
            stride: Some(u64::MAX / key_count as u64),
            value_bytes,
            ..Self::new("", key_count, seed)
        }
    }

    pub(crate) fn count_in(&self, shard: &ShardStatus) -> usize {
        let end = if shard.end.is_empty() {
            self.key_count
        } else {
            self.count_below(&shard.end)
        };
        end - self.count_below(&shard.start)
    }

    pub(super) fn has_keys_in(&self, shard: &ShardStatus) -> bool {
        self.count_in(shard) > 0
    }

    /// Reads that returned an outdated or damaged value, or none.
    pub(crate) fn lost_writes(&self) -> u64 {
        self.checked.wrong_reads()
    }

    pub(crate) async fn put(&self, connection: &Connection, key: usize) -> anyhow::Result<()> {
        let (stamp, value) = self.checked.attempt(key, self.value_bytes);
        connection.put(self.key(key), value).await?;
        self.checked.ledger().acknowledge(stamp);
        Ok(())
    }

    pub(crate) async fn get(&self, connection: &Connection, key: usize) -> anyhow::Result<()> {
        let expected = self.checked.ledger().expected(key);
        self.checked
            .check(&expected, connection.get(self.key(key)).await?);
        Ok(())
    }

    /// Checks every key. No put may be in flight.
    pub(crate) async fn read_back(&self, connection: &Connection) -> anyhow::Result<()> {
        let page_keys = match connection {
            Connection::Godwit(_) => SCAN_BYTES / (SPREAD_KEY_BYTES + self.value_bytes),
            Connection::Etcd(_) => ETCD_PAGE_KEYS,
        };
        for first in (0..self.key_count).step_by(page_keys) {
            let end = self.key_count.min(first + page_keys);
            let mut page = BTreeMap::from_iter(connection.scan(self.key(first), self.key(end)).await?);
            for key in first..end {
                self.checked.check_at_rest(key, page.remove(&self.key(key)));
            }
        }
        Ok(())
    }

    fn count_below(&self, bound: &Bytes) -> usize {
        let (mut low, mut high) = (0, self.key_count);
        while low < high {
            match low.midpoint(high) {
                middle if self.key(middle) < *bound => low = middle + 1,
                middle => high = middle,
            }
        }
        low
    }

    fn key(&self, key: usize) -> Bytes {
        match self.stride {
            Some(stride) => (key as u64 * stride)
                .to_be_bytes()
                .repeat(SPREAD_KEY_BYTES / 8)
                .into(),
            None => format!("{}/{key:09}", self.name).into(),
        }
    }
}
