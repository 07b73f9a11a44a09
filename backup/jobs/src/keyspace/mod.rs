//! Copying keyspaces: into a backup, and from a backup, a snapshot or a running etcd.

pub(crate) mod backup;
mod error;
mod follow;
mod import;
mod job;
pub(crate) mod names;
mod progress;
mod source;
mod users;

pub use error::KeyspaceError;
pub use job::{EtcdSource, ImportJob, ImportSource, Imported, ImportedUsers};
pub use names::release_keyspace_name;
