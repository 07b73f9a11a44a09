//! Changes in the order of their revisions: what a watcher is told.
//!
//! Rows lie by revision in the file and in memory alike, so the changes after a revision are one walk. What makes it
//! complete: a version superseded after revision r is kept until the floor of the retention passes r, so no change after
//! the floor is missing, nor the version that it replaced. A replica takes versions out only at its checkpoints, and one
//! that has not yet taken them out may still tell: a watcher that keeps up does not fail because somebody compacts up to
//! the present.
//!
//! A walk that meets a run of other keys' rows asks the index for the revisions of its own range, and jumps to those.

use std::collections::VecDeque;

use bytes::Bytes;

use super::changed::{ChangedRevisions, Searched};
use super::folded::Base;
use super::fresh::FreshRow;
use super::index::KeyIndex;
use super::read::ReadError;
use crate::shard::machine::{KeyValue, ShardRange};
use crate::shard::record::{Kind, Row, row_key, split_row_key, unseal};
use crate::shard::store::{Inner, ShardStore};
use crate::shard::{bounds, cached};
use crate::slice::Slice;

/// A walk passes so many rows of other keys in a run before it jumps, which in the file reads a block anew.
const PASSED_MAX: usize = 32;

/// Which changes are asked for, and how many at once.
#[derive(Debug, Clone, Copy)]
pub struct ChangeQuery<'a> {
    /// Changes of higher revisions than this.
    pub after: u64,
    /// The first key.
    pub start: &'a [u8],
    /// The first key beyond; `None`: to the end of the shard.
    pub end: Option<&'a [u8]>,
    /// A page ends with the revision in which it has looked at so many changes, of any key. Runs that it jumps out of
    /// do not count.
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

/// How far a page reaches. The fields are those of [`ChangePage`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageEnd {
    /// The last revision that the page covers.
    pub through: u64,
    /// The shard's revision when the page was begun.
    pub newest: u64,
    /// The shard's range at the page's last slice.
    pub range: ShardRange,
}

/// What a [`ChangeWalk`] has come to.
#[derive(Debug)]
pub enum Walked {
    /// A change, with the place of its operation in a keyspace's transaction. Those of a revision come by key.
    Change(u32, KeyValue),
    /// The slice is spent.
    Paused,
    /// The page is complete.
    End(PageEnd),
}

impl ShardStore {
    /// The changes that `query` asks for, all at once. A host uses a [`ChangeWalk`].
    ///
    /// # Errors
    /// [`ReadError::Compacted`] where changes after `after` were forgotten.
    pub fn changes(&self, query: ChangeQuery<'_>) -> Result<ChangePage, ReadError> {
        let (mut walk, mut slice, mut changes) = (ChangeWalk::new(query), Slice::default(), Vec::new());
        let end = loop {
            match walk.advance(self, &mut slice)? {
                Walked::Change(ordinal, change) => changes.push((ordinal, change)),
                Walked::Paused => slice = Slice::default(),
                Walked::End(end) => break end,
            }
        };
        changes.sort_by_key(|(ordinal, change)| (change.mod_revision, *ordinal));
        Ok(ChangePage {
            changes: changes.into_iter().map(|(_, change)| change).collect(),
            through: end.through,
            newest: end.newest,
            range: end.range,
        })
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

/// A page that is read in slices. It resumes at a revision and a key, in memory or in the file, wherever that row lies by
/// then.
#[derive(Debug)]
pub struct ChangeWalk {
    after: u64,
    start: Bytes,
    end: Option<Bytes>,
    rows_max: usize,
    bytes_max: usize,
    range: ShardRange,
    hides_chunks: bool,
    /// The shard's revision at the first slice.
    newest: Option<u64>,
    /// The revision and key at which the next slice begins.
    resume: (u64, Bytes),
    /// Read and not yet handed out, each with its row's ordinal. At most a slice.
    changes: VecDeque<(u32, KeyValue)>,
    rows: usize,
    bytes: usize,
    /// The revision of the row looked at last.
    at: u64,
    /// Set once all rows of the page are read.
    through: Option<u64>,
    /// How many of the last `rows` lay outside the query's keys.
    passed: usize,
    shortcut: Shortcut,
}

/// Whether a walk jumps over the changes of other keys.
#[derive(Debug)]
enum Shortcut {
    Untried,
    Open(ChangedRevisions),
    /// The rest of the page is read row by row.
    Closed,
}

impl ChangeWalk {
    /// A walk that has read nothing yet.
    pub fn new(query: ChangeQuery<'_>) -> Self {
        Self {
            after: query.after,
            start: Bytes::copy_from_slice(query.start),
            end: query.end.map(Bytes::copy_from_slice),
            rows_max: query.rows_max.max(1),
            bytes_max: query.bytes_max.max(1),
            range: ShardRange {
                start: Bytes::new(),
                end: None,
                r#gen: 0,
            },
            hides_chunks: false,
            newest: None,
            resume: (query.after.saturating_add(1), Bytes::new()),
            changes: VecDeque::new(),
            rows: 0,
            bytes: 0,
            at: query.after,
            through: None,
            passed: 0,
            shortcut: Shortcut::Untried,
        }
    }

    /// Goes on to the next change. The caller counts in `slice` what it does with that.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] where changes of the query were forgotten, also between two slices.
    pub fn advance(&mut self, store: &ShardStore, slice: &mut Slice) -> Result<Walked, ReadError> {
        loop {
            if let Some(through) = self.through.filter(|_| self.changes.is_empty()) {
                return Ok(Walked::End(self.end_at(through)));
            }
            if slice.is_spent() {
                return Ok(Walked::Paused);
            }
            match self.changes.pop_front() {
                Some((ordinal, change)) => return Ok(Walked::Change(ordinal, change)),
                None => self.read_slice(store, slice)?,
            }
        }
    }

    /// The end of a page that its reader cuts after a revision.
    pub fn end_at(&self, through: u64) -> PageEnd {
        PageEnd {
            through,
            newest: self.newest.unwrap_or(through),
            range: self.range.clone(),
        }
    }

    fn read_slice(&mut self, store: &ShardStore, slice: &mut Slice) -> Result<(), ReadError> {
        let (rows, last) = {
            let inner = store.shared.read();
            // A merge brings keys that were not searched.
            if self.range != inner.state.range {
                self.range = inner.state.range.clone();
                self.shortcut = Shortcut::Untried;
            }
            self.hides_chunks = !inner.state.limits.is_keyspace();
            inner.check_complete(&self.start, self.end.as_deref(), self.after)?;
            inner.state.keys.base().map_or(Ok(()), Base::check)?;
            let newest = *self.newest.get_or_insert(inner.state.revision);
            if self.after >= newest {
                self.through = Some(self.after);
                return Ok(());
            }
            if !self.jump(&inner.state.keys, newest, slice) {
                return Ok(());
            }
            let in_file = inner.saved_revision();
            if in_file < self.resume.0 {
                self.take_from_memory(&inner, newest, slice);
                return Ok(());
            }
            (inner.rows.clone(), in_file.min(newest))
        };
        cached::will_block()?;
        let first = row_key(self.resume.0, &self.resume.1);
        for row in rows.starting_at(&first)? {
            let (key, record) = row?;
            let Some((revision, name)) = split_row_key(&key) else {
                return Err(ReadError::Corrupt("a row's key is too short".into()));
            };
            // Rows that were copied for a merge may have any revision.
            if revision > last {
                break;
            }
            if !self.has_room_for(revision, name, slice) {
                return Ok(());
            }
            slice.visit(record.len());
            if self.wants(name) {
                // A copy: a slice would keep its whole block in memory while the change waits for its watcher.
                let record = Bytes::copy_from_slice(&record);
                self.push(revision, name, unseal(Kind::Row, &key, record)?);
            }
        }
        self.through = Some(last);
        Ok(())
    }

    /// Moves `resume` over revisions that have not changed the query's keys. False if the slice ends in the search for them.
    fn jump(&mut self, index: &KeyIndex, newest: u64, slice: &mut Slice) -> bool {
        if self.should_jump() {
            self.rows -= std::mem::take(&mut self.passed);
            if matches!(self.shortcut, Shortcut::Untried) {
                self.shortcut = Shortcut::Open(ChangedRevisions::new(&self.start, self.resume.0, newest));
            }
        }
        let Shortcut::Open(changed) = &mut self.shortcut else {
            return true;
        };
        let next = match changed.search(index, self.end.as_deref(), slice) {
            Searched::Paused => return false,
            Searched::Complete => changed.first_from(self.resume.0),
            Searched::Abandoned => None,
        };
        match next {
            Some(revision) if revision > self.resume.0 => self.resume = (revision, self.start.clone()),
            Some(_) => {}
            None => self.shortcut = Shortcut::Closed,
        }
        true
    }

    fn should_jump(&self) -> bool {
        self.passed >= PASSED_MAX && !matches!(self.shortcut, Shortcut::Closed)
    }

    fn wants(&self, key: &[u8]) -> bool {
        bounds::contains(&self.start, self.end.as_deref(), key)
            && self.range.contains(key)
            && !(self.hides_chunks && crate::shard::is_hidden(key))
    }

    fn take_from_memory(&mut self, inner: &Inner, last: u64, slice: &mut Slice) {
        let (first, first_key) = self.resume.clone();
        let frozen = inner
            .frozen
            .iter()
            .flat_map(|rows| rows.starting_at(first, &first_key));
        for (revision, FreshRow { key, row }) in
            frozen.chain(inner.state.fresh.starting_at(first, &first_key))
        {
            if revision > last {
                break;
            }
            if !self.has_room_for(revision, key, slice) {
                return;
            }
            slice.visit(key.len());
            if self.wants(key) {
                self.push(revision, key, row.clone());
            }
        }
        self.through = Some(last);
    }

    /// Counts a row, unless the slice or the page ends before it, or the walk jumps. The page never ends within a revision.
    fn has_room_for(&mut self, revision: u64, key: &[u8], slice: &Slice) -> bool {
        if revision != self.at && (self.rows >= self.rows_max || self.bytes >= self.bytes_max) {
            self.through = Some(self.at);
            return false;
        }
        self.at = revision;
        if slice.is_spent() || self.should_jump() {
            // A watch of a few keys skips the rest of a large revision.
            self.resume = match self.end.as_deref().is_some_and(|end| key >= end) {
                true => (revision + 1, Bytes::new()),
                false => (revision, Bytes::copy_from_slice(key.max(&self.start[..]))),
            };
            return false;
        }
        self.rows += 1;
        let is_own = bounds::contains(&self.start, self.end.as_deref(), key);
        self.passed = if is_own { 0 } else { self.passed + 1 };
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
        self.changes.push_back((row.ordinal, change));
    }
}
