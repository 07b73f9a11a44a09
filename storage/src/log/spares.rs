//! Spares: files of segments that have left the log, kept for those that begin next.
//!
//! A frame that is written over old bytes changes no metadata, so its sync waits for nothing else; and a file system that
//! frees no blocks has none to tell its disk of. Spares are used before a new file is made, so with them the log takes no
//! more of the disk than it has taken before.
//!
//! What must hold: nobody has a spare open, and nothing in one counts. Those of an earlier run are removed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use crate::disk::Disk;

const EXTENSION: &str = "spare";

/// The spares of a log.
#[derive(Debug)]
pub(super) struct Spares {
    disk: Arc<dyn Disk>,
    count_max: u64,
    /// Never locked while the disk is waited for.
    paths: Mutex<Vec<PathBuf>>,
    /// The fewest that there were since [`Spares::release_unused`].
    unused: AtomicUsize,
}

impl Spares {
    pub(super) fn new(disk: Arc<dyn Disk>, count_max: u64) -> Self {
        Self {
            disk,
            count_max,
            paths: Mutex::default(),
            unused: AtomicUsize::new(0),
        }
    }

    /// Makes a spare of a segment's file that nobody has open, or removes it if there are enough. Its name is durably gone.
    pub(super) fn offer(&self, segment: &Path) -> io::Result<()> {
        let spare = segment.with_extension(EXTENSION);
        if self.paths().len() as u64 >= self.count_max {
            return self.disk.remove(segment);
        }
        match self.disk.rename(segment, &spare) {
            // A name takes space too.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => self.disk.remove(segment),
            renamed => renamed.map(|()| self.paths().push(spare)),
        }
    }

    /// A spare, which is the caller's from now on.
    pub(super) fn take(&self) -> Option<PathBuf> {
        let mut paths = self.paths();
        let spare = paths.pop();
        self.unused.fetch_min(paths.len(), Ordering::Relaxed);
        spare
    }

    /// Removes all but one of those that were not needed since the last call.
    pub(super) fn release_unused(&self) -> io::Result<()> {
        let unused = self.unused.swap(self.paths().len(), Ordering::Relaxed);
        (1..unused)
            .map_while(|_| self.take())
            .try_for_each(|spare| self.disk.remove(&spare))
    }

    /// Removes all that there are now.
    pub(super) fn release(&self) -> io::Result<()> {
        std::iter::from_fn(|| self.take()).try_for_each(|spare| self.disk.remove(&spare))
    }

    fn paths(&self) -> MutexGuard<'_, Vec<PathBuf>> {
        self.paths.lock().expect("no panic under this lock")
    }
}

/// Removes the spares that an earlier run left in a log's folder.
pub(super) fn remove_leftovers(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let mut paths = disk.list(dir)?;
    paths.retain(|path| path.extension().is_some_and(|end| end == EXTENSION));
    paths.iter().try_for_each(|spare| disk.remove(spare))
}
