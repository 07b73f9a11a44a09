//! Files that reports are written to: each holds a whole report, whatever ends the program.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::Serialize;

/// Whether a file can be put in the place of what is there. Into a pipe, a device or a link one writes.
fn is_replaceable(file: &Path) -> bool {
    match file.symlink_metadata() {
        Ok(found) => found.is_file(),
        Err(_) => true,
    }
}

/// What is written before it takes a file's place.
fn part_of(file: &Path) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

/// Fails if a file cannot be written; it stays as it is.
pub(crate) fn check(file: &Path) -> anyhow::Result<()> {
    let tried = match is_replaceable(file) {
        true => File::create(part_of(file)).and_then(|_| fs::remove_file(part_of(file))),
        false => File::options().append(true).open(file).map(drop),
    };
    tried.with_context(|| format!("{} cannot be written", file.display()))
}

/// Writes a file, whole or not at all where that is possible.
pub(crate) fn write(file: &Path, content: &str) -> anyhow::Result<()> {
    let written = match is_replaceable(file) {
        true => fs::write(part_of(file), content).and_then(|()| fs::rename(part_of(file), file)),
        false => fs::write(file, content),
    };
    written.with_context(|| file.display().to_string())
}

/// Writes a report, if it is to go into a file.
pub(crate) fn write_json(file: Option<&Path>, report: &impl Serialize) -> anyhow::Result<()> {
    match file {
        Some(file) => write(file, &(serde_json::to_string_pretty(report)? + "\n")),
        None => Ok(()),
    }
}

/// Writes a report that is still to grow; not into what cannot take it back.
fn keep_json(file: Option<&Path>, report: &impl Serialize) -> anyhow::Result<()> {
    write_json(file.filter(|file| is_replaceable(file)), report)
}

/// The same, but an error is only printed: it must not end a long run.
pub(crate) fn try_keep_json(file: Option<&Path>, report: &impl Serialize) {
    if let Err(e) = keep_json(file, report) {
        eprintln!("bench: {e:#}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_written_is_told_before_there_is_anything_to_write() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("report");
        check(&file).unwrap();
        assert!(!file.exists(), "nothing is written yet");
        assert!(check(folder.path()).is_err(), "a folder");
        assert!(check(&file.join("below")).is_err(), "no such folder");
    }

    #[test]
    fn a_report_takes_the_place_of_the_one_before() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("report");
        for rows in [vec![1_u32], vec![1, 2]] {
            keep_json(Some(&file), &rows).unwrap();
            let read: Vec<u32> = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
            assert_eq!(read, rows);
        }
        let files = fs::read_dir(folder.path()).unwrap();
        assert_eq!(files.count(), 1, "no parts are left");
    }

    #[test]
    fn what_cannot_take_a_report_back_gets_only_the_last_one() {
        let folder = tempfile::tempdir().unwrap();
        let (file, link) = (folder.path().join("report"), folder.path().join("link"));
        fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        keep_json(Some(&link), &1).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "");
        write_json(Some(&link), &2).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "2\n");
    }
}
