//! Reads of a shard's applied state.
//!
//! A read finds versions in the index under the lock, and their values after it: a version never
//! changes, and the view of the file that belongs to the index keeps it readable. Every row is
//! verified; one that does not pass is an error, never data.

use std::sync::Arc;

use bytes::Bytes;

use super::rows::{RowTable, StoredRow};
use crate::engine::ReadEngineError;
use crate::shard::cached;
use crate::shard::lease::LeaseState;
use crate::shard::machine::KeyValue;
use crate::shard::record::{Kind, Row, UnsealError, row_key, unseal};
use crate::shard::store::{Inner, ShardStore, Shared};

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The disk failed.
    #[error("the shard's file cannot be read: {0}")]
    Io(#[source] std::io::Error),
    /// The file is damaged; the replica must be rebuilt from its peers.
    #[error("the shard's file is corrupt: {0}")]
    Corrupt(String),
    /// Versions that old were forgotten.
    #[error("revision {revision} is compacted, the oldest readable is {oldest}")]
    Compacted {
        /// The revision asked for.
        revision: u64,
        /// The oldest revision that can be read.
        oldest: u64,
    },
    /// The shard has not come that far.
    #[error("revision {revision} lies ahead of the shard, which is at {newest}")]
    Future {
        /// The revision asked for.
        revision: u64,
        /// The shard's revision.
        newest: u64,
    },
}

/// What a read of one key finds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The version asked for; `None`: the key did not exist then.
    pub pair: Option<KeyValue>,
    /// The shard's revision at the moment of the read.
    pub revision: u64,
}

/// The versions of a key, as far as they can be read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    /// The newest first. One of version 0 is a deletion.
    pub versions: Vec<KeyValue>,
    /// There are older ones, beyond what was asked for.
    pub more: bool,
    /// The oldest revision at which the shard can be read: what was superseded by then is forgotten.
    pub oldest: u64,
    /// The shard's revision at the moment of the read.
    pub revision: u64,
}

/// How much a shard holds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Keys that exist.
    pub keys: u64,
    /// Bytes of those keys and their newest values.
    pub bytes: u64,
    /// Versions of all keys, deletions and superseded ones included.
    pub versions: u64,
    /// Bytes of rows that no durable checkpoint holds, roughly.
    pub dirty_bytes: u64,
    /// Open sessions.
    pub sessions: u64,
}

/// A version and where its row lies.
#[derive(Clone)]
pub(crate) struct Located {
    pub(crate) key: Bytes,
    pub(crate) revision: u64,
    place: Place,
}

#[derive(Clone)]
enum Place {
    Memory(Row),
    File(Arc<RowTable>),
}

impl ShardStore {
    /// The newest version of a key; `None`: it does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<KeyValue>, ReadError> {
        Ok(self.get_in_range(key, None)?.and_then(|found| found.pair))
    }

    pub(crate) fn pair_of(&self, located: Option<Located>) -> Result<Option<KeyValue>, ReadError> {
        let pair = located.map(|located| located.pair(&self.shared));
        pair.transpose().map(Option::flatten)
    }

    /// A key's version at a revision, or the newest, and the shard's revision at the same moment; `None`: the key lies
    /// outside the shard.
    pub fn get_in_range(&self, key: &[u8], at: Option<u64>) -> Result<Option<Found>, ReadError> {
        let (replica, cache) = (self.shared.owner.replica_id, &self.shared.row_cache);
        let found = self.shared.read_index(|inner| {
            let located = inner
                .state
                .range
                .contains(key)
                .then(|| inner.locate_at(&self.shared, key, at));
            Ok(located
                .transpose()?
                .map(|located| (located, inner.state.revision)))
        })?;
        let Some(((located, base), revision)) = found else {
            return Ok(None);
        };
        let Some(located) = located else {
            return Ok(Some(Found { pair: None, revision }));
        };
        let (key, mod_revision) = (located.key.clone(), located.revision);
        let row = located.read(&self.shared)?;
        if let Some(base) = base {
            cache.insert_at_base(replica, base, mod_revision, &key, &row);
        }
        let pair = (row.version > 0).then(|| row.into_version(key, mod_revision));
        Ok(Some(Found { pair, revision }))
    }

    /// A key as it was at a revision.
    pub fn get_at(&self, key: &[u8], revision: u64) -> Result<Option<KeyValue>, ReadError> {
        let (located, _) = self
            .shared
            .read_index(|inner| inner.locate_at(&self.shared, key, Some(revision)))?;
        self.pair_of(located)
    }

    /// The versions of a key that can be read, the newest first: those before the revision `before`, at most `limit`, and
    /// no more once values reach `bytes_max`, but one at least. `None`: the key lies outside the shard.
    pub fn history(
        &self,
        key: &[u8],
        before: Option<u64>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<History>, ReadError> {
        let found = self.shared.read_index(|inner| {
            if !inner.state.range.contains(key) {
                return Ok(None);
            }
            let oldest = inner.state.retention.floor_of(key);
            let wanted = |revision: &u64| {
                *revision <= inner.state.revision && before.is_none_or(|before| *revision < before)
            };
            let revisions = inner.state.keys.revisions_above(key, oldest);
            let wanted = revisions
                .into_iter()
                .filter(wanted)
                .take(limit.max(1).saturating_add(1));
            let located: Vec<_> = wanted.map(|revision| inner.locate(key, revision)).collect();
            Ok(Some((located, oldest, inner.state.revision)))
        })?;
        let Some((located, oldest, revision)) = found else {
            return Ok(None);
        };
        let (mut versions, mut bytes, mut more) = (Vec::new(), 0, false);
        for version in located {
            let version = version.version(&self.shared)?;
            // Some replicas have forgotten a deletion that old, and some not yet.
            if version.version == 0 && version.mod_revision <= oldest {
                break;
            }
            more = versions.len() >= limit.max(1) || bytes >= bytes_max && !versions.is_empty();
            if more {
                break;
            }
            bytes += version.value.len();
            versions.push(version);
        }
        Ok(Some(History {
            versions,
            more,
            oldest,
            revision,
        }))
    }

    /// The revision of the newest change.
    pub fn revision(&self) -> u64 {
        self.shared.read().state.revision
    }

    /// The oldest revision at which all keys of `[start, end)` can be read; an `end` of `None` means to the end.
    pub fn oldest_revision(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.shared.read().state.retention.floor_over(start, end)
    }

    /// The shard's leases, by id.
    pub fn leases(&self) -> Vec<LeaseState> {
        self.shared.read().state.leases.states().collect()
    }

    /// Whether there is a lease.
    pub fn has_leases(&self) -> bool {
        self.shared.read().state.leases.count() > 0
    }

    /// The first key of the shard at which a lease lives.
    pub fn lease_start(&self, id: u64) -> Option<Bytes> {
        let state = &self.shared.read().state;
        let first = state.leases.extent(id)?.parts().first();
        // There is no empty key.
        let start = first.map_or(&state.range.start, |part| &part.start);
        Some(start.clone().max(Bytes::from_static(&[0])))
    }

    /// A lease that lives at `key`, the keys of the shard that hang on it, at most `keys_max` of them, and the shard's
    /// revision at the same moment.
    pub fn lease(&self, id: u64, key: &[u8], keys_max: usize) -> (Option<(LeaseState, Vec<Bytes>)>, u64) {
        let inner = self.shared.read();
        let found = inner.state.leases.find(id, key).map(|(state, keys)| {
            let keys = keys.filter(|key| !inner.state.keys.hides(key, u64::MAX));
            let keys = keys.take(keys_max).map(|key| Bytes::copy_from_slice(key));
            (state, keys.collect())
        });
        (found, inner.state.revision)
    }

    /// Whether a checkpoint would take rows out of the file that nobody can see any more.
    pub fn has_forgotten_rows(&self) -> bool {
        let inner = self.shared.read();
        let floor = inner.state.retention.floor();
        let has_garbage = match inner.is_folded() {
            true => inner.needs_fold(&self.shared.sweep),
            false => inner.state.keys.has_dead(floor),
        };
        inner.has_unsaved_split || !inner.unremoved.is_empty() || has_garbage
    }

    /// About how much memory the key index takes.
    pub fn index_bytes(&self) -> u64 {
        let state = &self.shared.read().state;
        state.keys.memory_bytes() + state.expiries.memory_bytes()
    }

    /// The same without deleted keys and old versions, and as if the index were not folded.
    pub fn live_index_bytes(&self) -> u64 {
        let state = &self.shared.read().state;
        state.keys.live_memory_bytes() + state.expiries.memory_bytes()
    }

    /// How much the shard holds.
    pub fn stats(&self) -> ShardStats {
        let inner = self.shared.read();
        let frozen_bytes = inner.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
        ShardStats {
            keys: inner.state.keys.live_keys(),
            bytes: inner.state.keys.live_bytes(),
            versions: inner.state.keys.versions(),
            dirty_bytes: inner.state.fresh.bytes() + frozen_bytes,
            sessions: inner.state.sessions.open_count(),
        }
    }
}

impl Inner {
    /// Where a version in the index lies. See the invariant in [`crate::shard::store`].
    pub(crate) fn locate(&self, key: &[u8], revision: u64) -> Located {
        let frozen = || self.frozen.as_ref()?.get(revision, key);
        let place = match self.state.fresh.get(revision, key).or_else(frozen) {
            Some(row) => Place::Memory(row.clone()),
            None => Place::File(self.rows.clone()),
        };
        Located {
            key: Bytes::copy_from_slice(key),
            revision,
            place,
        }
    }

    /// Where a key's version at a revision lies, or the newest if it is no deletion. Also returns the base, if the
    /// version was looked up in its table.
    fn locate_at(
        &self,
        shared: &Shared,
        key: &[u8],
        at: Option<u64>,
    ) -> Result<(Option<Located>, Option<u64>), ReadError> {
        let keys = &self.state.keys;
        if let Some(at) = at {
            self.check_readable(key, Some(&[key, &[0]].concat()), at)?;
        }
        let base = keys.base_for(key).filter(|_| !keys.hides(key, u64::MAX));
        let base = base.map(|base| base.revision);
        let cached = base.and_then(|base| shared.row_cache.get_at_base(shared.owner.replica_id, base, key));
        if let Some((revision, row)) = cached {
            let (key, place) = (Bytes::copy_from_slice(key), Place::Memory(row));
            return Ok((Some(Located { key, revision, place }), None));
        }
        let found = match at {
            Some(at) => keys.revision_at(key, at),
            None => keys.live(key).map(|head| head.mod_revision),
        };
        Ok((found.map(|found| self.locate(key, found)), base))
    }

    /// Whether `[start, end)` can be read at a revision.
    pub(crate) fn check_readable(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        revision: u64,
    ) -> Result<(), ReadError> {
        let oldest = self.state.retention.floor_over(start, end);
        let newest = self.state.revision;
        if revision < oldest {
            return Err(ReadError::Compacted { revision, oldest });
        }
        if revision > newest {
            return Err(ReadError::Future { revision, newest });
        }
        Ok(())
    }
}

impl Located {
    /// The version's row, verified.
    pub(crate) fn read(self, shared: &Shared) -> Result<Row, ReadError> {
        let view = match self.place {
            Place::Memory(row) => return Ok(row),
            Place::File(view) => view,
        };
        let (replica, cache) = (shared.owner.replica_id, &shared.row_cache);
        if let Some(row) = cache.get(replica, self.revision, &self.key) {
            return Ok(row);
        }
        cached::will_block()?;
        let row = read_row(&view, self.revision, &self.key).inspect_err(|error| error.note_in(shared))?;
        cache.insert(replica, self.revision, &self.key, &row);
        Ok(row)
    }

    /// The same without the row cache.
    pub(super) fn read_uncached(&self) -> Result<Row, ReadError> {
        match &self.place {
            Place::Memory(row) => Ok(row.clone()),
            Place::File(view) => read_row(view, self.revision, &self.key),
        }
    }

    pub(crate) fn is_cached(&self, shared: &Shared) -> bool {
        !self.is_in_file()
            || shared
                .row_cache
                .has(shared.owner.replica_id, self.revision, &self.key)
    }

    /// The row without the row cache, for versions in the file's order. `block` keeps the last block between calls.
    pub(crate) fn read_through(&self, block: &mut Vec<StoredRow>) -> Result<Row, ReadError> {
        let view = match &self.place {
            Place::Memory(row) => return Ok(row.clone()),
            Place::File(view) => view,
        };
        cached::will_block()?;
        let key = row_key(self.revision, &self.key);
        if block.last().is_none_or(|(last, _)| last[..] < key[..]) {
            // The row may be sound although its block is not.
            *block = view.block_of(&key).unwrap_or_default();
        }
        match block.binary_search_by(|(own, _)| own[..].cmp(&key[..])) {
            Ok(at) => Ok(unseal(Kind::Row, &key, Bytes::copy_from_slice(&block[at].1))?),
            Err(_) => read_row(view, self.revision, &self.key),
        }
    }

    /// The version as its reader gets it; `None`: a deletion.
    fn pair(self, shared: &Shared) -> Result<Option<KeyValue>, ReadError> {
        let version = self.version(shared)?;
        Ok((version.version > 0).then_some(version))
    }

    /// The version, a deletion included.
    pub(crate) fn version(self, shared: &Shared) -> Result<KeyValue, ReadError> {
        let (key, mod_revision) = (self.key.clone(), self.revision);
        Ok(self.read(shared)?.into_version(key, mod_revision))
    }

    pub(super) fn is_in_file(&self) -> bool {
        self.file().is_some()
    }

    pub(super) fn file(&self) -> Option<&RowTable> {
        match &self.place {
            Place::Memory(_) => None,
            Place::File(view) => Some(view.as_ref()),
        }
    }
}

impl Row {
    pub(super) fn into_version(self, key: Bytes, mod_revision: u64) -> KeyValue {
        KeyValue {
            key,
            value: self.value,
            create_revision: self.create_revision,
            mod_revision,
            version: self.version,
            lease: self.lease,
            expires_at_ms: self.expiry.map_or(0, |expiry| expiry.unix_ms),
        }
    }
}

fn read_row(view: &RowTable, revision: u64, key: &[u8]) -> Result<Row, ReadError> {
    let row_key = row_key(revision, key);
    let record = view
        .get(&row_key)?
        .ok_or_else(|| ReadError::Corrupt(format!("the row of revision {revision} is missing")))?;
    Ok(unseal(Kind::Row, &row_key, record)?)
}

impl ReadError {
    pub(in crate::shard) fn note_in(&self, shared: &Shared) {
        if let ReadError::Corrupt(cause) = self {
            shared.note_corruption(cause);
        }
    }
}

impl From<ReadEngineError> for ReadError {
    fn from(error: ReadEngineError) -> ReadError {
        match error {
            ReadEngineError::Io(error) => ReadError::Io(error),
            ReadEngineError::Corrupt(why) => ReadError::Corrupt(why),
        }
    }
}

impl From<UnsealError> for ReadError {
    fn from(error: UnsealError) -> ReadError {
        ReadError::Corrupt(error.to_string())
    }
}
