//! `bench wan`: busy, large tenants change region, over real TCP on slow and lossy links.
//!
//! `network` builds three regions in namespaces. `traffic` runs the `tenant`s' clients through a `connection` to either
//! store. `godwit` and `etcd` each take a cluster through its phases, and `report` compares the results with the targets.

mod cluster;
pub(crate) mod connection;
mod etcd;
mod godwit;
mod network;
mod report;
mod run;
pub(crate) mod tenant;
mod traffic;

pub use report::WanReport;
pub use run::{WanOptions, wan};
