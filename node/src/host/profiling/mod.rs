//! Recording accesses.

pub(super) mod accesses;

use std::sync::{Arc, OnceLock};

use godwit_control::profiler::{Profiler, WindowReport};
use placement::{Region, WindowId};

use super::Host;

#[derive(Default)]
pub(super) struct State {
    /// Set when the host gets its id.
    profiler: OnceLock<Profiler>,
    access_samples: OnceLock<accesses::AccessSamples>,
}

impl Host {
    /// The access counters, once the host has an id.
    pub fn profiler(&self) -> Option<&Profiler> {
        self.shared.profiling.profiler.get()
    }

    /// Starts to count accesses under the host's id, unless that has begun.
    pub(crate) fn start_profiler(&self, seed: u64) {
        let profiler = &self.shared.profiling.profiler;
        profiler.get_or_init(|| Profiler::new(self.id(), seed));
        self.follow_host_zones();
    }

    /// Call after each new map.
    pub(in crate::host) fn follow_host_zones(&self) {
        if let Some(profiler) = self.profiler() {
            profiler.follow_hosts(self.map().hosts.values().map(|host| host.zone.clone()).collect());
        }
    }

    /// The report of a window that is over, without the names of confined keys: the controller may be in any
    /// region.
    pub(crate) fn hand_in(&self, window: WindowId) -> Option<Arc<WindowReport>> {
        let now_ms = self.config().profiler.workload_ms(self.now_ms());
        let (mut report, map) = (self.profiler()?.hand_in(window, now_ms), self.map());
        if !map.confined().is_empty() {
            Arc::make_mut(&mut report).withhold(|shard, key| map.stand_in(shard, key));
        }
        Some(report)
    }

    /// The region that jurisdictions judge this host by.
    pub(crate) fn region(&self) -> Region {
        Region(self.config().region.clone())
    }

    /// Whether this host keeps windows.
    pub(crate) fn keeps_windows(&self) -> bool {
        let config = &self.config().balancer;
        config.enabled && config.archive_bytes_max > 0
    }

    /// Drops the names that would reach a disk with the open window.
    pub(crate) fn forget_sampled_keys(&self) {
        self.profiler().into_iter().for_each(Profiler::forget_keys);
    }

    /// Where training advises split keys.
    pub(crate) fn advice_file(&self) -> std::path::PathBuf {
        self.retraining_folder().join("advice.json")
    }
}
