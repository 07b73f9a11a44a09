//! A disk that waits for space instead of failing, and repeats a failed read.
//!
//! NOSPACE stops clients from filling the volume, but another program can. A write that failed for lack of space
//! is safe to repeat, so the WAL and checkpoints wait until there is room or the host is asked to stop. A failed
//! sync is never repeated. Optional copies fail at once, since waiting would hold on to their space.
//!
//! Network volumes fail a read now and then. One that is passed on costs a replica's restart, or the host if
//! it was of the WAL.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use storage::disk::{BlockFile, Disk, OpenMode, was_refused_for_space};
use tokio_util::sync::CancellationToken;

use crate::replica_disk::is_device_error;

const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Before each repetition of a read. They are short, since the reader may hold a shard's lock.
const READ_PAUSES: [Duration; 2] = [Duration::ZERO, Duration::from_millis(50)];
/// Extensions of files whose writers recover from a failure.
const OPTIONAL: [&str; 4] = ["import", "rewrite", "stage", "survivor"];

#[derive(Debug, Clone)]
pub(crate) struct PatientDisk {
    pub(crate) disk: Arc<dyn Disk>,
    /// The directories of the WAL and the replicas, which only blocking threads write to.
    pub(crate) directories: Arc<[PathBuf]>,
    pub(crate) shutdown: CancellationToken,
}

impl PatientDisk {
    fn retry<T>(&self, path: &Path, attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut has_waited = false;
        loop {
            match attempt() {
                Err(error) if self.should_wait(path, &error) => {
                    if !std::mem::replace(&mut has_waited, true) {
                        tracing::error!(path = %path.display(), "the disk is full: waiting for space");
                    }
                    std::thread::sleep(RETRY_PAUSE);
                }
                done => return done,
            }
        }
    }

    fn should_wait(&self, path: &Path, error: &io::Error) -> bool {
        // A finished copy is renamed to the replica's file while it is open.
        let is_optional = || {
            OPTIONAL.iter().any(|end| path.extension() == Some(end.as_ref()))
                && self.disk.exists(path).unwrap_or(true)
        };
        matches!(
            error.kind(),
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        ) && self
            .directories
            .iter()
            .any(|directory| path.starts_with(directory))
            && !self.shutdown.is_cancelled()
            && !is_optional()
    }
}

fn read_patiently<T>(path: &Path, mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for pause in READ_PAUSES {
        match attempt() {
            Err(error) if is_device_error(&error) => {
                tracing::warn!(path = %path.display(), %error, "a read failed: trying again");
                std::thread::sleep(pause);
            }
            done => return done,
        }
    }
    attempt()
}

impl Disk for PatientDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn BlockFile>> {
        Ok(Box::new(PatientFile {
            file: self.retry(path, || self.disk.open(path, mode))?,
            path: path.to_owned(),
            disk: self.clone(),
        }))
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.retry(path, || self.disk.replace(path, content))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        read_patiently(path, || self.disk.read(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let has_extension = |path: &Path, end: &str| path.extension() == Some(end.as_ref());
        // These callers do without the new name.
        if has_extension(from, "rewrite") || has_extension(to, "spare") || has_extension(to, "damaged") {
            return self.disk.rename(from, to);
        }
        self.retry(to, || match self.disk.rename(from, to) {
            Err(error) if was_refused_for_space(&*self.disk, from, &error) => Err(error),
            outcome => Ok(outcome),
        })?
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        self.disk.list(dir)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.disk.create_dir_all(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn lock_exclusive(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.disk.lock_exclusive(path)
    }

    fn taken_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.taken_bytes(path)
    }

    fn volume_bytes(&self, path: &Path) -> Option<u64> {
        self.disk.volume_bytes(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.disk.free_bytes(path)
    }
}

#[derive(Debug)]
struct PatientFile {
    file: Box<dyn BlockFile>,
    path: PathBuf,
    disk: PatientDisk,
}

impl BlockFile for PatientFile {
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.disk.retry(&self.path, || self.file.write(offset, bytes))
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.disk.retry(&self.path, || self.file.set_len(len))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        self.disk.retry(&self.path, || self.file.allocate(len))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        read_patiently(&self.path, || self.file.read(offset, out))
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn taken_bytes(&self) -> io::Result<u64> {
        self.file.taken_bytes()
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_in_turn(&self) -> io::Result<()> {
        self.file.sync_in_turn()
    }

    fn uncache(&self, offsets: Range<u64>) {
        self.file.uncache(offsets);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::io::ErrorKind::{Other, StorageFull};

    use storage::disk::RealDisk;
    use storage::sim_disk::SimDisk;

    use super::*;

    #[test]
    fn a_read_is_tried_three_times() {
        let simulated = SimDisk::new(1);
        let disk = PatientDisk {
            disk: Arc::new(simulated.clone()),
            directories: Arc::default(),
            shutdown: CancellationToken::new(),
        };
        let file = disk.open(Path::new("/f"), OpenMode::CreateNew).unwrap();
        file.write(0, b"x").unwrap();
        let survives = |failures| {
            simulated.fail_reads("/f", failures);
            file.read(0, &mut [0]).is_ok()
        };
        assert_eq!([2, 3].map(survives), [true, false]);
    }

    #[test]
    fn only_essential_files_wait_and_only_for_space() {
        let root = tempfile::tempdir().unwrap();
        let disk = PatientDisk {
            disk: Arc::new(RealDisk),
            directories: [root.path().to_owned()].into(),
            shutdown: CancellationToken::new(),
        };
        let survives = |name: &str, kind: io::ErrorKind| {
            let first = Cell::new(Err(kind.into()));
            disk.retry(&root.path().join(name), || first.replace(Ok(())))
                .is_ok()
        };
        std::fs::write(root.path().join("s1-r2.rewrite"), "").unwrap();
        assert!(survives("s1-r2", StorageFull));
        assert!(!survives("s1-r2", Other));
        assert!(!survives("s1-r2.rewrite", StorageFull));
        assert!(!survives("/elsewhere", StorageFull));
        disk.shutdown.cancel();
        assert!(!survives("s1-r2", StorageFull));
    }
}
