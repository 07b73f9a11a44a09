//! Host processes on one machine, for `godwit dev`, the demo, benchmarks and tests.
//!
//! A [`Process`] is any child with a log file, and is killed when dropped. A [`HostSpec`] is the command line
//! of one `godwit serve`. A [`LocalCluster`] starts several hosts, initializes them and waits until they
//! serve. This crate knows a host only by its command line and its admin service.

mod address;
mod certificates;
mod cluster;
mod cpu;
mod host;
pub mod need;
mod process;
mod signal;

pub use address::{NoFreePort, free_address};
pub use certificates::Certificates;
pub use cluster::{ClusterError, LocalCluster};
pub use cpu::{cpu_time, demanding_turn};
pub use host::HostSpec;
pub use process::{Process, ProcessError};
pub use signal::{Signal, signal_group, signal_process};
