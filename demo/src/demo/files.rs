//! Writing files, with errors that name them.

use std::path::Path;

use serde::Serialize;
use tempfile::TempDir;

use super::DemoError;

pub(super) fn write_file(path: &Path, content: &[u8]) -> Result<(), DemoError> {
    std::fs::write(path, content).map_err(file_error(path))
}

pub(super) fn temporary_directory() -> Result<TempDir, DemoError> {
    TempDir::with_prefix("godwit-demo-").map_err(file_error(&std::env::temp_dir()))
}

pub(super) fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> DemoError + use<> {
    let path = path.display().to_string();
    |source| DemoError::File { path, source }
}

/// CSV with a header line. Each row is a tuple of strings and numbers.
pub(super) fn to_csv(header: &str, rows: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    let mut csv = csv::Writer::from_writer(format!("{header}\n").into_bytes());
    for row in rows {
        csv.serialize(row).expect("a flat tuple is a record");
    }
    csv.into_inner().expect("writing to memory does not fail")
}
