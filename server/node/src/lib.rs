//! One Godwit host.
//!
//! A [`host`] replicates state machines ([`machine`]) with `raft`, serves clients, operators and peers
//! (`service`, `watch`, `monitor`), and counts accesses ([`profiler`]). The leader of the placement group
//! also runs the [`controller`]. [`serve`] gives a host its real disk, clock and network.

#[cfg(all(feature = "seeded-bugs", not(debug_assertions)))]
compile_error!("seeded bugs are built with debug assertions only, never for release");

mod background;
pub mod config;
pub mod controller;
pub mod host;
pub mod keyspace;
mod log_filter;
mod log_writer;
pub mod machine;
mod memory;
mod monitor;
pub mod net;
mod patient_disk;
pub mod process;
pub mod profiler;
mod reminder;
pub mod security;
pub mod serve;
mod service;
pub mod steps;
#[doc(hidden)]
pub mod trace;
mod variant;
mod watch;

/// The allocator that every binary that runs a host installs.
pub use mimalloc::MiMalloc as Allocator;
pub use service::{Gate, GateLayer};
pub use watch::{TooManyWatches, WatchSlot};

#[allow(missing_docs, unreachable_pub, clippy::all, reason = "generated code")]
mod control {
    //! Generated from `proto/control.proto`.
    tonic::include_proto!("godwit.control");
}
