//! Read-ahead for long scans.
//!
//! Rows lie in the order of their revisions, so a scan in key order would read a block once for each of its rows.
//! On a miss it therefore caches the block's other live rows that it has yet to reach. If the cache has room for
//! only a share of the shard, it takes that share of each block, the nearest keys first, so that they are used
//! before they are evicted.

use bytes::Bytes;

use super::read::{Located, ReadError};
use super::row_cache::ROW_OVERHEAD_BYTES;
use super::rows::StoredRow;
use crate::shard::bounds;
use crate::shard::machine::KeyValue;
use crate::shard::record::{Kind, Row, split_row_key, unseal};
use crate::shard::store::Shared;

/// A shorter page is unlikely to be followed by others.
const PAGE_ROWS_MIN: usize = 32;

/// Reads the versions of one page. The shard's lock must not be held.
pub(crate) struct PageReader<'a> {
    shared: &'a Shared,
    end: Option<&'a [u8]>,
    /// Of a descending scan: its lowest key.
    down_to: Option<&'a [u8]>,
    is_long: bool,
    /// What the cache can take, as of the page's first miss.
    room_bytes: Option<u64>,
}

impl<'a> PageReader<'a> {
    /// For a page of `rows` versions, in a scan up to `end`.
    pub(crate) fn new(shared: &'a Shared, rows: usize, end: Option<&'a [u8]>) -> Self {
        Self {
            shared,
            end,
            down_to: None,
            is_long: rows >= PAGE_ROWS_MIN,
            room_bytes: None,
        }
    }

    pub(super) fn descending(self, start: &'a [u8]) -> Self {
        Self {
            down_to: Some(start),
            ..self
        }
    }

    /// The version, a deletion included.
    pub(crate) fn read(&mut self, version: Located) -> Result<KeyValue, ReadError> {
        let Shared { row_cache, owner, .. } = self.shared;
        if !(self.is_long && version.is_in_file()) {
            return version.version(self.shared);
        }
        if let Some(row) = row_cache.peek(owner.replica_id, version.revision, &version.key) {
            return Ok(row.into_version(version.key, version.revision));
        }
        let mut block = Vec::new();
        let row = version
            .read_through(&mut block)
            .inspect_err(|error| error.note_in(self.shared))?;
        row_cache.insert(owner.replica_id, version.revision, &version.key, &row);
        self.cache_neighbors(&block, &version);
        Ok(row.into_version(version.key, version.revision))
    }

    /// Damage is left for whoever reads the damaged row.
    fn cache_neighbors(&mut self, block: &[StoredRow], of: &Located) {
        let Shared { row_cache, owner, .. } = self.shared;
        let room_bytes = *self
            .room_bytes
            .get_or_insert_with(|| row_cache.read_ahead_bytes());
        if room_bytes == 0 || block.len() < 2 {
            return;
        }
        let mut rows = Vec::from_iter(
            block
                .iter()
                .filter_map(|stored| Some((split_row_key(&stored.0)?, stored))),
        );
        let shard_bytes = {
            let keys = &self.shared.read().state.keys;
            rows.retain(|((revision, key), _)| match keys.head(key) {
                Some(head) => head.is_live() && head.mod_revision == *revision,
                None => *revision <= keys.base_revision(),
            });
            keys.live_bytes() + keys.live_keys() * ROW_OVERHEAD_BYTES
        };
        let share = room_bytes.saturating_mul(rows.len() as u64) / shard_bytes.max(1);
        let (start, end) = self
            .down_to
            .map_or((&of.key[..], self.end), |start| (start, Some(&of.key[..])));
        rows.retain(|((_, key), _)| *key != &of.key[..] && bounds::contains(start, end, key));
        rows.sort_unstable_by_key(|((_, key), _)| *key);
        if self.down_to.is_some() {
            rows.reverse();
        }
        for ((revision, key), (stored_key, record)) in rows.into_iter().take(share as usize) {
            // A copy: a slice would keep the whole block in memory.
            if let Ok(row) = unseal::<Row>(Kind::Row, stored_key, Bytes::copy_from_slice(record)) {
                row_cache.insert(owner.replica_id, revision, key, &row);
            }
        }
    }
}
