//! The workloads of TTLs, atomic adds, locks, consistent watches, counts, entities, a greedy tenant and other
//! languages.
//!
//! Each file has the clients of one part and its checker. Their operations are not in the history. When a part
//! returns, none of its keys is left to expire, which the comparison of replicas and the drills rely on.

pub(super) mod adds;
pub(super) mod copy;
pub(super) mod counts;
pub(super) mod driver;
pub(super) mod entities;
pub(super) mod greedy;
pub(super) mod languages;
pub(super) mod locks;
mod lossy;
mod run;
pub(super) mod ttls;

pub(super) use run::{INFIX, Run};
