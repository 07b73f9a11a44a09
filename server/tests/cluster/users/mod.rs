//! Entities as real users: large, listed, repaired, confined and erased.

mod erasure;
mod goals;
mod jurisdictions;
mod large;
mod learning;
mod limits;
mod reconciliation;
mod support;
mod table;
