//! The counters and histograms that all layers update. `monitor` exports them.

mod cpu;
mod disk;
mod kinds;
mod regions;
mod registry;
mod requests;
mod traffic;
mod transactions;

pub(crate) use cpu::cpu_time;
pub(crate) use disk::MeasuredDisk;
pub use kinds::Kind as RequestKind;
pub(crate) use registry::Metrics;
pub(crate) use requests::{RequestLoad, RequestMetrics};
