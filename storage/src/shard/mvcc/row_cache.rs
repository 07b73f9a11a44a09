//! Rows that were written to files or read from them lately, kept in memory for the next reader.
//!
//! A version never changes, and a replica's id is never used twice: what (replica, revision, key) names once, it names
//! for ever, so nothing ever has to be taken out but to make room. Of each key the newest version that came is kept, or
//! the cache would grow with every write. Only the key's checksum is part of the name: of two keys with one checksum
//! one is kept.

use std::collections::HashSet;
use std::fmt;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, Weighter};

use super::fresh::FreshRows;
use super::key::Key;
use crate::shard::cached;
use crate::shard::record::Row;
use crate::shard::store::ShardStore;

/// What a row costs in memory beside its value, in bytes, roughly.
pub(super) const ROW_OVERHEAD_BYTES: u64 = 128;
/// What a row costs, for the first guess how many there will be.
const ROW_BYTES_GUESS: u64 = 512;

/// A part of the cache that has a lock of its own. It grows by being copied under that lock, which readers wait for: of eight
/// parts with a million rows, a tenth of a second each time.
const PART_BYTES: u64 = 4 << 20;
const PARTS_MAX: u64 = 1024;
/// The share of rows that were used again. New rows queue in the rest, which bounds read-ahead in a full cache.
const HOT_SHARE: f64 = 0.75;

/// In place of a base: the row was read ahead for a scan, and leaves when one returns it.
const UNTIL_SCANNED: u64 = u64::MAX;

/// Replica and the key's checksum.
type Name = (u64, u32);
/// Of no random seed, so that simulations repeat themselves.
type Hashing = BuildHasherDefault<DefaultHasher>;
type Rows = Cache<Name, Kept, Weight, Hashing, DefaultLifecycle<Name, Kept>>;

/// A version of a key.
#[derive(Clone)]
struct Kept {
    revision: u64,
    /// A base of the shard's folded index whose table has this version, or 0, or [`UNTIL_SCANNED`].
    base: u64,
    key: Key,
    row: Row,
}

impl Kept {
    fn is(&self, revision: u64, key: &[u8]) -> bool {
        self.revision == revision && *self.key == *key
    }
}

#[derive(Clone)]
struct Weight;

impl Weighter<Name, Kept> for Weight {
    fn weight(&self, _: &Name, Kept { key, row, .. }: &Kept) -> u64 {
        key.len() as u64 + row.value.len() as u64 + ROW_OVERHEAD_BYTES
    }
}

/// Memory for rows of all shards of a host. A cheap handle.
#[derive(Clone, Default)]
pub struct RowCache(Option<Arc<Counted>>);

struct Counted {
    rows: Rows,
    hits: AtomicU64,
    misses: AtomicU64,
}

impl Counted {
    fn count(&self, row: Option<Row>) -> Option<Row> {
        let count = if row.is_some() { &self.hits } else { &self.misses };
        // A read that may not block meets its miss again when it is repeated.
        count.fetch_add(u64::from(row.is_some() || cached::may_block()), Ordering::Relaxed);
        row
    }
}

/// The figures of a cache of rows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RowCacheStats {
    /// What the rows take, in bytes.
    pub bytes: u64,
    /// Reads that found their row, since the cache was made.
    pub hits: u64,
    /// Reads that had to go to a file.
    pub misses: u64,
}

impl RowCache {
    /// Room for so many bytes; 0: every read goes to the file.
    pub fn new(bytes_max: u64) -> RowCache {
        let items = usize::try_from(bytes_max / ROW_BYTES_GUESS).unwrap_or(usize::MAX);
        let parts = (bytes_max / PART_BYTES).clamp(1, PARTS_MAX);
        let options = OptionsBuilder::new()
            .shards(parts as usize)
            .estimated_items_capacity(items)
            .weight_capacity(bytes_max)
            .hot_allocation(HOT_SHARE)
            .build();
        // It is refused only without the two numbers.
        let made = options.ok().filter(|_| bytes_max > 0).map(|options| {
            let lifecycle = DefaultLifecycle::default();
            Arc::new(Counted {
                rows: Rows::with_options(options, Weight, Hashing::default(), lifecycle),
                hits: AtomicU64::new(0),
                misses: AtomicU64::new(0),
            })
        });
        RowCache(made)
    }

    /// Changes the capacity, and evicts what no longer fits.
    pub fn resize(&self, bytes_max: u64) {
        if let Some(counted) = &self.0 {
            counted.rows.set_capacity(bytes_max);
        }
    }

    pub(crate) fn get(&self, replica: u64, revision: u64, key: &[u8]) -> Option<Row> {
        let counted = self.0.as_ref()?;
        let found = counted.rows.get(&(replica, crc32c::crc32c(key)));
        counted.count(found.and_then(|kept| kept.is(revision, key).then_some(kept.row)))
    }

    pub(super) fn has(&self, replica: u64, revision: u64, key: &[u8]) -> bool {
        let found = self
            .0
            .as_ref()
            .and_then(|counted| counted.rows.peek(&(replica, crc32c::crc32c(key))));
        found.is_some_and(|kept| kept.is(revision, key))
    }

    /// A key's revision and row at a base. This spares the lookup in a folded index.
    pub(super) fn get_at_base(&self, replica: u64, base: u64, key: &[u8]) -> Option<(u64, Row)> {
        let counted = self.0.as_ref()?;
        let found = counted.rows.get(&(replica, crc32c::crc32c(key)));
        let kept = found.filter(|kept| kept.base == base && *kept.key == *key)?;
        Some((kept.revision, counted.count(Some(kept.row))?))
    }

    /// A lookup for scans, which does not make the row displace those in frequent use.
    pub(super) fn scan(&self, replica: u64, revision: u64, key: &[u8]) -> Option<Row> {
        let (counted, name) = (self.0.as_ref()?, (replica, crc32c::crc32c(key)));
        let found = counted.rows.peek(&name).filter(|kept| kept.is(revision, key));
        if found.as_ref().is_some_and(|kept| kept.base == UNTIL_SCANNED) {
            counted.rows.remove(&name);
        }
        counted.count(found.map(|kept| kept.row))
    }

    /// Keeps a row until [`Self::scan`] returns it, unless it is kept anyway.
    pub(super) fn insert_until_scanned(&self, replica: u64, revision: u64, key: &[u8], row: &Row) {
        if !self.has(replica, revision, key) {
            self.insert_at_base(replica, UNTIL_SCANNED, revision, key, row);
        }
    }

    pub(super) fn capacity_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |counted| counted.rows.capacity())
    }

    /// How many bytes of rows can be added before the first of them is evicted, with a margin.
    pub(super) fn read_ahead_bytes(&self) -> u64 {
        self.0.as_ref().map_or(0, |counted| {
            let capacity = counted.rows.capacity();
            let queue = (capacity as f64 * (1.0 - HOT_SHARE)) as u64;
            capacity.saturating_sub(counted.rows.weight()).max(queue) / 4 * 3
        })
    }

    /// Keeps what a checkpoint has written: of each key the newest, if it exists, in a copy. A value as it was received is a
    /// slice of all that came with it.
    pub(crate) fn keep(&self, replica: u64, rows: &FreshRows) {
        if self.0.is_none() {
            return;
        }
        // Of keys with one checksum one is kept.
        let mut seen = HashSet::<u32, Hashing>::default();
        for (revision, fresh) in rows.newest_first() {
            if seen.insert(crc32c::crc32c(fresh.key)) && fresh.row.version > 0 {
                let value = Bytes::copy_from_slice(&fresh.row.value);
                let row = Row { value, ..*fresh.row };
                self.insert(replica, revision, fresh.key, &row);
            }
        }
    }

    /// Forgets a row that nobody will ask for.
    pub(crate) fn forget(&self, replica: u64, revision: u64, key: &[u8]) {
        if let Some(counted) = &self.0 {
            counted
                .rows
                .remove_if(&(replica, crc32c::crc32c(key)), |kept| kept.is(revision, key));
        }
    }

    /// Keeps a row, unless a later version of its key is kept.
    pub(crate) fn insert(&self, replica: u64, revision: u64, key: &[u8], row: &Row) {
        self.insert_at_base(replica, 0, revision, key, row);
    }

    /// The same for a row that is its key's version at `base`.
    pub(super) fn insert_at_base(&self, replica: u64, base: u64, revision: u64, key: &[u8], row: &Row) {
        if let Some(counted) = &self.0 {
            let name = (replica, crc32c::crc32c(key));
            let is_later = |kept: Kept| kept.revision > revision && *kept.key == *key;
            if !counted.rows.peek(&name).is_some_and(is_later) {
                let (key, row) = (Key::from(key), row.clone());
                counted.rows.insert(
                    name,
                    Kept {
                        revision,
                        base,
                        key,
                        row,
                    },
                );
            }
        }
    }

    /// The cache's figures; nothing but zeros where there is none.
    pub fn stats(&self) -> RowCacheStats {
        let Some(counted) = &self.0 else {
            return RowCacheStats::default();
        };
        RowCacheStats {
            bytes: counted.rows.weight(),
            hits: counted.hits.load(Ordering::Relaxed),
            misses: counted.misses.load(Ordering::Relaxed),
        }
    }
}

impl ShardStore {
    /// Whether readers are to find in memory what checkpoints write from now on: where the shard is read.
    pub fn keep_written_rows(&self, keeps: bool) {
        self.shared.keeps_written.store(keeps, Ordering::Relaxed);
    }
}

impl fmt::Debug for RowCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes = self.stats().bytes;
        f.debug_struct("RowCache").field("bytes", &bytes).finish()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::shard::mvcc::fresh::FreshRow;

    fn row(revision: u64) -> Row {
        Row {
            create_revision: revision,
            version: 1,
            value: Bytes::from(vec![7; 1000]),
            lease: 0,
            ordinal: 0,
            expiry: None,
        }
    }

    #[test]
    fn memory_is_bounded_and_what_is_kept_is_right() {
        let cache = RowCache::new(100_000);
        let key = |name: &str, revision: u64| format!("{name}{revision}").into_bytes();
        for revision in 0..1_000 {
            cache.insert(1, revision, &key("k", revision), &row(revision));
            cache.insert(1, revision, &key("l", revision), &row(revision + 2));
            cache.insert(2, revision, &key("k", revision), &row(revision + 1));
        }
        let kept: Vec<u64> = (0..1_000)
            .filter(|revision| cache.get(1, *revision, &key("k", *revision)).is_some())
            .collect();
        assert!(!kept.is_empty() && kept.len() < 100, "{}", kept.len());
        for revision in kept {
            assert_eq!(cache.get(1, revision, &key("k", revision)), Some(row(revision)));
            let other = cache.get(1, revision, &key("l", revision));
            assert!(other.is_none_or(|other| other == row(revision + 2)));
        }
        assert!((1..=100_000).contains(&cache.stats().bytes));
    }

    #[test]
    fn of_what_is_written_the_newest_of_each_living_key_is_kept_by_itself() {
        let cache = RowCache::new(1 << 20);
        let received = Bytes::from(vec![7; 10_000]);
        let mut rows = FreshRows::default();
        for (revision, key, version) in [(1, "a", 1), (2, "b", 1), (3, "a", 2), (4, "b", 0), (4, "c", 1)] {
            let row = Row {
                create_revision: 1,
                version,
                value: received.slice(..100),
                lease: 0,
                ordinal: 0,
                expiry: None,
            };
            let key = Key::from(key.as_bytes());
            rows.insert(revision, FreshRow { key, row });
        }
        cache.keep(1, &rows);
        let kept = [(1, "a"), (2, "b"), (3, "a"), (4, "b"), (4, "c")];
        let kept = kept.map(|(revision, key)| cache.get(1, revision, key.as_bytes()));
        assert_eq!(
            kept.each_ref().map(Option::is_some),
            [false, false, true, false, true]
        );
        let row = kept.into_iter().flatten().next().expect("a kept row");
        assert_eq!((row.value.len(), row.version), (100, 2));
        let received_at = received.as_ptr_range();
        assert!(
            !received_at.contains(&row.value.as_ptr()),
            "it would keep all that was received"
        );
        cache.forget(1, 3, b"a");
        assert!(cache.get(1, 3, b"a").is_none() && cache.get(1, 4, b"c").is_some());
    }

    #[test]
    fn a_key_that_is_written_again_and_again_takes_the_room_of_one_row() {
        let cache = RowCache::new(1 << 20);
        for revision in (1..=100).chain([50]) {
            cache.insert(1, revision, b"k", &row(revision));
        }
        cache.forget(1, 99, b"k");
        assert_eq!(cache.stats().bytes, 1 + 1_000 + ROW_OVERHEAD_BYTES);
        assert_eq!(cache.get(1, 100, b"k"), Some(row(100)));
        assert_eq!(cache.get(1, 50, b"k"), None);
    }

    /// A part that holds much stops its readers when it grows; one that holds less than a value never keeps it.
    #[test]
    fn no_part_is_large_or_smaller_than_a_value() {
        for bytes_max in [256 << 20, 6 << 30] {
            let cache = RowCache::new(bytes_max);
            let part_bytes = cache.0.as_ref().unwrap().rows.shard_capacity();
            assert!((4 << 20..=8 << 20).contains(&part_bytes), "{part_bytes}");
            let large = Row {
                value: Bytes::from(vec![7; 1 << 20]),
                ..row(1)
            };
            cache.insert(1, 1, b"k", &large);
            assert_eq!(cache.get(1, 1, b"k"), Some(large));
        }
    }

    #[test]
    fn it_shrinks_and_grows_again() {
        let cache = RowCache::new(1 << 20);
        let fill = || (0..500_u64).for_each(|key| cache.insert(1, 1, &key.to_be_bytes(), &row(1)));
        fill();
        cache.resize(16 << 10);
        assert!(cache.stats().bytes <= 16 << 10);
        cache.resize(1 << 20);
        fill();
        assert!(cache.stats().bytes > 500_000);
    }

    #[test]
    fn without_room_nothing_is_kept() {
        let cache = RowCache::new(0);
        cache.insert(1, 1, b"k", &row(1));
        assert_eq!(cache.get(1, 1, b"k"), None);
    }
}
