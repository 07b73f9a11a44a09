//! What a survivor had, as another replica's state.
//!
//! For a shard that lost its majority: the newest checkpoint of a survivor, which is closed for good, is copied into a
//! file beside the name of a replica with a fresh id ([`ShardStore::copy_survivor`]). There the survivor goes on from its
//! log as it would have in its own file, also with what that asks of it itself, such as a split. Once it is checkpointed,
//! the file is made over to the fresh replica and given its name ([`ShardStore::make_over`]). A crash at any moment
//! leaves the whole replica or none; the survivor's own file is only read, so if this comes to nothing, all that it had
//! is still there.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::Disk;
use crate::engine::{Durability, ReadEngineError, WriteEngineError};
use crate::shard::copy::copy_records;
use crate::shard::file::{OpenShardError, check_owner, read_checkpoint, read_identity, write_meta};
use crate::shard::folder::{beside, create_engine, move_into_place, open_engine, remove_leftover};
use crate::shard::reshard::division::Division;
use crate::shard::reshard::merge::Absorb;
use crate::shard::reshard::split::Split;
use crate::shard::rewrite::RewriteError;
use crate::shard::store::{ShardIdentity, ShardOptions, ShardStore, owner};

/// Why a survivor's state did not become another replica's. There is nothing of it under that one's name.
#[derive(Debug, thiserror::Error)]
pub enum SurvivorError {
    /// The survivor's file, or the copy, cannot be used.
    #[error(transparent)]
    Open(#[from] OpenShardError),
    /// The copy could not be made.
    #[error(transparent)]
    Copy(#[from] RewriteError),
    /// The copy did not get its name.
    #[error("the copy cannot be moved into place: {0}")]
    Place(#[source] io::Error),
}

impl From<ReadEngineError> for SurvivorError {
    fn from(error: ReadEngineError) -> SurvivorError {
        SurvivorError::Open(error.into())
    }
}

impl From<WriteEngineError> for SurvivorError {
    fn from(error: WriteEngineError) -> SurvivorError {
        SurvivorError::Copy(error.into())
    }
}

impl ShardStore {
    /// Copies the newest checkpoint in `from`, the file of `survivor`, beside `to`, and opens the copy as the survivor's.
    /// Nobody may have `from` open. What an earlier attempt left behind is overwritten.
    ///
    /// # Errors
    /// When the survivor's file is damaged or another's, or the copy cannot be made or does not read back.
    pub fn copy_survivor(
        disk: Arc<dyn Disk>,
        survivor: &ShardIdentity,
        from: &Path,
        to: &Path,
        options: ShardOptions,
    ) -> Result<ShardStore, SurvivorError> {
        let unnamed = unnamed(to);
        copy(&*disk, survivor, from, &unnamed, &options)?;
        Ok(ShardStore::open(disk, &unnamed, survivor, options)?)
    }

    /// As [`Self::prepare_absorb`], for a copy whose log is replayed outside of its group.
    ///
    /// # Errors
    /// When `absorbed` is not the frozen shard, or a file fails.
    pub fn prepare_absorb_in_copy(&self, absorb: &Absorb, absorbed: &ShardStore) -> io::Result<()> {
        // A merge starts from a checkpoint. The copy is never opened at this one, so it needs no mark.
        let capture = self.capture(Bytes::new()).map_err(io::Error::other)?;
        capture.write().map_err(io::Error::other)?;
        self.prepare_absorb(absorb, absorbed).map_err(io::Error::other)
    }

    /// Drops the keys from `end` on, which belong to other shards after a split that the survivor has missed. It is no
    /// log entry, so it is only for a copy that starts a new group.
    pub fn truncate_survivor(&self, end: &Bytes) {
        let mut inner = self.shared.write();
        let split = Split {
            r#gen: inner.state.range.r#gen,
            key: end.clone(),
            ..Split::default()
        };
        if inner.state.check_split(&split).is_ok() {
            // Nobody waits for the copy's lock.
            crate::slice::guard::allow(usize::MAX);
            inner.split(&split, &mut Division::of(&split), self.shared.owner.replica_id);
            inner.state.range.r#gen = split.r#gen;
        }
    }

    /// Makes the copy beside `to`, which has been checkpointed and closed, the file of `replica`, durably and at once.
    ///
    /// # Errors
    /// When it cannot be read or written. Whether it has its name is not known after [`SurvivorError::Place`].
    pub fn make_over(
        disk: &dyn Disk,
        survivor: &ShardIdentity,
        replica: &ShardIdentity,
        to: &Path,
        options: &ShardOptions,
    ) -> Result<(), SurvivorError> {
        let unnamed = unnamed(to);
        let engine = open_engine(disk, &unnamed, options.cache_bytes)?;
        let view = engine.read()?;
        check_owner(&read_identity(&view)?, &owner(survivor))?;
        let checkpoint = read_checkpoint(&view)?;
        drop(view);
        engine.write(Durability::Synced, |tx| {
            write_meta(tx, &owner(replica), &checkpoint)
        })?;
        drop(engine);
        move_into_place(disk, &unnamed, to).map_err(SurvivorError::Place)
    }
}

fn unnamed(path: &Path) -> PathBuf {
    beside(path, "survivor")
}

fn copy(
    disk: &dyn Disk,
    survivor: &ShardIdentity,
    from: &Path,
    to: &Path,
    options: &ShardOptions,
) -> Result<(), SurvivorError> {
    let source = open_engine(disk, from, options.cache_bytes)?;
    let source = source.read()?;
    check_owner(&read_identity(&source)?, &owner(survivor))?;
    let checkpoint = read_checkpoint(&source)?;
    remove_leftover(disk, to).map_err(OpenShardError::Io)?;
    let target = create_engine(disk, to, options.cache_bytes)?;
    copy_records(&source, &checkpoint, &target, &options.failpoints)?;
    target.write(Durability::Synced, |tx| {
        write_meta(tx, &owner(survivor), &checkpoint)
    })?;
    Ok(())
}
