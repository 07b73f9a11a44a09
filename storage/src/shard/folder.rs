//! A replica's file in its folder: how it is made, opened and replaced, and the temporary files beside it.
//!
//! What is in the file is `file`'s affair.

use std::io;
use std::path::{Path, PathBuf};

use super::file::OpenShardError;
use crate::disk::{Disk, OpenMode};
use crate::engine::{Draft, Engine, EngineOptions};
use crate::holes::SparseFile;
use crate::seeded_bug;

/// The path of a temporary file for `path`.
pub(crate) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".");
    name.push(suffix);
    PathBuf::from(name)
}

/// Removes what interrupted creations, imports and rewrites left behind.
pub(crate) fn remove_leftovers(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let mut suffixes = ["new", "import", "rewrite", "survivor", "stage"].into_iter();
    suffixes.try_for_each(|suffix| remove_leftover(disk, &beside(path, suffix)))
}

/// Removes a file, if it is there.
pub(crate) fn remove_leftover(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if !disk.exists(path)? {
        return Ok(());
    }
    match disk.remove(path) {
        // A temporary file's owner may remove it while the replica is destroyed.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

pub(crate) fn create_engine(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
) -> Result<Engine, OpenShardError> {
    let file = disk.open(path, OpenMode::CreateNew).map_err(OpenShardError::Io)?;
    Ok(Engine::open(file, engine_options(cache_bytes))?)
}

/// An engine whose file takes no space for the unused parts of large pages.
pub(crate) fn create_sparse(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
) -> Result<Engine, OpenShardError> {
    let file = disk.open(path, OpenMode::CreateNew).map_err(OpenShardError::Io)?;
    Ok(Engine::open(
        Box::new(SparseFile::new(file)),
        engine_options(cache_bytes),
    )?)
}

/// An engine for [`move_into_place`]. Without this the file of an empty shard is synced seven times, and hundreds of new
/// shards take ten seconds.
pub(crate) fn create_draft(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
    draft: Draft,
) -> Result<Engine, OpenShardError> {
    let file = disk.open(path, OpenMode::CreateNew).map_err(OpenShardError::Io)?;
    let options = EngineOptions {
        draft: Some(draft),
        ..engine_options(cache_bytes)
    };
    Ok(Engine::open(file, options)?)
}

/// Opens a file that was just written, or of which whatever can be read is wanted.
pub(crate) fn open_engine(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
) -> Result<Engine, OpenShardError> {
    open(disk, path, engine_options(cache_bytes))
}

/// Opens a file that has been at rest, if each of its pages is as it was written. Reading all rows in their order does not show
/// that: it passes by the keys of branches, by which rows are looked up, and by the record of which pages are free.
pub(crate) fn open_verified(
    disk: &dyn Disk,
    path: &Path,
    cache_bytes: usize,
) -> Result<Engine, OpenShardError> {
    let options = EngineOptions {
        // Seeded bug B19: page checksums are ignored too, or they would hide the mistake in the records.
        verify_on_open: !seeded_bug::is_on("B19"),
        ..engine_options(cache_bytes)
    };
    open(disk, path, options)
}

/// Puts a closed file in the place of another, durably and at once.
pub(crate) fn move_into_place(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    // Closing an engine writes its header; a rename vouches for synced content only.
    disk.open(from, OpenMode::Existing)?.sync_data()?;
    disk.rename(from, to)
}

fn open(disk: &dyn Disk, path: &Path, options: EngineOptions) -> Result<Engine, OpenShardError> {
    if !disk.exists(path).map_err(OpenShardError::Io)? {
        return Err(OpenShardError::Missing);
    }
    let file = disk.open(path, OpenMode::Existing).map_err(OpenShardError::Io)?;
    // The engine would make a database of an empty file.
    if file.is_empty().map_err(OpenShardError::Io)? {
        return Err(OpenShardError::Corrupt("the file is empty".into()));
    }
    Ok(Engine::open(file, options)?)
}

/// Commits have two phases, so that damage to the newest is an error: after one phase it would pass for a torn write, and the
/// file would open at the checkpoint before.
fn engine_options(cache_bytes: usize) -> EngineOptions {
    EngineOptions {
        cache_bytes,
        quick_repair: true,
        verify_on_open: false,
        draft: None,
    }
}
