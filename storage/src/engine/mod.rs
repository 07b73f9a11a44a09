//! The storage engine: byte-keyed tables with atomic commits. The one module that names redb.
//!
//! An [`Engine`] is one redb database over one [`BlockFile`](crate::disk::BlockFile). Writes go through
//! [`Engine::write`], one transaction at a time; reads through a [`ReadView`], a snapshot that later writes do not
//! disturb (and whose pages they cannot reuse while it lives, so hold it briefly).
//!
//! What must hold:
//! - a commit that returned an error has an unknown outcome, and the engine takes no further write
//!   ([`WriteEngineError::UnknownOutcome`]): its owner stops and opens the file anew;
//! - after a read that the disk failed, redb refuses every use of the file: its owner opens it anew;
//! - redb may panic on a page that was altered at rest. That is input from disk, so the panic is
//!   caught here and becomes `Corrupt`; the value that was being read is never returned.
//!
//! Left out: checksums of rows. redb does not verify its page checksums on ordinary reads, so each
//! owner of a table seals its own rows and verifies them on read.

mod database;
mod error;
mod key;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub use database::{Durability, Engine, EngineOptions};
pub use error::{OpenEngineError, ReadEngineError, WriteEngineError};
pub use read::{ReadView, Rows, TableView};
pub use write::WriteTx;

pub use crate::pieces::Draft;
