//! The private temporary directory that streams and copies of data directories pass through.

use std::fs::{File, Permissions};
use std::io::{self, BufReader, IsTerminal};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

use super::BackupError;
use crate::backup::unpack;
use crate::verbs::VerbError;

/// Stands for standard input or output.
pub(super) const STDIO: &str = "-";

/// Made on first use. It holds unencrypted data, so it is also removed when a signal ends the process.
#[derive(Default)]
pub(super) struct Scratch(Option<TempDir>);

impl Scratch {
    pub(super) fn path(&mut self) -> Result<&Path, BackupError> {
        let directory = self
            .0
            .take()
            .map_or_else(create, Ok)
            .map_err(BackupError::Scratch)?;
        Ok(self.0.insert(directory).path())
    }

    /// The directories of the backups at `paths`. Whatever is not a directory is unpacked as a stream.
    pub(super) fn directories(&mut self, paths: &[PathBuf]) -> Result<Vec<PathBuf>, VerbError> {
        let mut directories = Vec::new();
        for path in paths {
            refuse_url(path)?;
            let found = if path.as_os_str() == STDIO {
                refuse_terminal(&io::stdin())?;
                unpack(io::stdin().lock(), self.path()?)
            } else {
                let file = File::open(path).map_err(VerbError::in_file(path))?;
                match path.is_dir() {
                    true => Ok(vec![path.clone()]),
                    false => unpack(BufReader::new(file), self.path()?),
                }
            };
            directories.extend(found.map_err(|error| BackupError::Stream(path.clone(), error))?);
        }
        Ok(directories)
    }
}

/// `s3://bucket/daily` is also a valid relative path.
pub(super) fn refuse_url(path: &Path) -> Result<(), BackupError> {
    let is_in_scheme = |c: char| c.is_ascii_alphanumeric() || "+-.".contains(c);
    match path.to_string_lossy().split_once("://") {
        Some((scheme, _)) if scheme.chars().all(is_in_scheme) => Err(BackupError::Url(scheme.to_owned())),
        _ => Ok(()),
    }
}

pub(super) fn refuse_terminal(stream: &impl IsTerminal) -> Result<(), BackupError> {
    (!stream.is_terminal()).then_some(()).ok_or(BackupError::Terminal)
}

fn create() -> io::Result<TempDir> {
    // Before the directory exists, so that no signal comes between the two.
    let optional = [SignalKind::hangup(), SignalKind::quit()]
        .into_iter()
        .filter(|kind| is_fatal(*kind));
    let mut handlers = Vec::new();
    for kind in optional.chain([SignalKind::interrupt(), SignalKind::terminate()]) {
        handlers.push((kind, signal(kind)?));
    }
    let directory = tempfile::Builder::new()
        .prefix("godwit-backup-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?;
    for (kind, mut signals) in handlers {
        let path = directory.path().to_owned();
        // In a task, because the command may be blocked on a pipe.
        tokio::spawn(async move {
            if signals.recv().await.is_some() {
                drop(std::fs::remove_dir_all(path));
                std::process::exit(128 + kind.as_raw_value());
            }
        });
    }
    Ok(directory)
}

/// Whether a signal is known not to be ignored. A handler for an ignored one would undo `nohup`.
fn is_fatal(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    ignored.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) == 0)
}
