//! The private temporary directory that streams, restore points and copies of data directories pass through.
//!
//! It holds unencrypted data, so it is also removed when a signal ends the process. Its owner keeps it locked, and the
//! next command removes one that SIGKILL has left.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tempfile::TempDir;

use crate::{BackupError, signals};

const PREFIX: &str = "godwit-backup-";
/// Created once the directory is locked. Those of earlier releases are never locked, and lack it.
const LOCKED: &str = "locked";

type Doomed = Arc<Mutex<Option<PathBuf>>>;

/// A job's temporary directory, made on first use.
pub struct Scratch {
    parent: PathBuf,
    /// How long the job has to end by itself after a signal.
    grace: Duration,
    made: Option<(TempDir, File)>,
    /// What a signal removes; `None` until signals are caught.
    doomed: Option<Doomed>,
}

impl Scratch {
    /// Below `parent`, or the system's temporary directory. A signal ends the process after `grace`.
    pub fn new(parent: Option<PathBuf>, grace: Duration) -> Self {
        Self {
            parent: parent.unwrap_or_else(std::env::temp_dir),
            grace,
            made: None,
            doomed: None,
        }
    }

    /// Makes the directory if it does not exist yet.
    pub fn path(&mut self) -> Result<&Path, BackupError> {
        let made = self.made.take().map_or_else(|| self.create(), Ok);
        Ok(self.made.insert(made.map_err(BackupError::Scratch)?).0.path())
    }

    /// Runs `cleanup` before a signal ends the process. Must precede the first use of the directory.
    pub(crate) fn on_signal(&mut self, cleanup: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        let (signal, grace) = (signals::first()?, self.grace);
        let doomed = self.doomed.get_or_insert_default().clone();
        // In a task, because the command may be blocked on a pipe.
        tokio::spawn(async move {
            let number = signal.await;
            cleanup.await;
            tokio::time::sleep(grace).await;
            let path = doomed.lock().unwrap_or_else(PoisonError::into_inner);
            drop(path.as_ref().map(fs::remove_dir_all));
            std::process::exit(128 + number);
        });
        Ok(())
    }

    fn create(&mut self) -> io::Result<(TempDir, File)> {
        if self.doomed.is_none() {
            self.on_signal(async {})?;
        }
        // Locked before the directory exists, so that no signal comes between the two.
        let doomed = self.doomed.get_or_insert_default();
        let mut doomed = doomed.lock().unwrap_or_else(PoisonError::into_inner);
        godwit_backup::create_private_directory(&self.parent)?;
        remove_abandoned(&self.parent);
        let directory = tempfile::Builder::new()
            .prefix(PREFIX)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(&self.parent)?;
        let lock = File::open(&directory)?;
        if lock.lock().is_ok() {
            File::create(directory.path().join(LOCKED))?;
        }
        *doomed = Some(directory.path().to_owned());
        Ok((directory, lock))
    }
}

fn remove_abandoned(parent: &Path) {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.metadata().is_ok_and(|it| it.is_dir() && it.uid() == user)
            && path.join(LOCKED).exists()
            && File::open(&path).is_ok_and(|directory| directory.try_lock().is_ok())
        {
            drop(fs::remove_dir_all(path));
        }
    }
}
