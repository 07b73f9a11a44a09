//! A seeded search of the commit protocol over the shards' real state machines, without Raft, hosts or time.
//!
//! Steps are delivered in any order, repeated and lost, between plain writes, lease expiries, compactions,
//! restarts, splits and merges. Recovery may strike at any moment. An oracle applies each transaction whole
//! at its commit; every read, commit and cut must agree with it.

mod protocol;
mod shards;
mod world;

pub use world::search;
