//! One running host: its data folder, its replicas, its place in the cluster.
//!
//! [`run`] is what `main`, the tests and the demo call. Everything a host takes from the outside (disk, clock, random
//! numbers, blocking work, connections) is handed to it as a [`HostEnv`].

mod accesses;
mod channels;
mod checkpoints;
mod descriptors;
mod discovery;
mod folder;
mod founding;
mod homes;
mod join;
mod lacking_windows;
mod lease_ages;
mod leases;
mod listen;
mod maintenance;
mod map;
mod map_changes;
mod memory_guard;
mod merges;
mod orders;
mod polled;
mod propose;
mod quorums;
mod recovery;
mod replicas;
mod restart;
mod round_trips;
mod run;
pub(crate) mod scrub;
#[cfg(feature = "seeded-bugs")]
mod seeded_bug;
mod snapshots;
mod space;
mod state;
mod successors;
#[cfg(test)]
pub(crate) mod testing;
mod tombstone_floor;
mod tombstones;
mod transactions;
mod version;
mod windows;
mod worklist;

pub(crate) use accesses::AccessOf;
pub(crate) use channels::MESSAGE_BYTES_MAX;
pub use channels::{Channels, ControlError};
pub(crate) use descriptors::open_files_max;
pub use folder::{DataFolder, FolderError, Identity};
pub(crate) use join::DECOMMISSIONED;
pub use map::{MapHost, ShardMap};
pub(crate) use merges::{Absorber, Neighbours};
pub use propose::ProposeFailure;
pub(crate) use replicas::Beginning;
pub use replicas::{LocalShard, ReplicaError};
pub use restart::CloneError;
pub use run::{RunError, run, run_with};
pub(crate) use space::adds_data;
pub(crate) use state::LocalPlacement;
pub use state::{Host, HostEnv, HostFailure};
pub(crate) use successors::Successions;
pub(crate) use transactions::OpenTransactions;
pub(crate) use version::version_of_joiner;
