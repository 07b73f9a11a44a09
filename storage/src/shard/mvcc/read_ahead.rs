//! Read-ahead for long scans.
//!
//! Rows lie in the order of their revisions, so a scan in key order would read a block once for each of its rows.
//! On a miss it therefore holds the block's other rows of the same page, and caches the live rows of later pages. If the
//! cache has room for only a share of the shard, it takes that share of each block, the nearest keys first, so that they
//! are used before they are evicted. Only those are looked up in the index: looking up a whole block costs more than
//! reading it again.
//!
//! A block with more rows ahead than its share shows that the scan exceeds the cache. Rows then leave the cache as they
//! are returned, so that all room goes to those that are still to come.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use super::read::{Located, ReadError};
use super::row_cache::ROW_OVERHEAD_BYTES;
use super::rows::{BorrowedRow, StoredRow};
use crate::shard::machine::KeyValue;
use crate::shard::record::{Kind, Row, row_key, split_row_key, unseal};
use crate::shard::store::Shared;
use crate::shard::{bounds, cached};

/// A shorter page is unlikely to be followed by others.
const PAGE_ROWS_MIN: usize = 32;
/// The most that is held for later in a page, which may end before those rows.
const HELD_BYTES_MAX: usize = 1 << 20;

/// How much of the shard the cache can take.
#[derive(Clone, Copy)]
struct Share {
    room_bytes: u64,
    shard_bytes: u64,
}

/// Reads the versions of one page. The shard's lock must not be held.
pub(crate) struct PageReader<'a> {
    shared: &'a Shared,
    end: Option<&'a [u8]>,
    /// Of a descending scan: its lowest key.
    down_to: Option<&'a [u8]>,
    is_long: bool,
    /// A block has shown it.
    exceeds_cache: bool,
    /// The last key of the page, from the first miss on.
    last_key: Bytes,
    /// As of the page's first miss.
    share: Option<Share>,
    /// From the first miss on, the keys of the rows still to be read, with the records of those whose block was read.
    expected: BTreeMap<Vec<u8>, Option<Bytes>>,
    held_bytes: usize,
}

impl<'a> PageReader<'a> {
    /// For a page of `rows` versions, in a scan up to `end`.
    pub(crate) fn new(shared: &'a Shared, rows: usize, end: Option<&'a [u8]>) -> Self {
        Self {
            shared,
            end,
            down_to: None,
            is_long: rows >= PAGE_ROWS_MIN,
            exceeds_cache: false,
            last_key: Bytes::new(),
            share: None,
            expected: BTreeMap::new(),
            held_bytes: 0,
        }
    }

    pub(super) fn descending(self, start: &'a [u8]) -> Self {
        Self {
            down_to: Some(start),
            ..self
        }
    }

    /// The version, a deletion included. `later` are those that will be read next.
    pub(crate) fn read<'v>(
        &mut self,
        version: Located,
        later: impl Iterator<Item = &'v Located>,
    ) -> Result<KeyValue, ReadError> {
        let Shared { row_cache, owner, .. } = self.shared;
        if !(self.is_long && version.is_in_file()) {
            return version.version(self.shared);
        }
        let mut record = self.take_held(&version);
        if record.is_none() {
            if let Some(row) = row_cache.scan(owner.replica_id, version.revision, &version.key) {
                return Ok(row.into_version(version.key, version.revision));
            }
            cached::will_block()?;
            if self.expected.is_empty() {
                let mut last_key = &version.key;
                let in_file = later
                    .inspect(|it| last_key = &it.key)
                    .filter(|it| it.is_in_file());
                self.expected = in_file.map(|it| (row_key(it.revision, &it.key), None)).collect();
                self.last_key = last_key.clone();
            }
            record = self.read_block(&version);
        }
        let key = row_key(version.revision, &version.key);
        let row = match record.and_then(|record| unseal::<Row>(Kind::Row, &key, record).ok()) {
            Some(row) => row,
            // Reading it alone names the fault.
            None => version
                .read_uncached()
                .inspect_err(|error| error.note_in(self.shared))?,
        };
        if !self.exceeds_cache {
            row_cache.insert(owner.replica_id, version.revision, &version.key, &row);
        }
        Ok(row.into_version(version.key, version.revision))
    }

    fn take_held(&mut self, version: &Located) -> Option<Bytes> {
        if self.expected.is_empty() {
            return None;
        }
        let record = self.expected.remove(&row_key(version.revision, &version.key))??;
        self.held_bytes -= record.len();
        Some(record)
    }

    /// Returns the version's record, and keeps what else the scan needs of its block. Records are copied: a slice would
    /// keep the whole block in memory.
    fn read_block(&mut self, version: &Located) -> Option<Bytes> {
        let (key, share) = (row_key(version.revision, &version.key), self.share());
        let found = version.file()?.look_at_block(&key, |block| {
            self.hold_expected(block);
            (record_of(block, &key), self.choose_neighbors(block, share))
        });
        let (record, neighbors) = found.ok()??;
        self.cache_live(neighbors);
        record
    }

    fn hold_expected(&mut self, block: &[BorrowedRow<'_>]) {
        let (Some(&(first, _)), Some(&(last, _))) = (block.first(), block.last()) else {
            return;
        };
        for (key, held) in self.expected.range_mut::<[u8], _>((Included(first), Unbounded)) {
            if key.as_slice() > last || self.held_bytes >= HELD_BYTES_MAX {
                break;
            }
            if held.is_none() {
                *held = record_of(block, key);
                self.held_bytes += held.as_ref().map_or(0, Bytes::len);
            }
        }
    }

    fn share(&mut self) -> Share {
        let shared = self.shared;
        *self.share.get_or_insert_with(|| {
            let room_bytes = shared.row_cache.read_ahead_bytes();
            let keys = &shared.read().state.keys;
            Share {
                room_bytes,
                shard_bytes: keys.live_bytes() + keys.live_keys() * ROW_OVERHEAD_BYTES,
            }
        })
    }

    /// The block's share of rows that the scan reaches first after this page.
    fn choose_neighbors(&mut self, block: &[BorrowedRow<'_>], share: Share) -> Vec<StoredRow> {
        let count = (share.room_bytes.saturating_mul(block.len() as u64) / share.shard_bytes.max(1)) as usize;
        if count == 0 {
            return Vec::new();
        }
        let at = &self.last_key[..];
        let (start, end) = self.down_to.map_or((at, self.end), |start| (start, Some(at)));
        let mut ahead = Vec::from_iter(block.iter().filter_map(|&(stored_key, record)| {
            let (_, key) = split_row_key(stored_key)?;
            (key != at && bounds::contains(start, end, key)).then_some((key, stored_key, record))
        }));
        if count < ahead.len() {
            self.exceeds_cache |= share.shard_bytes > self.shared.row_cache.capacity_bytes();
            ahead.select_nth_unstable_by(count, |one, other| match self.down_to {
                None => one.0.cmp(other.0),
                Some(_) => other.0.cmp(one.0),
            });
            ahead.truncate(count);
        }
        ahead
            .into_iter()
            .map(|(_, stored_key, record)| {
                (Bytes::copy_from_slice(stored_key), Bytes::copy_from_slice(record))
            })
            .collect()
    }

    /// Damage is left for whoever reads the damaged row.
    fn cache_live(&self, mut rows: Vec<StoredRow>) {
        let Shared { row_cache, owner, .. } = self.shared;
        if !rows.is_empty() {
            let keys = &self.shared.read().state.keys;
            rows.retain(|(stored_key, _)| {
                split_row_key(stored_key).is_some_and(|(revision, key)| match keys.head(key) {
                    Some(head) => head.is_live() && head.mod_revision == revision,
                    None => revision <= keys.base_revision(),
                })
            });
        }
        for (stored_key, record) in rows {
            if let Some((revision, key)) = split_row_key(&stored_key)
                && let Ok(row) = unseal::<Row>(Kind::Row, &stored_key, record)
            {
                match self.exceeds_cache {
                    true => row_cache.insert_until_scanned(owner.replica_id, revision, key, &row),
                    false => row_cache.insert(owner.replica_id, revision, key, &row),
                }
            }
        }
    }
}

fn record_of(block: &[BorrowedRow<'_>], key: &[u8]) -> Option<Bytes> {
    let at = block.binary_search_by_key(&key, |&(own, _)| own).ok()?;
    Some(Bytes::copy_from_slice(block[at].1))
}
