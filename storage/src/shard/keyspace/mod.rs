//! Keyspaces: shards whose log holds etcd's requests, executed with etcd's semantics.
//!
//! A keyspace shares the MVCC index, leases, checkpoints and snapshots with other shards, but has no sessions.
//! A request passes through four steps:
//!
//! 1. `validate` checks its form, without any state.
//! 2. `plan` evaluates all comparisons and checks the branches taken. Nothing can refuse it afterwards.
//! 3. `apply` changes the state, and `select` picks the versions that the response needs.
//! 4. `respond` reads their rows, outside the lock and on the answering host only.
//!
//! `read` does steps 2 and 3 for a request that only reads, as a [`SlicedRead`].

mod apply;
mod digest;
mod error;
mod events;
mod history;
mod image;
mod interval;
mod leases;
mod load;
mod plan;
mod read;
mod replay;
mod respond;
mod select;
mod sliced;
mod validate;
mod walk;

pub use apply::{Applied, Effect, LEASE_TTL_MAX, encode_entry, leases_of};
pub use digest::{Digest, Digesting, Hashing};
pub use error::Error;
pub use events::{EncodedEvents, EventPage, EventWalk, Previous, take_event};
pub use history::Revisions;
pub use image::{Image, Imaging, PinnedPair};
pub use interval::Interval;
pub use leases::{LeaseKeys, LeaseList};
pub use read::Reading;
pub use respond::Responding;
pub(super) use select::versions_needed;
pub use select::{RESPONSE_BYTES_MAX, Selection};
pub use validate::{OPERATIONS_MAX, leaves, validate};
pub use walk::SlicedRead;
