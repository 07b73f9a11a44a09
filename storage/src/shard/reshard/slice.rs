//! Reading a live shard's rows in revision order, a bounded slice at a time. Splits and merges copy ahead this way.

use std::sync::RwLockReadGuard;

use super::estate::sealed;
use crate::shard::file::OpenShardError;
use crate::shard::mvcc::fresh::FreshRow;
use crate::shard::mvcc::rows::{RowTable, StoredRow};
use crate::shard::record::{row_key, split_row_key};
use crate::shard::store::Inner;

/// The selected rows of some consecutive, whole revisions.
#[derive(Default)]
pub(super) struct Slice {
    pub(super) rows: Vec<StoredRow>,
    /// The first revision that did not fit.
    pub(super) cut_at: Option<u64>,
}

impl Slice {
    /// Reads from the file, or from the memtable if `from` is not saved yet. Also returns the revision to continue at.
    /// The lock is released before `is_wanted` is called.
    pub(super) fn of_shard(
        shard: RwLockReadGuard<'_, Inner>,
        from: u64,
        bytes_max: usize,
        is_wanted: impl Fn(u64, &[u8]) -> bool,
    ) -> Result<(Slice, u64), OpenShardError> {
        let (saved, newest) = (shard.saved_revision(), shard.state.revision);
        let (slice, last) = if from <= saved {
            let (_open_file, rows) = (shard.engine.clone(), shard.rows.clone());
            drop(shard);
            (Slice::of_file(&rows, from..=saved, bytes_max, is_wanted)?, saved)
        } else {
            let (rows, cut_at) = shard.unsaved_rows(from - 1, bytes_max);
            drop(shard);
            let wanted = rows
                .iter()
                .filter(|(revision, fresh)| is_wanted(*revision, &fresh.key));
            let rows = wanted
                .map(|(revision, fresh)| sealed(*revision, fresh.held()))
                .collect();
            (Slice { rows, cut_at }, newest)
        };
        let next = slice.cut_at.unwrap_or(last + 1);
        Ok((slice, next))
    }

    pub(super) fn of_file(
        table: &RowTable,
        revisions: std::ops::RangeInclusive<u64>,
        bytes_max: usize,
        is_wanted: impl Fn(u64, &[u8]) -> bool,
    ) -> Result<Slice, OpenShardError> {
        let (mut slice, mut bytes, mut previous) = (Slice::default(), 0, 0);
        for stored in table.starting_at(&row_key(*revisions.start(), &[]))? {
            let (stored_key, record) = stored?;
            let (revision, key) = version_of(&stored_key)?;
            if !revisions.contains(&revision) {
                break;
            }
            if bytes > bytes_max && revision != previous {
                slice.cut_at = Some(revision);
                break;
            }
            (bytes, previous) = (bytes + stored_key.len() + record.len(), revision);
            if is_wanted(revision, key) {
                slice.rows.push((stored_key, record));
            }
        }
        Ok(slice)
    }
}

impl Inner {
    /// Whole revisions above `after` from memory, and the first one that did not fit.
    pub(super) fn unsaved_rows(&self, after: u64, bytes_max: usize) -> (Vec<(u64, FreshRow)>, Option<u64>) {
        let (mut rows, mut bytes, mut previous) = (Vec::new(), 0, 0);
        crate::slice::guard::allow(bytes_max / size_of::<FreshRow>());
        let frozen = self.frozen.iter().flat_map(|rows| rows.after(after));
        for (revision, fresh) in frozen.chain(self.state.fresh.after(after)) {
            // Staged keys arrive ahead of their revision.
            if revision > self.state.revision {
                break;
            }
            if bytes > bytes_max && revision != previous {
                return (rows, Some(revision));
            }
            (bytes, previous) = (
                bytes + size_of::<FreshRow>() + fresh.key.len() + fresh.row.value.len(),
                revision,
            );
            rows.push((revision, fresh.cloned()));
        }
        (rows, None)
    }
}

pub(super) fn version_of(row_key: &[u8]) -> Result<(u64, &[u8]), OpenShardError> {
    split_row_key(row_key).ok_or_else(|| OpenShardError::Corrupt("a row's key is too short".into()))
}
