//! What the log and the shards promise their callers: one file for each subject.
//!
//! They are one program, so that what they share is compiled and linked once.

#![allow(clippy::unwrap_used, reason = "a panic is how a test reports")]

mod failpoints;
mod log;
mod shard;
