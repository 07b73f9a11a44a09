//! `godwit demo`: replays an access trace on a local cluster under several placement policies.
//!
//! [`replay`] reads the trace, [`demo`] runs the cluster and its clients, and [`report`] presents the result.

mod args;
pub mod demo;
pub mod replay;
pub mod report;

pub use args::{DemoArgs, Reads, SurvivalGoal};
