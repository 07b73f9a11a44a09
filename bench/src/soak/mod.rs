//! A long mixed load on three hosts: does throughput hold, and do memory and disk level off?
//!
//! `run` starts the cluster and samples it. Each `worker` writes its own keys through a `target` and checks what it
//! reads. `elections` moves homes and counts the other changes of leader, and `report` judges the result.

mod elections;
mod report;
mod run;
mod target;
mod worker;

pub use report::{Interval, SoakReport, Verdict};
pub use run::{SoakOptions, soak};
