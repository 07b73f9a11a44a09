//! The mover: a slot's home sends each entity after its user.
//!
//! `tracker` classifies and counts accesses, `table` decides, and `mover` runs the moves through the SDK.
//! Nothing here is durable, and consistency depends on none of it.

mod mover;
mod table;
#[cfg(test)]
mod table_tests;
mod tracker;

pub(super) use mover::MOVER_USER;
pub(crate) use table::Stored;
pub(super) use tracker::State;
