//! The disk as one opening of a replica uses it: failed reads are recorded, and access can be revoked.
//!
//! After one failed read, redb refuses all use of a file until it is opened again. Every read of a replica's
//! file, and of the temporary files beside it, passes through here, so its owner learns of a failure
//! whichever task has met it.
//!
//! Requests and tasks may hold a store long after its replica has stopped. Revoking cuts them off as the end
//! of their process would, so the file can be opened again without waiting for them.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use rustix::io::Errno;
use storage::disk::{BlockFile, Disk, OpenMode};

/// A cheap handle.
#[derive(Debug, Clone)]
pub(crate) struct ReplicaDisk {
    disk: Arc<dyn Disk>,
    access: Arc<Access>,
}

#[derive(Debug, Default)]
struct Access {
    /// Each operation holds it for reading, so none is in progress once it is set.
    is_revoked: RwLock<bool>,
    failure: OnceLock<ReadFailure>,
}

/// The first read that failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("a read failed: {cause}")]
pub struct ReadFailure {
    cause: String,
    /// The file ends before the bytes that were asked for.
    pub(crate) is_truncated: bool,
}

/// Whether the device has failed a read. A simulated power cut has the kind `Other`.
pub(crate) fn is_device_error(error: &io::Error) -> bool {
    use ErrorKind::{NotFound, Other, PermissionDenied, UnexpectedEof};
    !matches!(error.kind(), NotFound | Other | PermissionDenied | UnexpectedEof)
}

pub(crate) fn is_eio(error: &io::Error) -> bool {
    Errno::from_io_error(error) == Some(Errno::IO)
}

impl ReplicaDisk {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            disk,
            access: Arc::default(),
        }
    }

    pub(crate) fn failure(&self) -> Option<&ReadFailure> {
        self.access.failure.get()
    }

    /// Takes on the failure of a merge's source, if it has one. For a target that could not copy its rows.
    pub(crate) fn share_failure_of(&self, source: &Self) {
        if let Some(failure) = source.failure() {
            self.access.failure.get_or_init(|| ReadFailure {
                cause: format!("{}, in the shard that it absorbs", failure.cause),
                is_truncated: false,
            });
        }
    }

    /// Makes every later operation fail, also on open files. Blocks until those in progress have ended.
    pub(crate) fn revoke(&self) {
        *self
            .access
            .is_revoked
            .write()
            .unwrap_or_else(PoisonError::into_inner) = true;
    }
}

impl Access {
    fn run<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let is_revoked = self.is_revoked.read().unwrap_or_else(PoisonError::into_inner);
        match *is_revoked {
            true => Err(io::Error::other("the replica is closed")),
            false => operation(),
        }
    }

    fn read<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.run(operation).inspect_err(|error| {
            let is_truncated = error.kind() == ErrorKind::UnexpectedEof;
            // Seeded bug B193: a failed read is not recorded.
            if (is_truncated || is_device_error(error)) && !storage::seeded_bug::is_on("B193") {
                self.record(error, is_truncated);
            }
        })
    }

    /// For `open` and `stat`, whose other errors, such as a lack of descriptors, say nothing of the file.
    fn look_up<T>(&self, operation: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.run(operation).inspect_err(|error| {
            if is_eio(error) {
                self.record(error, false);
            }
        })
    }

    fn record(&self, error: &io::Error, is_truncated: bool) {
        self.failure.get_or_init(|| ReadFailure {
            cause: error.to_string(),
            is_truncated,
        });
    }
}

impl Disk for ReplicaDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn BlockFile>> {
        let file = match mode {
            OpenMode::Existing => self.access.look_up(|| self.disk.open(path, mode))?,
            _ => self.access.run(|| self.disk.open(path, mode))?,
        };
        Ok(Box::new(ReplicaFile {
            file,
            access: self.access.clone(),
        }))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.access.read(|| self.disk.read(path))
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.access.run(|| self.disk.replace(path, content))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.access.run(|| self.disk.rename(from, to))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.access.run(|| self.disk.remove(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.access.run(|| self.disk.list(dir))
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.access.look_up(|| self.disk.exists(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.access.run(|| self.disk.create_dir_all(dir))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.access.run(|| self.disk.sync_dir(dir))
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.access.run(|| self.disk.lock_exclusive(path))
    }

    fn taken_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.taken_bytes(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_bytes(path)
    }

    fn volume_bytes(&self, path: &Path) -> Option<u64> {
        self.disk.volume_bytes(path)
    }
}

#[derive(Debug)]
struct ReplicaFile {
    file: Box<dyn BlockFile>,
    access: Arc<Access>,
}

impl BlockFile for ReplicaFile {
    fn len(&self) -> io::Result<u64> {
        self.access.read(|| self.file.len())
    }

    fn taken_bytes(&self) -> io::Result<u64> {
        self.file.taken_bytes()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.access.read(|| self.file.read(offset, out))
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.access.run(|| self.file.write(offset, bytes))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.access.run(|| self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.access.run(|| self.file.allocate(len))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.access.run(|| self.file.sync_data())
    }

    fn sync_in_turn(&self) -> io::Result<()> {
        self.access.run(|| self.file.sync_in_turn())
    }

    fn uncache(&self, offsets: Range<u64>) {
        self.file.uncache(offsets);
    }
}

#[cfg(test)]
mod tests {
    use storage::sim_disk::SimDisk;

    use super::*;

    fn with_a_file() -> (SimDisk, ReplicaDisk, Box<dyn BlockFile>) {
        let simulated = SimDisk::new(1);
        let disk = ReplicaDisk::new(Arc::new(simulated.clone()));
        let file = disk.open(Path::new("/f"), OpenMode::CreateNew).unwrap();
        file.write(0, b"old").unwrap();
        (simulated, disk, file)
    }

    #[test]
    fn a_failed_read_is_recorded_and_a_failed_sync_is_not() {
        let (simulated, disk, file) = with_a_file();
        simulated.fail_sync(1);
        file.sync_data().unwrap_err();
        assert!(disk.failure().is_none());
        simulated.fail_reads("/f", 1);
        file.read(0, &mut [0]).unwrap_err();
        file.read(0, &mut [0]).unwrap();
        assert!(disk.failure().is_some_and(|failure| !failure.is_truncated));
    }

    #[test]
    fn a_revoked_handle_neither_reads_nor_changes_the_file() {
        let (simulated, disk, file) = with_a_file();
        disk.revoke();
        file.read(0, &mut [0]).unwrap_err();
        file.write(0, b"new").unwrap_err();
        file.set_len(0).unwrap_err();
        disk.rename(Path::new("/f"), Path::new("/g")).unwrap_err();
        disk.remove(Path::new("/f")).unwrap_err();
        assert_eq!(simulated.read(Path::new("/f")).unwrap(), b"old");
    }
}
