//! Estimates of the memory that a replica keeps, and of what a deletion adds to it.

use bytes::Bytes;

use crate::shard::command::{Act, DeleteRange, Operation};
use crate::shard::prefetch::acts_of;
use crate::shard::{ReadError, ScanOrder, ShardStore, bounds};
use crate::slice::Slice;

/// What the deletion of a folded key takes in the index and the memtable, besides the key itself.
const UNFOLDED_KEY_BYTES: u64 = 512;

/// So many keys take under 1 MiB, however long they are.
const FEW_KEYS: usize = 128;

/// The keys that a deletion removes, by which any replica can tell what it needs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeletedKeys {
    /// Their number.
    pub count: u64,
    /// The memory that they take if all are folded.
    pub bytes: u64,
    /// One of them.
    pub witness: Bytes,
}

/// The memory that a replica keeps, roughly.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryUse {
    /// The key index, which a compaction or a fold makes smaller.
    pub index_bytes: u64,
    /// The table of TTLs.
    pub ttl_bytes: u64,
    /// The leases, and the lists of their keys.
    pub lease_bytes: u64,
    /// The memtables, which the next checkpoint frees.
    pub unsaved_bytes: u64,
}

/// A count of the folded keys in the ranges that an operation deletes. It pins nothing, since it is only an estimate.
pub struct RangeDeletions {
    store: ShardStore,
    /// The rest of each range, and the number of its keys that were passed.
    left: Vec<(DeleteRange, u64)>,
    keys: u64,
    key_bytes: u64,
    bytes: u64,
    last: Bytes,
}

impl ShardStore {
    /// What this replica keeps in memory. Visits no key.
    pub fn memory_use(&self) -> MemoryUse {
        let unsaved_bytes = self.stats().dirty_bytes;
        let state = &self.shared.read().state;
        MemoryUse {
            index_bytes: state.keys.memory_bytes(),
            ttl_bytes: state.expiries.memory_bytes(),
            lease_bytes: state.leases.memory_bytes(),
            unsaved_bytes,
        }
    }

    /// The memory that an operation takes by deleting folded keys, which return to the index for the retention period.
    /// Reads no file, so every key that is not in memory is taken to be folded. Both branches of a
    /// transaction count. For ranges see [`Self::range_deletions`].
    pub fn deletion_bytes(&self, operation: &Operation) -> u64 {
        let alone = match operation {
            Operation::Delete(delete) => Some(&delete.key),
            _ => None,
        };
        let listed = acts_of(operation).filter_map(|act| match act {
            Act::Delete(delete) => Some(&delete.key),
            _ => None,
        });
        let folded = alone.into_iter().chain(listed).filter(|key| {
            let index = &self.shared.read().state.keys;
            index.base().is_some() && index.head(key).is_none()
        });
        folded.map(|key| unfolded_bytes(1, key.len() as u64)).sum()
    }

    /// The memory that deleting these keys takes here at most. Another replica has counted them.
    pub fn unfolding_bytes(&self, deleted: &DeletedKeys) -> u64 {
        let inner = self.shared.read();
        let folded = deleted.count.min(inner.state.keys.live_keys());
        u64::from(inner.is_folded()) * folded * (deleted.bytes / deleted.count.max(1))
    }

    /// Whether a key's deletion is in memory, with all others of its entry.
    pub fn has_deleted(&self, key: &[u8]) -> bool {
        let inner = self.shared.read();
        !inner.is_amid_entry && inner.state.keys.head(key).is_some_and(|head| !head.is_live())
    }

    /// Whether an entry is being applied in slices, or a prepared transaction may still delete the key.
    pub fn may_delete(&self, key: &Bytes) -> bool {
        let is_locked = self.is_write_locked(key);
        is_locked || self.shared.read().is_amid_entry
    }

    /// `None` if the operation deletes no range, or few keys of a whole shard: another replica may be folded. Both
    /// branches of a transaction count.
    pub fn range_deletions(&self, operation: &Operation) -> Option<RangeDeletions> {
        let left = Vec::from_iter(acts_of(operation).filter_map(|act| match act {
            Act::DeleteRange(range) => Some((range.clone(), 0)),
            _ => None,
        }));
        let must_count = || {
            let inner = self.shared.read();
            if inner.is_folded() {
                return true;
            }
            let unlimited = left.iter().filter(|(range, _)| inner.state.is_in_entity(range));
            let index = &inner.state.keys;
            let mut keys =
                unlimited.flat_map(|(range, _)| index.heads(&range.start, bounds::end(&range.end)));
            keys.nth(FEW_KEYS).is_some()
        };
        let is_counted = !left.is_empty() && must_count();
        is_counted.then(|| RangeDeletions {
            store: self.clone(),
            left,
            keys: 0,
            key_bytes: 0,
            bytes: 0,
            last: Bytes::new(),
        })
    }
}

/// What the deletions of so many folded keys take, whose lengths add up to `key_bytes`.
fn unfolded_bytes(keys: u64, key_bytes: u64) -> u64 {
    keys * UNFOLDED_KEY_BYTES + key_bytes
}

impl RangeDeletions {
    /// Counts one slice, and may read the file. Returns whether the count is complete.
    pub fn step(&mut self, slice: &mut Slice) -> Result<bool, ReadError> {
        let Some((range, passed)) = self.left.pop() else {
            return Ok(true);
        };
        let (span, order) = ((&range.start[..], bounds::end(&range.end)), ScanOrder::Ascending);
        let (keys, is_cut, is_unlimited) =
            self.store.shared.read_range(span, order, None, |inner, reach| {
                let index = &inner.state.keys;
                let (mut keys, mut attempt) = (Vec::new(), Slice::default());
                for (key, ..) in index.scan_within(span.0, span.1, order, u64::MAX, Some(reach)) {
                    attempt.visit(key.len());
                    let is_folded = index.head(&key).is_none();
                    keys.push((key, is_folded));
                    if attempt.is_spent() {
                        break;
                    }
                }
                Ok((keys, attempt.is_spent(), inner.state.is_in_entity(&range)))
            })?;
        for (key, is_folded) in &keys {
            slice.visit(key.len());
            self.keys += 1;
            self.key_bytes += key.len() as u64;
            self.bytes += u64::from(*is_folded) * unfolded_bytes(1, key.len() as u64);
        }
        if let Some((last, _)) = keys.last() {
            self.last = Bytes::copy_from_slice(last);
        }
        // A longer range outside an entity is refused.
        let passed = passed + keys.len() as u64;
        if let Some((last, _)) = keys.last()
            && is_cut
            && (is_unlimited || passed < self.store.limits().transaction_pairs_max)
        {
            let start = Bytes::from([&last[..], &[0]].concat());
            self.left.push((DeleteRange { start, ..range }, passed));
        }
        Ok(self.left.is_empty())
    }

    /// The memory that the folded keys take that were counted so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The same if all other keys of the shard were folded, in the ranges, and as long as the counted ones.
    pub fn bytes_at_worst(&self) -> u64 {
        let is_folded = self.store.shared.read().is_folded();
        self.bytes + u64::from(is_folded) * (self.keys_at_worst().bytes - self.keys().bytes)
    }

    /// The keys that were counted so far.
    pub fn keys(&self) -> DeletedKeys {
        self.with_others(0)
    }

    /// The same if all other keys of the shard were in the ranges, and as long as the counted ones.
    pub fn keys_at_worst(&self) -> DeletedKeys {
        let all = self.store.shared.read().state.keys.live_keys();
        self.with_others(all.saturating_sub(self.keys))
    }

    fn with_others(&self, others: u64) -> DeletedKeys {
        let count = self.keys + others;
        DeletedKeys {
            count,
            bytes: unfolded_bytes(
                count,
                self.key_bytes + others * (self.key_bytes / self.keys.max(1)),
            ),
            witness: self.last.clone(),
        }
    }
}
