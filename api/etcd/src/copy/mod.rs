//! Copies of a store at one revision, with each key's revisions, version and lease.
//!
//! An [`Export`] reads an etcd or a keyspace in chunks, a [`snapshot`] keeps them in a file, and a [`Loader`]
//! makes a keyspace of them. [`Saved`] reads etcd's files in the same chunks, and a [`Follower`] keeps a loaded
//! copy up with its source. A continuous backup saves the [`changes`] after a snapshot.

pub mod changes;
mod export;
mod follower;
mod loader;
mod read_back;
mod saved;
pub mod snapshot;
mod stored;
mod users;

pub use export::{Export, Summary, summarize};
pub use follower::{FollowError, Follower, current_revision, was_written_after};
pub use godwit_etcdfile::Origin;
pub use loader::{Existing, LoadError, Loader, Reach};
pub use saved::Saved;
pub use stored::StoredKeyspace;
pub(crate) use users::auth_of;
pub use users::fetch_realm;
