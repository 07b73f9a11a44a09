//! What monitoring systems are told, over HTTP: metrics, whether the process lives, whether the host is ready.
//!
//! What happens often (requests, applied entries, syncs) is counted as it happens, in [`crate::metrics`], which each host has for
//! itself. All else is read from the host when somebody asks: nothing runs, and nothing is kept, for a figure that nobody
//! looks at. Labels are bounded: kinds and outcomes are fixed lists, shards have series of their own up to a configured
//! number, only the largest tenants have theirs, and no key or address ever becomes a label.

mod account;
mod endpoint;
mod entities;
mod etcd;
mod families;
mod health;
mod metrics;
mod placement;
mod raft;
mod resources;
mod security;
mod shards;
mod storage;
mod tenants;
mod trust;

pub(crate) use endpoint::serve;
pub use etcd::Monitored;
pub use families::{Families, Labels};
pub(crate) use metrics::text as metrics_text;
