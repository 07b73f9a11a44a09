//! Entities as real users: large, listed, repaired, confined and erased.

mod erasure;
mod jurisdictions;
mod large;
mod learning;
mod reconciliation;
mod support;
mod table;
