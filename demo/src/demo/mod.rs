//! `godwit demo`: the main job, end to end, on a real trace.
//!
//! Each policy gets six hosts in three regions, which run as processes of this binary, with the controller of any
//! cluster on a fast clock. `runner` plays the trace on all clusters at once, and clients measure their latency.
//! Clusters start `warm`, with a history and a model, on as much of the trace as the machine affords. A closing
//! segment then moves homes and replicas under load, and kills a host. With `--cold` they start from nothing. At the
//! end every acknowledged write is read back.
//!
//! `bench geo` uses the same parts: [`Prepared`] reads and trains, [`WarmStart`] measures a policy, and [`Replayer`]
//! drives any [`Store`] by the same [`Schedule`].

mod capacity;
mod closing;
mod cluster;
mod cold;
mod contender;
mod cpu_wait;
mod error;
mod files;
mod fit;
mod history;
mod host_settings;
mod ledger;
mod measured;
mod prediction;
mod prepare;
mod progress;
mod replayer;
mod results;
mod run;
mod runner;
mod sample;
mod scenario;
mod schedule;
mod scores;
mod source;
mod store;
mod topology;
mod untrained;
mod usage;
mod warm;

pub use cluster::{Cluster, Launch};
use controller::config::PolicyName;
pub use error::DemoError;
use files::{file_error, temporary_directory, to_csv, write_file};
pub use ledger::{Expected, Ledger};
pub use measured::Measured;
pub use prepare::{Prepared, Workload};
pub use replayer::{DEADLINE, OPERATIONS_PER_S, Replayer};
pub use results::PolicyRun;
pub use run::demo;
pub use scenario::Scenario;
pub use schedule::Schedule;
pub use source::Source;
pub use store::{Access, Store};
pub use topology::{Site, ZONE_RTT_MICROS};
pub use untrained::Untrained;
pub use warm::{Outcome, WarmStart};

/// The policy of the best fixed placement.
const FIXED: PolicyName = PolicyName::StaticMajority;
const HOUR_MS: u64 = 3_600_000;
const REPLICATION_FACTOR: u32 = 3;
