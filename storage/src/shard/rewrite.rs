//! Rewriting: a file that is mostly empty is copied into a new one, which takes its place.
//!
//! redb uses the space of removed rows again but seldom gives it back: a shard that lost most of its
//! rows keeps a file of its full size. [`ShardStore::rewrite_if_sparse`] copies the newest checkpoint,
//! row by row and verified, into a file beside the replica's own, reads the copy back, and renames it
//! over the file. The rename is the one moment that counts: a crash before it leaves the old file, a
//! crash after it the new one, and both hold the same checkpoint.
//!
//! What must hold: the copy says what the file says, so memory (fresh rows, the index, what waits to
//! be removed) means the same over either; only the engine and the view of the rows are exchanged,
//! under the lock and in one step. Entries are applied and read all the while. A checkpoint or an
//! import that is begun meanwhile waits until the rewrite is over.
//!
//! Left out: a limit on the rate of copying. Whoever was reading through the old file's view goes on
//! with it, and its space comes back when the last of them is done.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::checkpoint::CaptureError;
use super::copy::copy_records;
use super::file::{OpenShardError, SESSIONS, read_checkpoint, read_identity, write_meta};
use super::folder::{beside, create_sparse, remove_leftover};
use super::mvcc::folded::{Heads, copy_tables, write_base};
use super::mvcc::rows::{RowTable, StoredRow};
use super::record::{CheckpointBody, Kind, verify};
use super::store::{Activity, Inner, ShardStore, Shared};
use crate::engine::{Durability, Engine, ReadEngineError, ReadView, WriteEngineError};
use crate::failpoint;

/// A file is also rewritten once splits have taken this share of it.
const DEPARTED_PERCENT: u64 = 10;
/// About what [`FileSize::live_bytes`] counts for a row beside its key and value.
pub(super) const FRAMING_BYTES: u64 = 24;

/// When a shard's file is rewritten.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RewriteLimits {
    /// A file that takes fewer bytes on the disk is left alone.
    pub file_bytes_min: u64,
    /// A file is rewritten when less than this share of it, in percent, is live.
    pub live_percent_min: u64,
}

impl Default for RewriteLimits {
    fn default() -> RewriteLimits {
        RewriteLimits {
            file_bytes_min: 8 << 20,
            live_percent_min: 50,
        }
    }
}

/// How large a shard's file is, and how much of it is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSize {
    /// Bytes that the file takes on the disk.
    pub taken_bytes: u64,
    /// Bytes of the rows and sessions in it, and of their keys.
    pub live_bytes: u64,
}

impl FileSize {
    /// To keep a file within twice its keys and values, the framing of rows does not count. Of tiny rows at most a third
    /// is left out, since no rewrite would bring them within that bound.
    fn is_sparse(self, rows: u64, live_percent_min: u64) -> bool {
        let is_below =
            |bytes: u64, percent| bytes.saturating_mul(100) < self.taken_bytes.saturating_mul(percent);
        let pair_bytes = self.live_bytes - (rows * FRAMING_BYTES).min(self.live_bytes / 3);
        is_below(self.live_bytes, live_percent_min) || is_below(pair_bytes, live_percent_min.min(50))
    }

    /// Whether it takes over a quarter more for each live byte.
    fn is_sparser_than(self, other: FileSize) -> bool {
        let product = |one: FileSize, other: FileSize| {
            u128::from(one.taken_bytes) * u128::from(other.live_bytes.max(1))
        };
        4 * product(self, other) > 5 * product(other, self)
    }
}

/// What a rewrite did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RewriteReport {
    /// The old file.
    pub before: FileSize,
    /// The new file.
    pub after: FileSize,
    /// Rows copied.
    pub rows: u64,
    /// Sessions copied.
    pub sessions: u64,
}

/// Why a file was not rewritten. Unless it is [`RewriteError::UnknownOutcome`], nothing changed.
#[derive(Debug, thiserror::Error)]
pub enum RewriteError {
    /// A checkpoint, an import or another rewrite is in progress, or an earlier write has an unknown
    /// outcome.
    #[error(transparent)]
    Busy(#[from] CaptureError),
    /// The disk does not say how large the file is.
    #[error("the size of the shard's file is not known: {0}")]
    Size(#[source] io::Error),
    /// The file could not be read, or a record in it is damaged: then the replica must be rebuilt
    /// from its peers.
    #[error("the shard's file cannot be copied: {0}")]
    Read(#[source] OpenShardError),
    /// The copy could not be written.
    #[error("the copy of the shard's file cannot be written: {0}")]
    Write(#[from] WriteEngineError),
    /// The copy could not be created, or does not read back.
    #[error("the copy of the shard's file cannot be used: {0}")]
    Unusable(#[source] OpenShardError),
    /// The replacement failed half way. Either file holds the newest checkpoint, but which of them
    /// has the name is not known, so no further checkpoint is taken; the replica stops.
    #[error("replacing the shard's file has an unknown outcome: {0}")]
    UnknownOutcome(#[source] io::Error),
}

/// A copy that is written, synced and read back. Its file is removed when this is dropped, unless it
/// was moved into place.
struct Copied {
    // Closed before the target removes the file.
    engine: Engine,
    rows: RowTable,
    heads: Option<Heads>,
    view: ReadView,
    checkpoint: CheckpointBody,
    live_bytes: u64,
    _target: Target,
}

struct Target {
    shared: Arc<Shared>,
    path: PathBuf,
}

impl ShardStore {
    /// How large the file is, and how much of it is used as of the newest checkpoint.
    pub fn file_size(&self) -> io::Result<FileSize> {
        self.shared.read().file_size()
    }

    /// The store's own limits.
    pub fn rewrite_limits(&self) -> RewriteLimits {
        self.shared.rewrite
    }

    /// Whether [`Self::rewrite_if_sparser`] would rewrite the file.
    pub fn is_sparser(&self, limits: RewriteLimits) -> io::Result<bool> {
        Ok(self.is_sparse(self.file_size()?, limits))
    }

    /// About what a rewrite writes: the live records, and the table of a folded index in full pages.
    pub fn rewrite_bytes(&self) -> u64 {
        let inner = self.shared.read();
        inner.live_bytes + inner.state.keys.table_bytes() / 2
    }

    /// Whether a checkpoint would have to wait, as it does for all of a rewrite.
    pub fn is_file_busy(&self) -> bool {
        self.shared.try_file().is_none()
    }

    /// Rewrites the file if it is sparse; `None`: it is not, or is gone. Takes as long as copying what is live;
    /// entries are applied meanwhile, checkpoints and imports wait.
    ///
    /// A file is rewritten again only when it has doubled or become a quarter sparser, or after it was opened anew.
    pub fn rewrite_if_sparse(&self) -> Result<Option<RewriteReport>, RewriteError> {
        self.rewrite_if_sparser(self.shared.rewrite)
    }

    /// The same, by other limits than the store's own.
    pub fn rewrite_if_sparser(&self, limits: RewriteLimits) -> Result<Option<RewriteReport>, RewriteError> {
        self.rewrite_if(|size| self.is_sparse(size, limits))
    }

    /// Rewrites the file however dense it is, which leaves no bytes of removed rows in it.
    pub fn rewrite(&self) -> Result<Option<RewriteReport>, RewriteError> {
        if self.shared.read().has_unsaved_split {
            return Err(CaptureError::InProgress.into());
        }
        self.rewrite_if(|_| true)
    }

    fn rewrite_if(&self, is_due: impl Fn(FileSize) -> bool) -> Result<Option<RewriteReport>, RewriteError> {
        let file = self.shared.try_file().ok_or(CaptureError::InProgress)?;
        let (engine, before) = {
            let inner = self.shared.read();
            inner.check_idle()?;
            (
                inner.engine.clone(),
                inner.file_size().map_err(RewriteError::Size)?,
            )
        };
        if !is_due(before) {
            return Ok(None);
        }
        failpoint!(self.shared.failpoints, "shard.rewrite.begin").map_err(WriteEngineError::Io)?;
        let copy = self.copy(&engine)?;
        // The rename would bring back the file of a replica that was destroyed before the copy began.
        let Shared { disk, path, .. } = &*self.shared;
        if !disk.exists(path).map_err(WriteEngineError::Io)? {
            return Ok(None);
        }
        let after = FileSize {
            taken_bytes: copy.engine.taken_bytes().map_err(RewriteError::Size)?,
            live_bytes: copy.live_bytes,
        };
        let report = RewriteReport {
            before,
            after,
            rows: copy.checkpoint.rows,
            sessions: copy.checkpoint.sessions,
        };
        self.replace_by(copy, after)?;
        drop(file);
        Ok(Some(report))
    }

    fn is_sparse(&self, size: FileSize, limits: RewriteLimits) -> bool {
        let inner = self.shared.read();
        let was_split = inner.departed_bytes * 100 > size.taken_bytes * DEPARTED_PERCENT;
        let taken_bytes = size.taken_bytes.saturating_sub(inner.state.keys.table_bytes());
        let sparse =
            FileSize { taken_bytes, ..size }.is_sparse(inner.state.keys.versions(), limits.live_percent_min);
        // A small file's fixed costs say nothing about what a rewrite gains once it has grown.
        let pays = inner
            .rewritten
            .is_none_or(|last| size.is_sparser_than(last) || size.taken_bytes / 2 >= last.taken_bytes);
        size.taken_bytes >= limits.file_bytes_min && !inner.has_unsaved_split && (was_split || sparse && pays)
    }

    /// Copies the newest checkpoint of `engine` into a file beside it.
    fn copy(&self, engine: &Engine) -> Result<Copied, RewriteError> {
        let target = Target {
            path: beside(&self.shared.path, "rewrite"),
            shared: self.shared.clone(),
        };
        let source = engine.read().map_err(|error| RewriteError::Read(error.into()))?;
        let checkpoint = read_checkpoint(&source).map_err(RewriteError::Read)?;
        let written = target.create().map_err(RewriteError::Unusable)?;
        let Shared {
            owner, failpoints, ..
        } = &*self.shared;
        copy_records(&source, &checkpoint, &written, failpoints)?;
        let base = copy_tables(&source, &checkpoint, &written)?;
        if base.is_none() && self.base_revision().is_some() {
            let cause = "the record of the folded index is lost";
            self.note_corruption(cause);
            return Err(WriteEngineError::Corrupt(cause.to_owned()).into());
        }
        failpoint!(failpoints, "shard.rewrite.before_finish").map_err(WriteEngineError::Io)?;
        written.write(Durability::Synced, |tx| {
            base.iter()
                .try_for_each(|base| write_base(tx, base, &checkpoint))?;
            write_meta(tx, owner, &checkpoint)
        })?;
        let (rows, view, live_bytes) = self
            .check_copy(&written, &checkpoint)
            .map_err(RewriteError::Unusable)?;
        let heads = base.map(|_| Heads::of(&view)).transpose();
        Ok(Copied {
            heads: heads.map_err(|error| RewriteError::Unusable(error.into()))?,
            engine: written,
            rows,
            view,
            checkpoint,
            live_bytes,
            _target: target,
        })
    }

    /// Reads a copy back: all of it must be there and verify. Answers with its rows, the view they are in, and its bytes.
    fn check_copy(
        &self,
        engine: &Engine,
        checkpoint: &CheckpointBody,
    ) -> Result<(RowTable, ReadView, u64), OpenShardError> {
        let view = engine.read()?;
        let table = RowTable::of(&view)?;
        let (rows, row_bytes) = read_back(table.all()?, Kind::Row)?;
        let (sessions, session_bytes) = read_back(view.range(SESSIONS, ..)?, Kind::Session)?;
        let same = read_identity(&view)? == self.shared.owner && read_checkpoint(&view)? == *checkpoint;
        if !same || (rows, sessions) != (checkpoint.rows, checkpoint.sessions) {
            let why = format!("the copy has {rows} rows and {sessions} sessions of {checkpoint:?}");
            return Err(OpenShardError::Corrupt(why));
        }
        Ok((table, view, row_bytes + session_bytes))
    }

    /// Moves a copy into the file's place, on disk and in memory.
    fn replace_by(&self, copy: Copied, size: FileSize) -> Result<(), RewriteError> {
        // The copy stays open. What it holds is synced, which is all that a rename vouches for.
        let Shared {
            disk,
            failpoints,
            path,
            ..
        } = &*self.shared;
        failpoint!(failpoints, "shard.rewrite.before_replace").map_err(WriteEngineError::Io)?;
        let source = beside(path, "rewrite");
        let replaced = match disk.rename(&source, path) {
            Err(error) if crate::disk::was_refused_for_space(&**disk, &source, &error) => {
                return Err(WriteEngineError::Io(error).into());
            }
            replaced => replaced,
        };
        let replaced = replaced.and_then(|()| failpoint!(failpoints, "shard.rewrite.after_replace"));
        let mut inner = self.shared.write();
        if let Err(error) = replaced {
            inner.activity = Activity::Stopped;
            return Err(RewriteError::UnknownOutcome(error));
        }
        let engine = std::mem::replace(&mut inner.engine, Arc::new(copy.engine));
        let rows = std::mem::replace(&mut inner.rows, Arc::new(copy.rows));
        let newest = std::mem::replace(&mut inner.newest, Arc::new(copy.view));
        let heads = inner.state.keys.renew_view(copy.heads);
        // After a split during the copy, the new file has departed rows too.
        if !inner.has_unsaved_split {
            inner.live_bytes = size.live_bytes;
            inner.departed_bytes = 0;
            inner.rewritten = Some(size);
        }
        // Closing the old file takes a disk.
        drop(inner);
        drop((rows, heads, newest, engine));
        Ok(())
    }
}

impl Inner {
    fn file_size(&self) -> io::Result<FileSize> {
        Ok(FileSize {
            taken_bytes: self.engine.taken_bytes()?,
            live_bytes: self.live_bytes,
        })
    }

    fn check_idle(&self) -> Result<(), CaptureError> {
        match self.activity {
            // A copy holds what the newest checkpoint counts.
            Activity::Idle
                if !self.importing && !self.has_uncounted_rows && self.intake.strong_count() == 0 =>
            {
                Ok(())
            }
            Activity::Stopped => Err(CaptureError::Stopped),
            _ => Err(CaptureError::InProgress),
        }
    }
}

impl Target {
    fn create(&self) -> Result<Engine, OpenShardError> {
        let Shared {
            disk, cache_bytes, ..
        } = &*self.shared;
        remove_leftover(&**disk, &self.path).map_err(OpenShardError::Io)?;
        create_sparse(&**disk, &self.path, *cache_bytes)
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        // Best effort: what stays behind is removed by the next rewrite or at open.
        let path: &Path = &self.path;
        if let Err(error) = remove_leftover(&*self.shared.disk, path) {
            tracing::warn!(path = %path.display(), %error, "a rewrite's file stays behind");
        }
    }
}

/// Counts a table's records and their bytes, and verifies each.
fn read_back(
    records: impl Iterator<Item = Result<StoredRow, ReadEngineError>>,
    kind: Kind,
) -> Result<(u64, u64), OpenShardError> {
    let (mut count, mut bytes) = (0, 0);
    for stored in records {
        let (key, record) = stored?;
        verify(kind, &key, &record)?;
        count += 1;
        bytes += (key.len() + record.len()) as u64;
    }
    Ok((count, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_over_twice_its_pairs_is_rewritten_and_a_full_one_is_not() {
        for pair_bytes in [50, 132, 1_000, 8_200, 65_568] {
            let live_bytes = 1_000 * (pair_bytes + 22);
            let [full, sparse] = [live_bytes * 11 / 10, 2_001 * pair_bytes].map(|taken_bytes| FileSize {
                taken_bytes,
                live_bytes,
            });
            assert!(
                !full.is_sparse(1_000, 50) && !full.is_sparse(1_000, 75),
                "{pair_bytes}"
            );
            assert!(
                sparse.is_sparse(1_000, 50) && sparse.is_sparser_than(full),
                "{pair_bytes}"
            );
        }
    }
}
