//! What can go wrong in the engine, and how redb's errors and panics become that.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redb::{DatabaseError, StorageError};

/// Why a file could not be opened as a database.
#[derive(Debug, thiserror::Error)]
pub enum OpenEngineError {
    /// The disk failed.
    #[error("the database file cannot be read or written: {0}")]
    Io(#[source] io::Error),
    /// The file is not a database, or its pages do not verify.
    #[error("the database file is corrupt: {0}")]
    Corrupt(String),
    /// The file was written by another format of the engine.
    #[error("the database file has engine format {found}, which this program does not know")]
    UnknownFormat {
        /// The format found in the file.
        found: u8,
    },
}

/// Why a read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadEngineError {
    /// The disk failed.
    #[error("the database cannot be read: {0}")]
    Io(#[source] io::Error),
    /// A page does not parse.
    #[error("the database is corrupt: {0}")]
    Corrupt(String),
}

/// Why a write failed. Unless it is [`WriteEngineError::UnknownOutcome`], nothing was written.
#[derive(Debug, thiserror::Error)]
pub enum WriteEngineError {
    /// The disk failed before the commit; nothing was written.
    #[error("the database cannot be written: {0}")]
    Io(#[source] io::Error),
    /// A page does not parse; nothing was written.
    #[error("the database is corrupt: {0}")]
    Corrupt(String),
    /// The commit itself failed: its changes are on disk all together or not at all.
    #[error("the commit failed and may or may not have taken effect: {0}")]
    UnknownOutcome(#[source] io::Error),
    /// An earlier commit failed; the file must be opened anew.
    #[error("an earlier commit failed, the database takes no further write")]
    Stopped,
}

impl WriteEngineError {
    /// The damage that caused it, also if that was met after a part of the changes was committed.
    pub(crate) fn corruption(&self) -> Option<&str> {
        match self {
            Self::Corrupt(cause) => Some(cause),
            Self::UnknownOutcome(error) => error.get_ref()?.downcast_ref::<Self>()?.corruption(),
            Self::Io(_) | Self::Stopped => None,
        }
    }
}

impl From<StorageError> for ReadEngineError {
    fn from(error: StorageError) -> ReadEngineError {
        match error {
            StorageError::Corrupted(why) => ReadEngineError::Corrupt(why),
            StorageError::Io(error) => ReadEngineError::Io(error),
            other => ReadEngineError::Io(io::Error::other(other)),
        }
    }
}

impl From<ReadEngineError> for WriteEngineError {
    fn from(error: ReadEngineError) -> WriteEngineError {
        match error {
            ReadEngineError::Io(error) => WriteEngineError::Io(error),
            ReadEngineError::Corrupt(why) => WriteEngineError::Corrupt(why),
        }
    }
}

impl From<DatabaseError> for OpenEngineError {
    fn from(error: DatabaseError) -> OpenEngineError {
        match error {
            DatabaseError::UpgradeRequired(found) => OpenEngineError::UnknownFormat { found },
            DatabaseError::Storage(StorageError::Corrupted(why)) => OpenEngineError::Corrupt(why),
            // redb reports a file that is not its own as invalid data, and one cut short as its end.
            DatabaseError::Storage(StorageError::Io(error)) => match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                    OpenEngineError::Corrupt(error.to_string())
                }
                _ => OpenEngineError::Io(error),
            },
            other => OpenEngineError::Io(io::Error::other(other)),
        }
    }
}

/// Runs redb code; a panic in it becomes the panic's message.
pub(super) fn shielded<T>(operation: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(operation)).map_err(|panic| {
        let message = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
        message
            .or_else(|| panic.downcast_ref::<String>().cloned())
            .unwrap_or_else(|| "redb panicked".to_owned())
    })
}
