//! When an entity should move to another region, and how a collection learns that from its own accesses. Pure.
//!
//! A [`Record`] is what is known of one entity, and a [`MoveRule`] judges it. Hosts keep a [`Sample`] of visits, which
//! [`choose`] replays under every rule of a small menu. The replay and the hosts' mover run the same code.
//!
//! A region is identified by the number of its slot. Times are workload time.

mod choice;
mod record;
mod replay;
mod rule;
mod sample;
#[cfg(test)]
mod tests;
mod unproven;

pub use choice::{Choice, ENTITIES_MIN, choose};
pub use record::{Record, SPAN_MS};
pub use replay::{Geography, Score, Visits};
pub use rule::{MOVE_PRICE_MS, MoveRule};
pub use sample::{Sample, Visit};
pub use unproven::{UNPROVEN_MAX, Unproven};

/// The most regions that a collection can have.
pub const REGIONS_MAX: usize = 64;
