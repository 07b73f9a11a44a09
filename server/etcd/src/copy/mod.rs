//! Copies of a store at one revision, with each key's revisions, version and lease.
//!
//! An [`Export`] reads an etcd or a keyspace in chunks, a [`snapshot`] keeps them in a file, and a [`Loader`]
//! makes a keyspace of them. Import, backup, restore and the Snapshot call are combinations of the three.

mod export;
mod loader;
pub mod snapshot;
mod stored;

pub use export::{Export, Summary, summarize};
pub use loader::{Existing, LoadError, Loader};
pub use stored::StoredKeyspace;
