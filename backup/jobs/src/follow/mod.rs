//! The continuous backup.

mod job;
mod metrics;
mod pipeline;
mod queue_room;
mod read_back;
mod schedule;
mod taker;
mod thread;

pub use job::{FollowJob, OnPoint};
