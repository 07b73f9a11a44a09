//! Chooses the regions that hold read leases.
//!
//! A holder saves its region's reads the round trip to the home, and every write must reach it before it commits.
//! `mix` forecasts each shard's reads by region and its writes, `worth` prices a lease in each region, and `plan`
//! turns that into decisions for the placement log.

mod mix;
mod plan;
mod worth;

pub use plan::{Growth, LeasePlanner, Outcome, Served};
pub use worth::Candidate;
