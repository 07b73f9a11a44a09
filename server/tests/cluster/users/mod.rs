//! Entities as real users: large, listed, repaired, confined and erased.

mod carried;
mod changes;
mod erasure;
mod goals;
mod jurisdictions;
mod large;
mod learning;
mod limits;
mod outages;
mod outlines;
mod own_shards;
mod reconciliation;
mod restores;
pub(crate) mod support;
mod table;
