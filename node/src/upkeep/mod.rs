//! Background tasks over the running replicas and the host's resources. `serve` starts them.
//!
//! A task is a function that takes the parts it needs, and keeps its state in its own variables. Where services read
//! that state, a handle owns it: [`scrub::Scrubber`], [`erasure::Eraser`], `alarms::Alarms` and `degraded::Service`.

pub(crate) mod alarms;
pub(crate) mod anchor;
mod checkpoints;
pub(crate) mod degraded;
pub(crate) mod descriptors;
pub mod erasure;
pub(crate) mod expiry;
pub(crate) mod folds;
pub(crate) mod former_ranges;
pub(crate) mod frozen;
pub(crate) mod homes;
pub(crate) mod maintenance;
pub(crate) mod map;
pub(crate) mod memory;
pub(crate) mod memory_limit;
mod memory_relief;
pub(crate) mod mover;
pub(crate) mod probes;
pub(crate) mod quorums;
pub(crate) mod retention;
pub mod scrub;
mod scrub_schedule;
pub(crate) mod shares;
pub(crate) mod space;
pub(crate) mod stall;
pub(crate) mod tenants;
pub(crate) mod transactions;
pub(crate) mod wal;
