//! A cluster of fake hosts: what the SDK's tests connect to.
//!
//! `machine` executes operations, `host` serves them over gRPC and commits the faults, `watches` tells of changes, `clock`
//! is time by hand.

mod clock;
mod cluster;
mod host;
mod machine;
mod watches;

pub(crate) use clock::ManualClock;
pub(crate) use cluster::{FakeCluster, Fault, seed};
pub(crate) use host::FakeHost;
pub(crate) use machine::OUTCOMES_MAX;
