//! Checkpoints: the applied state, written down in one durable transaction while entries go on.
//!
//! [`ShardStore::capture`] freezes what changed since the last checkpoint, in memory and quickly;
//! [`Capture::write`] takes as long as the disk does. Entries applied in between belong to the next
//! checkpoint. A capture that is dropped, or whose write failed before it changed anything, gives
//! its rows back; a commit that failed has an unknown outcome and stops the store's checkpoints.
//!
//! Order of duties: the caller has made the log durable up to the applied position before it
//! captures, and purges the log only up to the applied position of a report.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};

use super::file::{SESSIONS, checkpoint_body, position, write_meta};
use super::machine::Position;
use super::mvcc::folded::{BaseBody, Heads, drop_tables, write_base, write_tables};
use super::mvcc::fresh::{FreshRows, merge};
use super::mvcc::key::Key;
use super::mvcc::rows::{RowTable, RowWriter, write_rows};
use super::record::{CheckpointBody, Kind, SessionBody, row_key, seal, seal_into};
use super::request_ids::{RequestKey, record_of};
use super::session::Remembered;
use super::store::{Activity, Durable, Inner, ShardStore, Shared};
use crate::engine::{Durability, Engine, ReadEngineError, ReadView, WriteEngineError, WriteTx};
use crate::failpoint;

/// Why no checkpoint was captured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CaptureError {
    /// Another checkpoint, an installation or a sliced entry is in progress.
    #[error("the shard's file is being written already")]
    InProgress,
    /// An earlier commit or installation has an unknown outcome, or an entry could not be answered; the file must be opened
    /// anew.
    #[error("the shard's file must be opened anew: an earlier write or answer failed")]
    Stopped,
    /// The shard was split, and the new shard's replica is not durable yet: this one must stay before the split.
    #[error("the replica of a new shard, split off this one, has no file yet")]
    HoldsHeirs,
}

/// Why a checkpoint was not written.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The transaction failed. Only [`WriteEngineError::Io`] and [`WriteEngineError::Corrupt`] say
    /// that nothing was written; after another, the replica stops.
    #[error(transparent)]
    Write(#[from] WriteEngineError),
    /// The checkpoint was written and could not be read back; the replica stops.
    #[error("the new checkpoint cannot be read: {0}")]
    Read(#[from] ReadEngineError),
}

/// What a checkpoint wrote.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointReport {
    /// The applied position that is durable now.
    pub applied: Option<Position>,
    /// The revision that is durable now.
    pub revision: u64,
    /// Rows written.
    pub rows_written: u64,
    /// Superseded rows removed.
    pub rows_removed: u64,
    /// Sessions written or removed.
    pub sessions_written: u64,
    /// Bytes of the rows written, roughly.
    pub bytes_written: u64,
}

/// A checkpoint that is captured and not yet written.
#[derive(Debug)]
#[must_use = "a capture that is dropped writes nothing"]
pub struct Capture {
    shared: Arc<Shared>,
    rows: Arc<FreshRows>,
    removed: Vec<(u64, Key)>,
    sessions: Vec<(u64, Option<SessionBody>)>,
    request_ids: Vec<(RequestKey, Option<Remembered>)>,
    checkpoint: CheckpointBody,
    /// `None` if the index is whole and stays so.
    base: Option<BaseBody>,
    /// The rows that a fold collects; `None` if this is none.
    collected: Option<Vec<(u64, Key)>>,
    /// The file has the tables of an index that has become whole.
    drops_tables: bool,
    /// Whether the store has been told how the capture ended.
    settled: bool,
}

impl ShardStore {
    /// Freezes the state as it is applied now, with the caller's `mark`, which must describe the same
    /// position: no entry may be applied between making the mark and this call.
    pub fn capture(&self, mark: Bytes) -> Result<Capture, CaptureError> {
        let mut inner = self.shared.write();
        inner.begin(Activity::Checkpoint)?;
        let removed = inner.sweep_for_checkpoint(&self.shared.sweep);
        let base = inner.capture_base(&self.shared.sweep);
        let rows = Arc::new(std::mem::take(&mut inner.state.fresh));
        inner.frozen = Some(rows.clone());
        let sessions = inner.state.sessions.take_changed();
        Ok(Capture {
            shared: self.shared.clone(),
            rows,
            removed,
            sessions,
            request_ids: inner.state.request_ids.take_changed(),
            checkpoint: checkpoint_body(&inner.state, Some(mark)),
            collected: inner.folding.is_running.then(Vec::new),
            // Seeded bug B102: the base outlives its index.
            drops_tables: base.is_none() && inner.folding.has_tables && !crate::seeded_bug::is_on("B102"),
            base,
            settled: false,
        })
    }
}

impl Capture {
    /// The applied position that the checkpoint will hold.
    pub fn applied(&self) -> Option<Position> {
        self.checkpoint.applied.as_ref().map(position)
    }

    /// Writes the checkpoint and syncs it: durable when this returns Ok. Waits while the file is
    /// being rewritten.
    pub fn write(mut self) -> Result<CheckpointReport, CheckpointError> {
        let shared = self.shared.clone();
        let _file = shared.file();
        let engine = {
            let inner = shared.read();
            // A rewrite failed since the capture: the open file may not be the one with the name.
            if inner.activity == Activity::Stopped {
                return Err(WriteEngineError::Stopped.into());
            }
            inner.engine.clone()
        };
        let points = &shared.failpoints;
        failpoint!(points, "shard.checkpoint.before_write").map_err(WriteEngineError::Io)?;
        let written = self.fold(&engine).and_then(|()| {
            write_rows(
                &engine,
                Durability::Synced,
                |rows| self.change_rows(rows),
                |tx| self.put_rest(tx),
            )
        });
        // The next sync, or closing the file, would make the tables durable without their checkpoint.
        if written.is_err() && self.collected.is_some() {
            engine.give_up();
        }
        let written = written.and_then(|(row_bytes, session_bytes)| {
            let passed = failpoint!(points, "shard.checkpoint.after_commit");
            passed
                .map(|()| row_bytes + session_bytes)
                .map_err(WriteEngineError::UnknownOutcome)
        });
        let added_bytes = match written {
            Ok(added_bytes) => added_bytes,
            Err(error) => {
                if let Some(cause) = error.corruption() {
                    shared.note_corruption(cause);
                }
                let nothing_written = matches!(error, WriteEngineError::Io(_) | WriteEngineError::Corrupt(_));
                if !nothing_written || engine.is_stopped() {
                    self.stop();
                }
                return Err(error.into());
            }
        };
        let (replica, cache) = (shared.owner.replica_id, &shared.row_cache);
        for (revision, key) in self.removals() {
            cache.forget(replica, *revision, key);
        }
        if shared.keeps_written.load(Ordering::Relaxed) {
            cache.keep(replica, &self.rows);
        }
        let reopened = engine.read().and_then(|view| {
            let heads = self.base.as_ref().map(|_| Heads::of(&view)).transpose()?;
            Ok((RowTable::of(&view)?, heads, view))
        });
        match reopened {
            Ok((rows, mut heads, view)) => {
                if let (Some(base), Some(collected)) = (&self.base, &self.collected)
                    && let Some(heads) = heads.take()
                {
                    shared.finish_fold(base, heads, collected.len() as u64);
                }
                Ok(self.settle(rows, heads, view, added_bytes))
            }
            Err(error) => {
                self.stop();
                Err(error.into())
            }
        }
    }

    /// Writes the tables of a fold, and takes its garbage out of the checkpoint.
    fn fold(&mut self, engine: &Engine) -> Result<(), WriteEngineError> {
        if let (Some(base), Some(collected)) = (&mut self.base, &mut self.collected) {
            *collected = write_tables(&self.shared, engine, base, self.checkpoint.dead_rows)?;
            self.checkpoint.rows -= std::mem::take(&mut self.checkpoint.dead_rows);
        }
        Ok(())
    }

    fn removals(&self) -> impl Iterator<Item = &(u64, Key)> {
        self.removed.iter().chain(self.collected.iter().flatten())
    }

    fn change_rows(&self, rows: &mut RowWriter<'_, '_>) -> Result<(), WriteEngineError> {
        let mut removed = Vec::from_iter(self.removals());
        removed.sort_unstable();
        let removed = removed
            .into_iter()
            .map(|(revision, key)| ((*revision, key), None));
        let written = self.rows.iter();
        let written = written.map(|(revision, fresh)| ((revision, fresh.key), Some(fresh.row)));
        // In the order in which rows lie. One that is both written and removed is removed.
        let mut last = None;
        let changes = merge(removed, written, |(version, _)| *version);
        let mut changes = changes.filter(|(version, _)| last.replace(*version) != Some(*version));
        let mut record = BytesMut::new();
        changes.try_for_each(|((revision, key), row)| {
            let key = row_key(revision, key);
            let Some(row) = row else { return rows.remove(&key) };
            seal_into(&mut record, Kind::Row, &key, row);
            rows.put(&key, &record)
        })
    }

    /// Writes sessions and what the checkpoint says. Answers with the bytes that sessions take more than before.
    fn put_rest(&self, tx: &mut WriteTx<'_>) -> Result<i64, WriteEngineError> {
        let added_before = tx.added_bytes();
        let mut write = |key: &[u8], body: Option<&SessionBody>| match body {
            Some(body) => tx.put(SESSIONS, key, &seal(Kind::Session, key, body)),
            None => tx.delete(SESSIONS, key),
        };
        for (id, body) in &self.sessions {
            write(&id.to_be_bytes(), body.as_ref())?;
        }
        for (key, outcome) in &self.request_ids {
            write(&key.encode(), outcome.map(record_of).as_ref())?;
        }
        let added_bytes = tx.added_bytes() - added_before;
        write_meta(tx, &self.shared.owner, &self.checkpoint)?;
        match &self.base {
            Some(base) => write_base(tx, base, &self.checkpoint)?,
            None if self.drops_tables => drop_tables(tx)?,
            None => {}
        }
        failpoint!(self.shared.failpoints, "shard.checkpoint.before_commit").map_err(WriteEngineError::Io)?;
        Ok(added_bytes)
    }

    /// The rows leave memory in the step that makes them readable in the file.
    fn settle(
        &mut self,
        rows: RowTable,
        heads: Option<Heads>,
        view: ReadView,
        added_bytes: i64,
    ) -> CheckpointReport {
        let mut inner = self.shared.write();
        let replaced = (
            std::mem::replace(&mut inner.rows, Arc::new(rows)),
            std::mem::replace(&mut inner.newest, Arc::new(view)),
            inner.state.keys.renew_view(heads),
        );
        inner.folding.has_tables = self.base.is_some();
        inner.live_bytes = inner.live_bytes.saturating_add_signed(added_bytes);
        inner.frozen = None;
        inner.durable = Durable {
            applied: self.applied(),
            is_frozen: self.checkpoint.is_frozen,
            mark: self.checkpoint.mark.clone(),
        };
        inner.end_checkpoint();
        // None was captured before the shard was absorbed: the two exclude each other.
        inner.has_uncounted_rows = false;
        inner.has_unsaved_split &= self.checkpoint.r#gen != inner.state.range.r#gen;
        // Closing a view takes locks of the engine, which requests are not to wait for.
        drop(inner);
        drop(replaced);
        self.settled = true;
        CheckpointReport {
            applied: self.applied(),
            revision: self.checkpoint.revision,
            rows_written: self.rows.count(),
            rows_removed: self.removals().count() as u64,
            sessions_written: self.sessions.len() as u64,
            bytes_written: self.rows.bytes(),
        }
    }

    /// Nobody knows what the file holds: the rows stay in memory for readers, and no further
    /// checkpoint is captured.
    fn stop(&mut self) {
        self.shared.write().activity = Activity::Stopped;
        self.settled = true;
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        if self.settled {
            return;
        }
        let mut inner = self.shared.write();
        inner.frozen = None;
        inner.folding.is_wanted |= self.collected.is_some();
        inner.state.fresh.absorb(&self.rows);
        let ids = self.sessions.iter().map(|(id, _)| *id);
        inner.state.sessions.mark_changed(ids);
        let keys = self.request_ids.iter().map(|(key, _)| *key);
        inner.state.request_ids.mark_changed(keys);
        // Entries have swept on meanwhile, also among the rows that are fresh again.
        self.removed.append(&mut inner.unremoved);
        inner.remove_later(std::mem::take(&mut self.removed));
        inner.end_checkpoint();
    }
}

impl Inner {
    /// Claims the file for one activity.
    pub(crate) fn begin(&mut self, activity: Activity) -> Result<(), CaptureError> {
        self.heirs.retain(|heir| !heir.is_settled());
        if !self.heirs.is_empty() {
            return Err(CaptureError::HoldsHeirs);
        }
        match self.activity {
            // Seeded bug B161: a checkpoint is captured between the slices of an entry.
            Activity::Idle if self.is_amid_entry && !crate::seeded_bug::is_on("B161") => {
                return Err(CaptureError::InProgress);
            }
            Activity::Idle => self.activity = activity,
            Activity::Checkpoint | Activity::Install | Activity::Absorb => {
                return Err(CaptureError::InProgress);
            }
            Activity::Stopped => return Err(CaptureError::Stopped),
        }
        Ok(())
    }

    /// Leaves the file to others after a checkpoint, unless nothing is to be written any more.
    fn end_checkpoint(&mut self) {
        self.folding.is_running = false;
        if self.activity == Activity::Checkpoint {
            self.activity = Activity::Idle;
        }
    }
}
