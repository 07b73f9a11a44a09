//! Staging: what a split will part with is copied ahead, so that the new shard waits for little.
//!
//! Rows have their revision in their key and never change, so the upper part can be copied in revision order while the
//! shard goes on: first from the file, then from the memtable. Garbage collection reports the copied rows that it takes.
//! Only the last writes and removals are left once the split is applied ([`Heir::write`](crate::shard::Heir::write)).
//!
//! A stage is of one version of the range and one key. It is worth nothing after a crash, and for another split: then the
//! heir copies everything, as it does without one.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

use super::estate::{Estate, put_rows, remove_row_keys};
use super::slice::Slice;
use super::split::Split;
use crate::disk::Disk;
use crate::engine::{Durability, Engine};
use crate::failpoint;
use crate::failpoint::HostFailpoints;
use crate::shard::file::OpenShardError;
use crate::shard::folder::{create_engine, remove_leftover};
use crate::shard::machine::Refusal;
use crate::shard::mvcc::folded::UnfoldError;
use crate::shard::mvcc::key::Key;
use crate::shard::mvcc::rows::RowTable;
use crate::shard::record::row_key;
use crate::shard::store::{CreateShardError, Inner, ShardStore};

/// How much is read in one step. Less than this is left to the split.
const SLICE_BYTES: usize = 1 << 20;
/// One long sync at the end would hold up the WAL's.
const SLICES_PER_SYNC: u64 = 16;
/// As many removals are left to the split.
const COLLECTED_ROWS_MAX: usize = 256;
/// Each round copies what was written during the one before. Writers may be faster than the copy.
const ROUNDS_MAX: usize = 4;

/// Why nothing was staged. The shard is as it was.
#[derive(Debug, thiserror::Error)]
pub enum StageError {
    /// The shard cannot be split so.
    #[error("the shard cannot be split so: {0:?}")]
    Refused(Refusal),
    /// Rows could not be copied.
    #[error(transparent)]
    Copy(#[from] CreateShardError),
}

/// Rows that were copied ahead.
pub(in crate::shard) struct Staged {
    generation: u64,
    key: Bytes,
    /// Absent until the first round is done, and after an error. Locked before the store's state.
    copy: Mutex<Option<Copied>>,
    /// Locked after the store's state.
    collected: Mutex<Collected>,
}

/// Rows that may be in the copy, and that the shard has removed since.
#[derive(Default)]
struct Collected {
    /// No later revision has been copied. This bounds `rows` if the split never comes.
    until: u64,
    rows: Vec<(u64, Key)>,
}

/// The stage's file.
pub(in crate::shard) struct Copied {
    /// The first revision that is not copied.
    next: u64,
    // Closed before the file is removed.
    engine: Engine,
    file: StageFile,
}

/// Removes the file, if it is still there.
struct StageFile {
    disk: Arc<dyn Disk>,
    path: Arc<Path>,
}

impl ShardStore {
    /// Copies the rows of the keys from `key` on into a file of their own, or brings that copy up to date. Takes as long as
    /// the disk does; entries are applied meanwhile. False: an earlier call is still making the first copy, or an earlier
    /// stage still has the file, and nothing was done; to wait would take a thread from others for as long.
    ///
    /// # Errors
    /// When the range has another version than `generation`, before or after, or `key` does not part it.
    pub fn stage_split(&self, generation: u64, key: &Bytes) -> Result<bool, StageError> {
        let split = Split {
            r#gen: generation,
            key: key.clone(),
            ..Split::default()
        };
        let exclusive = self.shared.try_stage();
        let existing = self
            .shared
            .read()
            .staged
            .clone()
            .filter(|staged| staged.is_for(&split));
        if exclusive.is_none() {
            // Only an update holds the lock for long.
            return Ok(existing.is_some_and(|staged| !matches!(staged.copy.try_lock().as_deref(), Ok(None))));
        }
        if let Some(staged) = existing {
            let mut held = lock(&staged.copy);
            if let Some(copy) = held.as_mut() {
                let updated = self.update_stage(&staged, copy);
                if matches!(updated, Err(StageError::Copy(_))) {
                    *held = None;
                }
                return updated.map(|()| true);
            }
        }
        self.begin_stage(&split)
    }

    /// Whether rows were copied ahead for a split that has not come yet. The shard does not fold meanwhile.
    pub fn is_staged(&self) -> bool {
        self.shared.read().staged.is_some()
    }

    /// About what a split that begins now writes before the old file is freed: its copy of the upper part, and the
    /// rewrite of the lower one. 0 once rows are being copied ahead.
    pub fn split_bytes(&self) -> u64 {
        let inner = self.shared.read();
        match &inner.staged {
            Some(staged) if lock(&staged.collected).until > 0 => 0,
            _ => inner.state.keys.stored().bytes,
        }
    }

    /// Gives that copy up, and removes its file.
    pub fn drop_stage(&self) {
        let staged = self.shared.write().staged.take();
        drop(staged);
    }

    fn begin_stage(&self, split: &Split) -> Result<bool, StageError> {
        let staged = Arc::new(Staged {
            generation: split.r#gen,
            key: split.key.clone(),
            copy: Mutex::default(),
            collected: Mutex::default(),
        });
        let former = {
            let mut inner = self.shared.write();
            inner.state.check_split(split).map_err(StageError::Refused)?;
            inner.staged.replace(staged.clone())
        };
        // Another one's file is in the way.
        drop(former);
        // An earlier stage lives on, in an heir or in the state that a snapshot has replaced. It would move or remove
        // this one's file.
        if Arc::strong_count(&self.shared.stage_path) > 1 {
            return Ok(false);
        }
        match self.unfold() {
            Ok(()) => {}
            Err(UnfoldError::Busy) => return Ok(false),
            Err(UnfoldError::Read(error)) => {
                return Err(StageError::Copy(OpenShardError::from(error).into()));
            }
        }
        let file = StageFile {
            disk: self.shared.disk.clone(),
            path: self.shared.stage_path.clone(),
        };
        let engine = file.create(self.shared.cache_bytes)?;
        let mut copy = Copied {
            next: 0,
            engine,
            file,
        };
        let points = &self.shared.failpoints;
        failpoint!(points, "shard.split.stage").map_err(|e| CreateShardError::from(OpenShardError::Io(e)))?;
        self.update_stage(&staged, &mut copy)?;
        *lock(&staged.copy) = Some(copy);
        Ok(true)
    }

    fn update_stage(&self, staged: &Staged, copy: &mut Copied) -> Result<(), StageError> {
        for _ in 0..ROUNDS_MAX {
            let Some(newest) = staged.due_revision(&self.shared.read(), copy.next)? else {
                break;
            };
            let mut slices: u64 = 0;
            while copy.next <= newest {
                let next = self.stage_slice(staged, copy);
                if let Err(StageError::Copy(CreateShardError::Open(OpenShardError::Corrupt(cause)))) = &next {
                    self.note_corruption(cause);
                }
                copy.next = next?;
                slices += 1;
                if slices.is_multiple_of(SLICES_PER_SYNC) {
                    copy.sync()?;
                }
            }
            staged.remove_collected(&copy.engine)?;
            // What comes after it is small then, and quickly synced.
            copy.sync()?;
        }
        Ok(())
    }

    /// Returns the revision to continue at.
    fn stage_slice(&self, staged: &Staged, copy: &Copied) -> Result<u64, StageError> {
        let is_held = |revision: u64, key: &[u8]| {
            *key >= *staged.key && self.shared.read().state.keys.has(key, revision)
        };
        let inner = self.shared.read();
        lock(&staged.collected).until = inner.state.revision;
        let (slice, next) =
            Slice::of_shard(inner, copy.next, SLICE_BYTES, is_held).map_err(CreateShardError::from)?;
        put_rows(
            slice.rows.into_iter().map(Ok),
            &copy.engine,
            &self.shared.failpoints,
        )?;
        // A split meanwhile took the keys out of the index, and this slice may lack rows.
        staged.check_current(&self.shared.read()).map(|()| next)
    }
}

impl Staged {
    pub(in crate::shard) fn is_for(&self, split: &Split) -> bool {
        self.generation == split.r#gen && self.key == split.key
    }

    /// Notes rows that have left the shard's index.
    pub(in crate::shard) fn note_collected(&self, gone: &[(u64, Key)]) {
        let Collected { until, rows } = &mut *lock(&self.collected);
        let copied = gone
            .iter()
            .filter(|(revision, key)| *revision <= *until && **key >= *self.key);
        rows.extend(copied.cloned());
    }

    /// Brings the rows up to those of the estate. `None`: they are gone or differ in the end, and must be copied anew.
    pub(in crate::shard) fn complete(
        &self,
        estate: &Estate,
        failpoints: &HostFailpoints,
    ) -> Result<Option<Copied>, CreateShardError> {
        let Some(copy) = lock(&self.copy).take() else {
            return Ok(None);
        };
        // Destroying the parent removes the file. That may precede the heir's write, but must not overlap it.
        let StageFile { disk, path } = &copy.file;
        if !disk.exists(path).map_err(OpenShardError::Io)? {
            return Ok(None);
        }
        self.remove_collected(&copy.engine)?;
        estate.write_rows_after(copy.next, &copy.engine, failpoints)?;
        let staged = copy.engine.read().and_then(|view| RowTable::of(&view));
        let rows = staged.map_err(OpenShardError::from)?.count();
        if rows != estate.state.keys.versions() {
            tracing::warn!(path = %copy.file.path.display(), "what was copied ahead is not what is held; copying anew");
            return Ok(None);
        }
        Ok(Some(copy))
    }

    /// Fails after a split, a merge or a snapshot.
    fn check_current(&self, inner: &Inner) -> Result<(), StageError> {
        let is_own = inner
            .staged
            .as_deref()
            .is_some_and(|staged| std::ptr::eq(staged, self));
        match is_own && inner.state.range.r#gen == self.generation {
            true => Ok(()),
            false => Err(StageError::Refused(Refusal::StaleRange)),
        }
    }

    /// The shard's revision, if a copy that stops before `next` is too far behind it.
    fn due_revision(&self, inner: &Inner, next: u64) -> Result<Option<u64>, StageError> {
        self.check_current(inner)?;
        let is_behind = next <= inner.saved_revision()
            || inner.unsaved_rows(next - 1, SLICE_BYTES).1.is_some()
            || lock(&self.collected).rows.len() > COLLECTED_ROWS_MAX;
        Ok(is_behind.then_some(inner.state.revision))
    }

    fn remove_collected(&self, engine: &Engine) -> Result<(), CreateShardError> {
        let mut rows = std::mem::take(&mut lock(&self.collected).rows);
        rows.sort_unstable();
        rows.dedup();
        if !rows.is_empty() {
            remove_row_keys(engine, rows.iter().map(|(revision, key)| row_key(*revision, key)))?;
        }
        Ok(())
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}

impl Copied {
    fn sync(&self) -> Result<(), CreateShardError> {
        self.engine.write(Durability::Synced, |_| Ok(()))
    }

    pub(in crate::shard) fn engine(&self) -> &Engine {
        &self.engine
    }

    /// Closes the file, and names it; it is removed unless it is moved away before the guard is dropped.
    pub(in crate::shard) fn close(self) -> impl AsRef<Path> {
        drop(self.engine);
        self.file
    }
}

impl StageFile {
    fn create(&self, cache_bytes: usize) -> Result<Engine, CreateShardError> {
        remove_leftover(&*self.disk, &self.path).map_err(OpenShardError::Io)?;
        Ok(create_engine(&*self.disk, &self.path, cache_bytes)?)
    }
}

impl AsRef<Path> for StageFile {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

impl Drop for StageFile {
    fn drop(&mut self) {
        // Best effort: what stays behind is removed by the next stage or at open.
        if let Err(error) = remove_leftover(&*self.disk, &self.path) {
            tracing::warn!(path = %self.path.display(), %error, "a stage's file stays behind");
        }
    }
}

impl std::fmt::Debug for Staged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Staged")
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::{ShardIdentity, ShardOptions};
    use crate::sim_disk::SimDisk;

    #[test]
    fn a_stage_that_is_dropped_late_does_not_remove_the_file_of_the_next() {
        let (disk, key) = (Arc::new(SimDisk::new(1)), Bytes::from("m"));
        let identity = ShardIdentity {
            cluster_id: "c".into(),
            shard_id: 1,
            replica_id: 1,
            start: Bytes::new(),
            end: None,
            r#gen: 1,
        };
        let store =
            ShardStore::create(disk.clone(), Path::new("/s"), identity, ShardOptions::default()).unwrap();
        assert!(store.stage_split(1, &key).unwrap());
        // As `install` does, which drops the replaced state outside the lock.
        let replaced = store.shared.write().staged.take();
        assert!(!store.stage_split(1, &key).unwrap());
        drop(replaced);
        assert!(store.stage_split(1, &key).unwrap());
        assert!(disk.exists(Path::new("/s.stage")).unwrap());
    }
}
