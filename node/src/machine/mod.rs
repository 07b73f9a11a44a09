//! The two machines that a host replicates: a shard's keys and values, and the placement state.

pub(crate) mod feed;
mod kv;
mod placement;
mod signals;
pub(crate) mod work;

pub(crate) use kv::HostParts;
pub use kv::{KvMachine, Outcomes};
pub use placement::{OpenPlacementError, PlacementMachine};
pub(crate) use signals::{Neighbours, OpenTransactions, Successions, Timer};
