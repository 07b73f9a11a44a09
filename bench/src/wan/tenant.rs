//! A tenant's keys, and the check that reads return what was acknowledged.
//!
//! A value follows from its key and version. A key has one put in flight at most, and none after a put has failed, so
//! its versions are ordered.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context;
use bytes::Bytes;
use client::proto::ShardStatus;

use super::connection::Connection;
use crate::workload::random_bytes;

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
    padding: Bytes,
    ledger: Mutex<Ledger>,
}

struct Ledger {
    keys: Vec<Versions>,
    lost_writes: u64,
}

#[derive(Clone, Copy, Default)]
struct Versions {
    acknowledged: u32,
    sent: u32,
}

impl Tenant {
    pub(super) fn new(name: &'static str, key_count: usize, seed: u64) -> Self {
        let ledger = Ledger {
            keys: vec![Versions::default(); key_count],
            lost_writes: 0,
        };
        Self {
            name,
            key_count,
            stride: None,
            value_bytes: VALUE_BYTES,
            padding: random_bytes(seed),
            ledger: Mutex::new(ledger),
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
        self.ledger().lost_writes
    }

    /// Writes the first key from `wanted` on that has no put in flight.
    pub(crate) async fn put(&self, connection: &Connection, wanted: usize) -> anyhow::Result<()> {
        let (key, version) = self
            .begin_put(wanted)
            .context("every key has an unanswered put")?;
        connection.put(self.key(key), self.value(key, version)).await?;
        self.ledger().keys[key].acknowledged = version;
        Ok(())
    }

    pub(crate) async fn get(&self, connection: &Connection, key: usize) -> anyhow::Result<()> {
        let oldest = self.ledger().keys[key].acknowledged;
        self.check(key, oldest, connection.get(self.key(key)).await?);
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
                let oldest = self.ledger().keys[key].acknowledged;
                self.check(key, oldest, page.remove(&self.key(key)));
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

    fn begin_put(&self, wanted: usize) -> Option<(usize, u32)> {
        let keys = &mut self.ledger().keys;
        let key = (wanted..keys.len())
            .chain(0..wanted)
            .find(|key| keys[*key].sent == keys[*key].acknowledged)?;
        keys[key].sent += 1;
        Some((key, keys[key].sent))
    }

    fn check(&self, key: usize, oldest: u32, found: Option<Bytes>) {
        let mut ledger = self.ledger();
        let valid = (oldest..=ledger.keys[key].sent).any(|version| found == Some(self.value(key, version)));
        let never_written = oldest == 0 && found.is_none();
        ledger.lost_writes += u64::from(!valid && !never_written);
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

    fn value(&self, key: usize, version: u32) -> Bytes {
        let mut value = format!("{}/{key}/{version}/", self.name).into_bytes();
        let from = (key + version as usize) * self.value_bytes % (self.padding.len() - self.value_bytes);
        value.extend_from_slice(&self.padding[from..][value.len()..self.value_bytes]);
        value.into()
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_may_return_the_acknowledged_version_or_the_one_in_flight() {
        let tenant = Tenant::new("alice", 2, 1);
        tenant.ledger().keys[1] = Versions {
            acknowledged: 2,
            sent: 2,
        };
        assert_eq!(
            [1; 3].map(|key| tenant.begin_put(key)),
            [Some((1, 3)), Some((0, 1)), None]
        );
        for (key, version, lost) in [(1, 2, 0), (1, 3, 0), (1, 1, 1), (1, 4, 2), (0, 2, 3)] {
            tenant.check(1, 2, Some(tenant.value(key, version)));
            assert_eq!(tenant.lost_writes(), lost);
        }
        tenant.check(1, 2, None);
        assert_eq!(tenant.lost_writes(), 4);
    }
}
