//! The directory of a backup in progress, which ends up whole or absent.
//!
//! The manifest's temporary file is created first and stays locked. It marks the directory as an unfinished backup
//! until the rename that completes it. So a run that finds the file unlocked knows that a killed run wrote the files
//! beside it. Only files with a backup's names are ever removed.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::create::{CreateError, failed};
use crate::manifest::{NAME, TEMPORARY_NAME};

/// Removes the backup's files when it is dropped, unless the manifest has been written.
pub(crate) struct Unfinished {
    directory: PathBuf,
    /// The directories that did not exist before, innermost first.
    created: Vec<PathBuf>,
    _lock: File,
}

impl Unfinished {
    /// Claims a directory that is absent, empty, or left by a killed run.
    pub(crate) fn begin(directory: &Path) -> Result<Self, CreateError> {
        let unwritable = |error| failed(directory, error);
        let is_absent = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
        let created = Vec::from_iter(directory.ancestors().take_while(is_absent).map(Path::to_owned));
        crate::private::create_private_directory(directory).map_err(unwritable)?;
        check_vacant(directory)?;
        let marker = directory.join(TEMPORARY_NAME);
        let mut options = File::options();
        let lock = options.append(true).create(true).mode(0o600).open(&marker);
        let lock = lock.map_err(unwritable)?;
        // A file system without locks only loses the protection from a concurrent run.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(CreateError::InProgress {
                folder: directory.to_owned(),
            });
        }
        // Another run may have finished since the first check.
        check_vacant(directory).inspect_err(|_| drop(fs::remove_file(&marker)))?;
        remove_data_files(directory).map_err(unwritable)?;
        Ok(Self {
            directory: directory.to_owned(),
            created,
            _lock: lock,
        })
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        // The marker goes last, so that the next run removes whatever stays.
        if !self.directory.join(NAME).exists() && remove_data_files(&self.directory).is_ok() {
            drop(fs::remove_file(self.directory.join(TEMPORARY_NAME)));
            drop(self.created.iter().try_for_each(fs::remove_dir));
        }
    }
}

fn check_vacant(directory: &Path) -> Result<(), CreateError> {
    let names = crate::verify::names(directory).map_err(|error| failed(directory, error))?;
    let has = |wanted: &str| names.iter().any(|name| name == wanted);
    let is_ours = |name: &String| name == TEMPORARY_NAME || is_data_file(name);
    let folder = directory.to_owned();
    if has(NAME) {
        Err(CreateError::Exists { folder })
    } else if names.is_empty() || has(TEMPORARY_NAME) && names.iter().all(is_ours) {
        Ok(())
    } else {
        Err(CreateError::NotEmpty { folder })
    }
}

fn remove_data_files(directory: &Path) -> std::io::Result<()> {
    let names = crate::verify::names(directory)?;
    let mut ours = names.iter().filter(|name| is_data_file(name));
    ours.try_for_each(|name| fs::remove_file(directory.join(name)))
}

fn is_data_file(name: &str) -> bool {
    let is_number = |text: &str| text.parse::<u64>().is_ok();
    match name
        .rsplit_once('.')
        .map(|(stem, extension)| (stem.split_once('-'), extension))
    {
        Some((Some(("shard" | "range", number)), "frames")) => is_number(number),
        Some((Some(("keyspace", rest)), "snapshot" | "changes")) => {
            rest.split_once('-').is_some_and(|(shard, _)| is_number(shard))
        }
        _ => name == crate::settings::NAME,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn touch(directory: &Path, names: &[&str]) {
        names
            .iter()
            .for_each(|name| fs::write(directory.join(name), "x").unwrap());
    }

    fn names(directory: &Path) -> Vec<String> {
        let mut names = crate::verify::names(directory).unwrap();
        names.sort();
        names
    }

    #[test]
    fn a_failed_backup_removes_only_what_it_wrote() {
        let temp = tempfile::tempdir().unwrap();
        let directory = temp.path().join("a/b");
        let unfinished = Unfinished::begin(&directory).unwrap();
        touch(
            &directory,
            &["shard-1.frames", "keyspace-2-a.b.snapshot", "settings.json"],
        );
        assert!(matches!(
            Unfinished::begin(&directory),
            Err(CreateError::InProgress { .. })
        ));
        assert_eq!(names(&directory).len(), 4);
        drop(unfinished);
        assert_eq!(names(temp.path()), [""; 0]);

        let unfinished = Unfinished::begin(&directory).unwrap();
        touch(&directory, &["range-0.frames", "shard-notes.frames"]);
        drop(unfinished);
        assert_eq!(names(&directory), ["shard-notes.frames"]);
    }

    #[test]
    fn only_a_killed_backup_is_taken_over() {
        for (present, is_taken) in [
            (&[TEMPORARY_NAME, "shard-1.frames"][..], true),
            (&[TEMPORARY_NAME, "shard-1.frames", "notes"], false),
            (&["settings.json"], false),
            (&[NAME, "shard-1.frames"], false),
        ] {
            let temp = tempfile::tempdir().unwrap();
            touch(temp.path(), present);
            let begun = Unfinished::begin(temp.path());
            let left = if is_taken { &present[..1] } else { present };
            assert_eq!(
                (begun.is_ok(), names(temp.path()).len()),
                (is_taken, left.len()),
                "{present:?}"
            );
        }
    }
}
