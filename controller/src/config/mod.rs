//! The sections of a host's settings that steer the controller. The host loads and validates them.

mod policy;
mod sections;
mod shard_cap;
mod size_limit;

use std::path::PathBuf;

pub(crate) use policy::follows_windows;
pub use policy::{PolicyName, UnknownPolicy};
pub use sections::{BalancerConfig, ProfilerConfig, ShardsConfig};
pub(crate) use size_limit::SizeLimit;

/// The settings that the controller reads.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// How placements are proposed.
    pub balancer: BalancerConfig,
    /// How long windows are.
    pub profiler: ProfilerConfig,
    /// How large shards may become.
    pub shards: ShardsConfig,
    /// The file of emulated round trips, which plans use unless `balancer.rtt_matrix` is set.
    pub emulated_rtt_matrix: Option<PathBuf>,
}
