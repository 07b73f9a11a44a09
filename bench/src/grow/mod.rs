//! `bench grow`: whether adding hosts adds capacity, how fast a host is drained, and what a key costs.
//!
//! Each part (`growth`, `drain`, `index`, `fold`, `large`, `shard`) takes a `cluster` of its own through its
//! phases. `dataset` writes and checks the keys.

mod cluster;
mod dataset;
mod drain;
mod fold;
mod growth;
mod index;
mod large;
mod run;
mod shard;

pub use run::{GrowOptions, grow};
