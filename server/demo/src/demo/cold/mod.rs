//! `godwit demo --cold`: clusters that start with one empty shard and default settings, and are left alone.
//!
//! Each policy has a cluster of its own. All of them, and one in the best fixed placement, serve the same
//! operations at the same time, on a fast clock that never waits for a move. The demo only reads their status.

mod contender;
mod fixed;
mod run;
mod schedule;

pub(super) use contender::Seen as MigrationCount;
pub(super) use run::{read, run};
