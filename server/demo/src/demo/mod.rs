//! `godwit demo`: the main job, end to end, on a real trace.
//!
//! Six hosts in three regions run as processes of this binary. The trace before the measured slice trains the
//! model. The slice is replayed under each policy in turn, each from the best fixed placement, and clients
//! measure their latency. A closing segment moves homes and replicas under load and kills a host. At the end
//! every acknowledged write is read back. With `--cold`, clusters start from nothing instead; see `cold`.
//!
//! `bench geo` uses the same parts: [`Prepared`] reads and trains, [`Cluster`] runs the hosts, [`Trial`]
//! measures a policy on them, and [`Replayer`] drives any [`Store`].

mod closing;
mod cluster;
mod cold;
mod error;
mod files;
mod host_settings;
mod ledger;
mod measured;
mod prediction;
mod prepare;
mod replayer;
mod run;
mod scenario;
mod source;
mod store;
mod topology;
mod trial;
mod untrained;
mod usage;

pub use cluster::{Cluster, Launch};
pub use error::DemoError;
use files::{file_error, temporary_directory, to_csv, write_file};
pub use host_settings::changed_settings;
pub use measured::Measured;
pub use prepare::{Prepared, Workload};
pub use replayer::{DEADLINE, OPERATIONS_PER_S, Replayer};
pub use run::demo;
pub use source::Source;
pub use store::{Access, Store};
pub use topology::{Site, ZONE_RTT_MICROS};
pub use trial::{PolicyRun, Trial};
pub use untrained::Untrained;

const HOUR_MS: u64 = 3_600_000;
const REPLICATION_FACTOR: u32 = 3;
