//! Changes in the order of their revisions: what a watcher is told.
//!
//! Rows lie by revision in the file and in memory alike, so the changes after a revision are one walk. What makes it
//! complete: a version superseded after revision r is kept until the floor of the retention passes r, so no change after
//! the floor is missing, nor the version that it replaced. A replica takes versions out only at its checkpoints, and one
//! that has not yet taken them out may still tell: a watcher that keeps up does not fail because somebody compacts up to
//! the present.

use bytes::Bytes;

use super::folded::Base;
use super::fresh::FreshRow;
use super::read::ReadError;
use crate::shard::machine::{KeyValue, ShardRange};
use crate::shard::record::{Kind, Row, row_key, split_row_key, unseal};
use crate::shard::store::{Inner, ShardStore};
use crate::shard::{bounds, cached};

/// Which changes are asked for, and how many at once.
#[derive(Debug, Clone, Copy)]
pub struct ChangeQuery<'a> {
    /// Changes of higher revisions than this.
    pub after: u64,
    /// The first key.
    pub start: &'a [u8],
    /// The first key beyond; `None`: to the end of the shard.
    pub end: Option<&'a [u8]>,
    /// A page ends with the revision in which it has looked at so many changes, of any key.
    pub rows_max: usize,
    /// A page ends with the revision in which keys and values reach so many bytes.
    pub bytes_max: usize,
}

/// Whole revisions, in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangePage {
    /// The versions that came to be, by revision; one of version 0 is a deletion.
    pub changes: Vec<KeyValue>,
    /// All changes of the query up to this revision are here, or were before it.
    pub through: u64,
    /// The shard's revision when the page was made: where `through` is less, there is more.
    pub newest: u64,
    /// The shard's range when the page was made. Of keys outside it the page says nothing: they are another shard's.
    pub range: ShardRange,
}

impl ShardStore {
    /// The changes that `query` asks for.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] where changes after `after` were forgotten.
    pub fn changes(&self, query: ChangeQuery<'_>) -> Result<ChangePage, ReadError> {
        let mut page = Page::new(query);
        let (rows, in_file, newest) = {
            let inner = self.shared.read();
            page.range = inner.state.range.clone();
            page.hides_chunks = !inner.state.limits.is_keyspace();
            inner.check_complete(query.start, query.end, query.after)?;
            inner.state.keys.base().map_or(Ok(()), Base::check)?;
            let newest = inner.state.revision;
            if query.after >= newest {
                return Ok(page.end(query.after, newest));
            }
            let in_file = inner.saved_revision();
            if in_file <= query.after {
                page.take_from_memory(&inner);
                return Ok(page.end(newest, newest));
            }
            (inner.rows.clone(), in_file, newest)
        };
        cached::will_block()?;
        let first = row_key(query.after + 1, b"");
        for row in rows.starting_at(&first)? {
            let (key, record) = row?;
            let Some((revision, name)) = split_row_key(&key) else {
                return Err(ReadError::Corrupt("a row's key is too short".into()));
            };
            // Rows that were copied for a merge may have any revision.
            if revision > in_file || !page.has_room_for(revision) {
                break;
            }
            if page.wants(name) {
                // A copy: a slice would keep its whole block in memory while the change waits for its watcher.
                let record = Bytes::copy_from_slice(&record);
                page.push(revision, name, unseal(Kind::Row, &key, record)?);
            }
        }
        Ok(page.end(in_file, newest))
    }

    /// What a key held before its change at `revision`.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] where that was forgotten.
    pub fn version_before(&self, key: &[u8], revision: u64) -> Result<Option<KeyValue>, ReadError> {
        let located = self.shared.read_index(|inner| {
            let before = revision.saturating_sub(1);
            inner.check_complete(key, Some(&[key, &[0]].concat()), before)?;
            let found = inner.state.keys.revision_at(key, before);
            Ok(found.map(|found| inner.locate(key, found)))
        })?;
        self.pair_of(located)
    }
}

impl ChangeQuery<'_> {
    fn wants(&self, key: &[u8]) -> bool {
        bounds::contains(self.start, self.end, key)
    }
}

impl Inner {
    /// Whether all changes of `[start, end)` after a revision are still known.
    fn check_complete(&self, start: &[u8], end: Option<&[u8]>, after: u64) -> Result<(), ReadError> {
        let oldest = self.state.retention.floor_over(start, end);
        // In a part that another shard has brought, what it had reclaimed is not known, but never above its floor.
        let is_own = oldest == self.state.retention.floor();
        // Once all parts have one floor, what any of them had reclaimed is below it, and not known apart.
        let is_own = is_own && (self.reclaimed >= self.merged_floor || oldest < self.merged_floor);
        match after < if is_own { self.reclaimed } else { oldest } {
            true => Err(ReadError::Compacted {
                revision: after,
                oldest,
            }),
            false => Ok(()),
        }
    }

    /// The revision up to which all rows are in the file. Later ones are in memory.
    pub(in crate::shard) fn saved_revision(&self) -> u64 {
        let frozen = self.frozen.as_ref().and_then(|rows| rows.first_revision());
        let first = frozen.or_else(|| self.state.fresh.first_revision());
        first.map_or(self.state.revision, |first| first.saturating_sub(1))
    }
}

/// A page that is being filled.
struct Page<'a> {
    query: ChangeQuery<'a>,
    range: ShardRange,
    /// Each with its row's ordinal.
    changes: Vec<(u32, KeyValue)>,
    rows: usize,
    bytes: usize,
    /// The revision of the row looked at last.
    at: u64,
    is_cut: bool,
    hides_chunks: bool,
}

impl<'a> Page<'a> {
    fn new(query: ChangeQuery<'a>) -> Page<'a> {
        Page {
            query,
            range: ShardRange {
                start: Bytes::new(),
                end: None,
                r#gen: 0,
            },
            changes: Vec::new(),
            rows: 0,
            bytes: 0,
            at: query.after,
            is_cut: false,
            hides_chunks: false,
        }
    }

    fn wants(&self, key: &[u8]) -> bool {
        self.query.wants(key)
            && self.range.contains(key)
            && !(self.hides_chunks && crate::shard::is_hidden(key))
    }

    fn take_from_memory(&mut self, inner: &Inner) {
        let after = self.query.after;
        let frozen = inner.frozen.iter().flat_map(|rows| rows.after(after));
        for (revision, FreshRow { key, row }) in frozen.chain(inner.state.fresh.after(after)) {
            if !self.has_room_for(revision) {
                return;
            }
            if self.wants(key) {
                self.push(revision, key, row.clone());
            }
        }
    }

    /// Counts a row of `revision`, unless the page ends before it: never within a revision.
    fn has_room_for(&mut self, revision: u64) -> bool {
        let is_full = self.rows >= self.query.rows_max.max(1) || self.bytes >= self.query.bytes_max.max(1);
        if revision != self.at && is_full {
            self.is_cut = true;
            return false;
        }
        self.at = revision;
        self.rows += 1;
        true
    }

    fn push(&mut self, revision: u64, key: &[u8], row: Row) {
        self.bytes += key.len() + row.value.len();
        let change = KeyValue {
            key: Bytes::copy_from_slice(key),
            value: row.value,
            create_revision: row.create_revision,
            mod_revision: revision,
            version: row.version,
            lease: row.lease,
            expires_at_ms: row.expiry.map_or(0, |expiry| expiry.unix_ms),
        };
        self.changes.push((row.ordinal, change));
    }

    /// `end`: the revision up to which the rows reach that the page was filled from.
    fn end(mut self, end: u64, newest: u64) -> ChangePage {
        // Of one revision, memory has them as they were made, and the file by their keys.
        self.changes
            .sort_by(|(i, a), (j, b)| (a.mod_revision, i, &a.key).cmp(&(b.mod_revision, j, &b.key)));
        ChangePage {
            changes: self.changes.into_iter().map(|(_, change)| change).collect(),
            through: if self.is_cut { self.at } else { end },
            newest,
            range: self.range,
        }
    }
}
