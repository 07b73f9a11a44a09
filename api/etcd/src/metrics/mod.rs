//! The series that etcd's alerts and dashboard use, under etcd's names.

mod calls;
mod collect;
mod peers;

pub(crate) use calls::{CallMetrics, Observation};
pub(crate) use collect::collect;
pub(crate) use peers::PeerMetrics;
