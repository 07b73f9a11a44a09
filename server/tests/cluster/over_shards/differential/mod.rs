//! One seeded program, through each native API, against one shard and against shards that split, merge and move.
//!
//! Results must be equal but for the numbers of revisions, which each side checks by using them.

mod api;
mod program;
mod run;
mod sdk;
mod side;
