//! Incremental copy of a merge's source into the file of its target, while both shards serve.
//!
//! As for a split (see `stage`), rows never change, so a revision says how far the copy has come. They go straight into
//! the target's file, where they are invisible because they lie outside its range, and into an index of their own. A
//! replica that copied nothing ahead runs the same steps when the merge is applied.
//!
//! What must hold for as long as an [`Intake`] exists:
//! - the source collects no garbage, so every copied row stays in its index and no deletion is missed;
//! - the target's file is not rewritten, which would drop the copied rows;
//! - neither shard is folded.
//!
//! Both stores refer to the intake weakly, so dropping it ends these restrictions. A snapshot or a change of either range
//! outdates it. Nothing of it survives a crash but stray rows, which the next intake or rewrite removes.

use std::sync::{Arc, Mutex, MutexGuard, Weak};

use super::estate::{put_rows, remove_row_keys};
use super::merge::AbsorbError;
use super::slice::{Slice, version_of};
use crate::engine::{Durability, Engine};
use crate::failpoint;
use crate::shard::checkpoint::CaptureError;
use crate::shard::file::{OpenShardError, read_checkpoint};
use crate::shard::machine::{ShardRange, State};
use crate::shard::mvcc::folded::UnfoldError;
use crate::shard::mvcc::index::{Head, KeyIndex};
use crate::shard::mvcc::key::Key;
use crate::shard::mvcc::rows::{RowTable, StoredRow};
use crate::shard::record::{Kind, Row, unseal};
use crate::shard::store::{Activity, CreateShardError, Inner, ShardStore};

/// A copy of one shard's rows into the file of the shard before it.
pub struct Intake {
    target: ShardStore,
    source: ShardStore,
    /// The target's range.
    range: ShardRange,
    /// The version of the source's range before it is frozen.
    source_generation: u64,
    /// Taken after the target's file and before the state of either store.
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The revision from which the target's file may still have stray rows.
    unpruned: Option<u64>,
    /// The source's first revision that is not copied.
    next: u64,
    /// The index of the copied rows.
    keys: KeyIndex,
    bytes: u64,
}

impl ShardStore {
    /// Begins to copy the next shard ahead of a merge, in place of any earlier intake. [`ShardStore::prepare_absorb`]
    /// continues from it if it still exists then.
    ///
    /// # Errors
    /// If `source` is not the next shard, or this one's newest checkpoint has another range.
    pub fn begin_intake(&self, source: &ShardStore) -> Result<Arc<Intake>, AbsorbError> {
        let _file = self.shared.file();
        if self.shared.read().activity == Activity::Absorb {
            return Err(CaptureError::InProgress.into());
        }
        Intake::begin(self, source)
    }
}

impl Intake {
    /// How much to read in one step.
    pub const SLICE_BYTES: usize = 4 << 20;

    /// Reads about `bytes_max` bytes of rows and copies them. Returns whether the copy has caught up with the source.
    /// The target's checkpoints wait meanwhile, but entries and reads do not.
    ///
    /// # Errors
    /// [`AbsorbError::Outdated`] once it is of no more use, also after the merge.
    pub fn advance(&self, bytes_max: usize) -> Result<bool, AbsorbError> {
        let _file = self.target.shared.file();
        failpoint!(self.target.shared.failpoints, "shard.absorb.stage").map_err(OpenShardError::Io)?;
        self.step(bytes_max)
    }

    /// The caller holds the target's file.
    pub(super) fn begin(target: &ShardStore, source: &ShardStore) -> Result<Arc<Intake>, AbsorbError> {
        let (range, engine) = {
            let inner = target.shared.read();
            (inner.state.range.clone(), inner.engine.clone())
        };
        let (start, source_generation) = {
            let state = &source.shared.read().state;
            (state.range.start.clone(), unfrozen_generation(state))
        };
        let view = engine.read().map_err(OpenShardError::from)?;
        let saved = read_checkpoint(&view)?;
        let stored_rows = RowTable::of(&view).map_err(OpenShardError::from)?.count();
        // After a crash, a checkpoint from before a split would take the copied rows for its own.
        if range.end != Some(start) || saved.r#gen != range.r#gen {
            let found = format!("shard {} does not follow the saved {range:?}", source.shard_id());
            return Err(AbsorbError::NotReady(found));
        }
        let intake = Arc::new(Intake {
            target: target.clone(),
            source: source.clone(),
            range,
            source_generation,
            progress: Mutex::new(Progress {
                unpruned: (stored_rows != saved.rows).then_some(0),
                ..Progress::default()
            }),
        });
        target.shared.write().intake = Arc::downgrade(&intake);
        target.shared.write().arrivals += 1;
        source.shared.write().copied_by = Arc::downgrade(&intake);
        target
            .unfold()
            .and_then(|()| source.unfold())
            .map_err(|error| match error {
                UnfoldError::Busy => AbsorbError::Busy(CaptureError::InProgress),
                UnfoldError::Read(error) => OpenShardError::from(error).into(),
            })?;
        Ok(intake)
    }

    pub(super) fn is_from(&self, source: &ShardStore) -> bool {
        Arc::ptr_eq(&self.source.shared, &source.shared)
    }

    /// Copies the rest of a frozen source. Returns its state and the bytes of its rows. The caller holds the target's file.
    pub(super) fn finish(&self) -> Result<(State, u64), AbsorbError> {
        while !self.step(Self::SLICE_BYTES)? {}
        let Progress { keys, bytes, .. } = std::mem::take(&mut *self.progress());
        let foreign_rows = {
            let mut target = self.target.shared.write();
            target.intake = Weak::new();
            let own_rows = target.state.keys.versions() + target.unremoved.len() as u64;
            target.rows.count().saturating_sub(own_rows)
        };
        let mut source = self.source.shared.write();
        self.check_source(&source)?;
        let (rows, sum) = (source.state.keys.versions(), source.state.keys.rows_sum());
        let found = (foreign_rows, keys.versions(), keys.rows_sum());
        if found != (rows, rows, sum) {
            let why = format!("(rows, versions, sum) {found:?} of {rows} rows with the sum {sum}");
            return Err(AbsorbError::Differs(why));
        }
        // Cloning the source's index and memtable would take as long as they have keys. The tables are only shared.
        let own_keys = std::mem::take(&mut source.state.keys);
        let own_rows = std::mem::take(&mut source.state.fresh);
        let mut state = source.state.clone();
        (source.state.keys, source.state.fresh) = (own_keys, own_rows);
        drop(source);
        // The target adopts this one as it is, and would copy it under its lock.
        state.expiries = state.expiries.into_inner().into();
        Ok((State { keys, ..state }, bytes))
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().expect("no panic under this lock")
    }

    fn step(&self, bytes_max: usize) -> Result<bool, AbsorbError> {
        let mut progress = self.progress();
        self.check_target(&self.target.shared.read())?;
        self.check_source(&self.source.shared.read())?;
        let Some(from) = progress.unpruned else {
            return self.copy(&mut progress, bytes_max);
        };
        progress.unpruned = self.prune(from, bytes_max)?;
        Ok(false)
    }

    /// Removes rows of neither shard, which a split or an abandoned merge has left. Returns where to go on.
    fn prune(&self, from: u64, bytes_max: usize) -> Result<Option<u64>, AbsorbError> {
        // The store's own view lacks what a failed step has written.
        let engine = self.target.shared.read().engine.clone();
        let rows = engine
            .read()
            .and_then(|view| RowTable::of(&view))
            .map_err(OpenShardError::from)?;
        let is_stray =
            |revision: u64, key: &[u8]| !self.range.contains(key) && !self.source_has(revision, key);
        let slice = Slice::of_file(&rows, from..=u64::MAX, bytes_max, is_stray)?;
        self.write(&slice, |engine| {
            Ok(remove_row_keys(engine, slice.rows.iter().map(|(key, _)| key))?)
        })?;
        Ok(slice.cut_at)
    }

    fn copy(&self, progress: &mut Progress, bytes_max: usize) -> Result<bool, AbsorbError> {
        let source = self.source.shared.read();
        let newest = source.state.revision;
        let (slice, next) = Slice::of_shard(source, progress.next, bytes_max, |revision, key| {
            self.source_has(revision, key)
        })?;
        let heads = slice.rows.iter().map(head_of).collect::<Result<Vec<_>, _>>()?;
        self.write(&slice, |engine| {
            put_rows(
                slice.rows.iter().cloned().map(Ok),
                engine,
                &self.target.shared.failpoints,
            )
        })?;
        progress.keys.record_all(heads);
        let sizes = slice
            .rows
            .iter()
            .map(|(key, record)| (key.len() + record.len()) as u64);
        progress.bytes += sizes.sum::<u64>();
        progress.next = next;
        Ok(progress.next > newest)
    }

    /// Locks for one lookup only, so that entries are not held up.
    fn source_has(&self, revision: u64, key: &[u8]) -> bool {
        self.source.shared.read().state.keys.has(key, revision)
    }

    /// Changes the target's file, and renews its views: the old ones keep every replaced page from being reused.
    fn write(
        &self,
        slice: &Slice,
        change: impl FnOnce(&Engine) -> Result<(), CreateShardError>,
    ) -> Result<(), AbsorbError> {
        if slice.rows.is_empty() {
            return Ok(());
        }
        let engine = {
            let target = self.target.shared.read();
            self.check_target(&target)?;
            target.engine.clone()
        };
        let mut written = change(&engine);
        // The sync frees replaced pages. The last slice, which requests may wait for, does without.
        if written.is_ok() && slice.cut_at.is_some() {
            written = engine.write(Durability::Synced, |_| Ok(()));
        }
        if engine.is_stopped() {
            self.target.shared.write().activity = Activity::Stopped;
        }
        written?;
        let view = engine.read().map_err(OpenShardError::from)?;
        let rows = RowTable::of(&view).map_err(OpenShardError::from)?;
        let mut target = self.target.shared.write();
        self.check_target(&target)?;
        let replaced = (
            std::mem::replace(&mut target.rows, Arc::new(rows)),
            std::mem::replace(&mut target.newest, Arc::new(view)),
        );
        // Closing a view takes locks of the engine, which requests are not to wait for.
        drop(target);
        drop(replaced);
        Ok(())
    }

    fn check_target(&self, target: &Inner) -> Result<(), AbsorbError> {
        if target.activity == Activity::Stopped {
            return Err(CaptureError::Stopped.into());
        }
        let is_current = std::ptr::eq(target.intake.as_ptr(), self) && target.state.range == self.range;
        is_current.then_some(()).ok_or(AbsorbError::Outdated)
    }

    fn check_source(&self, source: &Inner) -> Result<(), AbsorbError> {
        let is_current = std::ptr::eq(source.copied_by.as_ptr(), self)
            && unfrozen_generation(&source.state) == self.source_generation;
        is_current.then_some(()).ok_or(AbsorbError::Outdated)
    }
}

fn unfrozen_generation(state: &State) -> u64 {
    state.range.r#gen.saturating_sub(u64::from(state.is_frozen))
}

fn head_of((row_key, record): &StoredRow) -> Result<(Key, Head), OpenShardError> {
    let (revision, key) = version_of(row_key)?;
    let row: Row = unseal(Kind::Row, row_key, record.clone())?;
    Ok((Key::from(key), Head::new(revision, &row)))
}

impl std::fmt::Debug for Intake {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Intake")
            .field("source", &self.source.shard_id())
            .finish_non_exhaustive()
    }
}
