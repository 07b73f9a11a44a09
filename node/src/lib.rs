//! One Godwit host.
//!
//! Imports point down this list, and a test keeps it so.
//!
//! ```text
//! serve                 builds the parts, and starts and stops their tasks
//! service, monitor      answer clients, operators, the controller and monitoring systems
//! controlling, security run the cluster from the placement group's leader; decide who may do what
//! node                  holds the parts below, for those who hand them out
//! upkeep                background tasks: checkpoints, expiry, scrubs, erasure, alarms, resources
//! membership            founds, joins and finds the cluster, and changes the identity
//! replicas              opens, creates, recovers and destroys replicas
//! windows               the archive of access counts
//! host                  what requests and the parts share: identity, shard map, open replicas, budgets
//! machine, metrics, config
//! ```

#[cfg(all(feature = "seeded-bugs", not(debug_assertions)))]
compile_error!("seeded bugs are built with debug assertions only, never for release");

mod background;
pub mod config;
mod controlling;
pub mod host;
pub mod keyspace;
mod log_filter;
mod log_writer;
pub mod machine;
pub mod membership;
mod memory;
mod metrics;
mod monitor;
pub mod node;
mod patient_disk;
pub mod process;
mod replica_disk;
pub mod replicas;
pub mod security;
pub mod serve;
mod service;
pub mod steps;
mod sync;
#[doc(hidden)]
pub mod trace;
pub mod upkeep;
mod variant;
mod windows;

pub use machine::feed::{TooManyWatches, WatchSlot};
/// The allocator that every binary that runs a host installs.
pub use mimalloc::MiMalloc as Allocator;
pub use service::key_value;
pub use sync::lock;
