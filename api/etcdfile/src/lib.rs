//! etcd's files.
//!
//! ```text
//! bolt/      the pages of a bbolt file: buckets of sorted entries
//! database/  what etcd keeps in those buckets. A snapshot is a database followed by its SHA-256
//! wal        whether a WAL has writes that the database lacks
//! tail       which of its last requests change nothing
//! member     finds and checks both in a data directory
//! ```
//!
//! No input is trusted: the time and memory of a read are linear in the size of the file.

mod bolt;
mod database;
mod error;
mod member;
mod tail;
pub mod wal;

pub use database::{Auth, Contents, Database, Outline, Role, User, write};
pub use error::Error;
pub use member::{Origin, open};
