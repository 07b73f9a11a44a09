//! Clients that do something to the store and take down what they were told.
//!
//! [`start`] lets a number of logical processes loose on a store; each draws a workload and a key, makes one operation
//! at a time and records it. The clients run on tokio's clock and on a seed alone, so that they are the same against
//! real processes and inside a simulation. What holds for every record:
//!
//! - an operation is `fail` only where the SDK says that it certainly had no effect, or where it is a read;
//! - after an unknown outcome the client goes on under a new process number;
//! - every value is written once (but for counters), and a key is given up for a fresh one before checking it gets dear;
//! - the key says which workload it belongs to ([`WorkloadName::of_key`]), so a history can be judged by itself.
//!
//! - `name`: the workloads. `plan`: how much of what. `keys`: which keys are in use.
//! - `recording`: one operation, and its record. `worker`: one logical process. `running`: all of them.
//! - `bank`: the workload of transactions. `lease`: that of leases. `watcher`: clients that watch what the others do.
//! - `used`: what was touched. `read_all`: the last look at all of it.

mod bank;
mod etcd;
mod etcd_reader;
mod etcd_watcher;
mod keys;
mod large;
mod lease;
mod name;
mod plain;
mod plan;
mod read_all;
mod recording;
mod running;
mod store;
#[cfg(test)]
mod tests;
mod used;
mod watcher;
mod worker;

pub(crate) use bank::unbalanced_banks;
pub(crate) use etcd::EtcdClient;
pub(crate) use large::is_large_put;
pub use name::{UnknownWorkload, WorkloadName};
pub use plain::Encoding;
pub(crate) use plain::PlainClient;
pub use plan::{Connect, WorkloadPlan};
pub use read_all::{ReadAll, read_all, read_all_etcd};
pub(crate) use recording::text;
pub use running::{Running, start};
pub use used::{Outcomes, Used, UsedRange};
