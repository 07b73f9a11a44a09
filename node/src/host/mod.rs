//! What requests and the parts of a running host share: its data folder, identity, shard map, open replicas and budgets.
//!
//! [`run`] is what `main`, the tests and the demo call. Everything a host takes from the outside (disk, clock, random
//! numbers, blocking work, connections) is handed to it as a [`HostEnv`].

mod alarms;
mod channels;
mod cluster;
pub(crate) mod entities;
mod folder;
mod folder_binding;
mod folder_check;
mod memory_sizes;
pub mod offline;
mod profiling;
mod propose;
mod readiness;
mod resources;
mod routing;
mod shards;
mod state;
mod tenants;
mod tombstone_floor;

pub(crate) use alarms::{AlarmKind, Liveness};
pub(crate) use channels::MESSAGE_BYTES_MAX;
pub use channels::{Channels, ControlError, PeerConnector};
pub(crate) use cluster::FIRST_REPLICA;
pub(crate) use cluster::version::{format_for, once_served, outdated_reason};
pub(crate) use entities::Stored;
pub use folder::{DataFolder, FolderError, Identity};
pub(crate) use folder::{FORMAT, FencedBy, Orders};
pub use folder_check::Record;
pub(crate) use folder_check::{REMEDY, Start, StoredAuth, Transport, placeholder_auth};
pub use profiling::accesses::AccessOf;
pub use propose::ProposeFailure;
pub(crate) use readiness::{Check, checks, strict_checks};
pub(crate) use resources::descriptors::open_files_max;
pub(crate) use resources::disk_claims::{DiskClaim, DiskJob, NoRoom};
pub use resources::shard_account::ShardAccount;
pub(crate) use resources::space::{Look, Turn};
pub use resources::stored::{Growth, Shortage};
pub(crate) use resources::stored::{Holding, Kept, SMALL_GROWTH_BYTES};
pub use resources::{NATIVE_TENANT, keyspace_tenant};
pub use routing::map::{KeyspaceRoute, MapHost, ShardMap};
pub(crate) use routing::map_changes::apply_changes;
pub use routing::read_leases::LocalRead;
pub use shards::local::LocalShard;
pub(crate) use shards::{LocalPlacement, expiry::agreed_unix_ms, worklist::Worklist};
pub(crate) use state::{AuthHooks, Extended, Machinery};
pub use state::{Host, HostEnv, HostFailure};
pub(crate) use tenants::ReportReader;

// Released under this path. Nothing in this layer uses them.
pub use crate::serve::run::{RunError, run, run_with};
