//! The mover: a slot's home sends each entity after its user.
//!
//! `tracker` classifies and counts accesses, `table` decides, and `queue` hands the moves to `upkeep::mover`.
//! `exchange` hands an entity's record to its next home, and samples to the controller, which learns the rule from them.
//! Nothing here is durable, and consistency depends on none of it.

mod absence;
mod exchange;
mod queue;
mod table;
#[cfg(test)]
mod table_tests;
mod tracker;

pub(crate) use exchange::{receive, sampled_visits};
pub(crate) use queue::{MOVER_USER, MoveQueue};
pub(crate) use table::{Move, Notice, Stored};
pub(super) use tracker::State;
use tracker::region_of;
pub(crate) use tracker::rule_status;
