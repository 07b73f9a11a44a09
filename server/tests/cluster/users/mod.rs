//! Entities as real users: large, listed, repaired, confined and erased.

mod erasure;
mod jurisdictions;
mod large;
mod reconciliation;
mod support;
mod table;
