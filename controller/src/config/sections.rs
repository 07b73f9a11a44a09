//! The sections `shards`, `profiler` and `balancer`, with their defaults. The fields' comments are the reference manual's.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::PolicyName;

const MIB: u64 = 1024 * 1024;

/// How large shards may become. What counts is the configuration of the host that leads the placement group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ShardsConfig {
    /// Halve a shard whose keys and current values exceed this. 0: never. Unset: 512 MiB to 4 GiB.
    pub bytes_max: Option<u64>,
    /// Automatic splits stop at this number of shards; those by affinity or for the model at seven eighths of it.
    /// 0: derived from the number and the capacity of the hosts.
    pub count_max: u64,
    /// Split a shard that serves more than this rate. Hot shards are also split and moved off a host that serves
    /// over 2,500 a second (at least a twentieth of this rate, at most all of it). 0: neither.
    pub accesses_max_per_s: u64,
    /// Split between keys that are used from different regions, if a home of its own saves one side's mean access at
    /// least this share of the round trip between the two homes. In one region, or with `admin rules affinity off`, a
    /// split must make this share of the whole shard's accesses local, by zone. 0: never.
    pub affinity_gain_min_ppm: u32,
    /// Merge adjacent shards on the same hosts when together they are smaller than this, even pre-split
    /// shards that are still empty. 0: never.
    pub bytes_min: u64,
}

impl Default for ShardsConfig {
    fn default() -> Self {
        ShardsConfig {
            bytes_max: None,
            count_max: 0,
            accesses_max_per_s: 50_000,
            affinity_gain_min_ppm: 250_000,
            bytes_min: 0,
        }
    }
}

/// How accesses are counted and sampled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ProfilerConfig {
    /// Length of a window, the interval over which accesses are counted. The balancer acts once per window.
    pub window_ms: u64,
    /// How many times faster than the wall clock workload time runs, for tests and demonstrations: windows,
    /// hours of the day and `balancer.retrain_interval_ms` follow it. It must divide `window_ms` and leave 100 ms
    /// or more, be the same on every host, and never be lowered in a cluster.
    pub clock_speed: u64,
    /// Disk space for the sampled access log. The oldest file is deleted first.
    pub access_log_bytes_max: u64,
    /// Accesses sampled into the access log, per million. 0: none.
    pub access_log_sample_ppm: u32,
}

impl ProfilerConfig {
    /// The workload time at a time of the wall clock.
    pub fn workload_ms(&self, real_ms: u64) -> u64 {
        real_ms.saturating_mul(self.clock_speed)
    }

    /// How long a span of workload time takes on the wall clock.
    pub fn real_ms(&self, workload_ms: u64) -> u64 {
        workload_ms / self.clock_speed.max(1)
    }

    /// How long a window takes on the wall clock.
    pub fn real_window_ms(&self) -> u64 {
        self.real_ms(self.window_ms)
    }
}

impl Default for ProfilerConfig {
    fn default() -> Self {
        ProfilerConfig {
            window_ms: 300_000,
            clock_speed: 1,
            access_log_bytes_max: 64 * MIB,
            access_log_sample_ppm: 10_000,
        }
    }
}

/// How placements are proposed. Applies on the host that leads the placement group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct BalancerConfig {
    /// Whether forecasts become proposals. Repair, drain, rules and manual moves work either way.
    pub enabled: bool,
    /// The placement policy; `godwit demo --help` lists them. `burn-model` follows observed accesses until it has
    /// a model. With training disabled and no `model_file`, the default is `ewma-hysteresis`.
    pub policy: PolicyName,
    /// A trained model, for the `burn-model` policy only.
    pub model_file: Option<PathBuf>,
    /// Minimum windows between two moves of a shard's home by the balancer.
    pub dwell_windows: u32,
    /// Maximum concurrent replica moves to a host, and from it. Forecasts may use half of them.
    pub host_moves_max: u32,
    /// Minimum windows between two moves of a shard's replicas by the balancer.
    pub replica_dwell_windows: u32,
    /// A host that is unreachable for this long is declared dead, and its replicas are replaced.
    pub dead_after_ms: u64,
    /// Number of moves over which a policy's measured gain is compared with its prediction. 0: never suspend
    /// a policy.
    pub trust_moves: u32,
    /// A policy is suspended if its measured gain is below this share of the predicted gain.
    pub trust_share_ppm: u32,
    /// Windows over which a move's gain is measured.
    pub trust_windows: u32,
    /// Assumed share of lease reads, until it has been measured for a window.
    pub lease_reads_ppm: u32,
    /// Round-trip times between zones: CSV `zone,zone,micros` or JSON. Unset: emulated or measured times.
    /// Measurements of 2 ms or less are replaced by 0.5 ms within a zone, 2 ms within a region and 40 ms
    /// between regions.
    pub rtt_matrix: Option<PathBuf>,
    /// An access log (CSV, or CSV compressed with zstd) that a policy learns from before its first forecast.
    pub history: Option<PathBuf>,
    /// The zone of each origin in `history`: CSV with the columns origin, zone, region, lat, lon.
    pub history_zones: Option<PathBuf>,
    /// Only accesses before this time of `history` count, in milliseconds since the Unix epoch; 0: all do.
    pub history_until_ms: u64,
    /// Added to each time of `history` that counts. A fast clock needs it, since its times lie beyond any log's.
    pub history_shift_ms: u64,
    /// Must be `false`: the clock ends every window. For replays, set `profiler.clock_speed`.
    pub external_windows: bool,
    /// Disk space for past windows' access counts, on each host that can become the controller. 0: none.
    pub archive_bytes_max: u64,
    /// With `burn-model`, retrain on the archived windows this long after a model was activated, in a
    /// low-priority process. The new model is activated if it passes validation. 0: never train.
    pub retrain_interval_ms: u64,
    /// Minimum number of archived windows for training. With the default, two days of longer windows suffice.
    pub retrain_windows_min: u64,
    /// Training that takes longer is aborted.
    pub retrain_timeout_ms: u64,
}

impl BalancerConfig {
    /// Whether the cluster can train models by itself.
    pub fn trains(&self) -> bool {
        self.retrain_interval_ms > 0 && self.archive_bytes_max > 0
    }
}

impl Default for BalancerConfig {
    fn default() -> Self {
        BalancerConfig {
            enabled: true,
            policy: PolicyName::BurnModel,
            model_file: None,
            dwell_windows: 2,
            host_moves_max: 2,
            replica_dwell_windows: 4,
            dead_after_ms: 300_000,
            trust_moves: 32,
            trust_share_ppm: 250_000,
            trust_windows: 3,
            lease_reads_ppm: 0,
            rtt_matrix: None,
            history: None,
            history_zones: None,
            history_until_ms: 0,
            history_shift_ms: 0,
            external_windows: false,
            archive_bytes_max: 256 * MIB,
            retrain_interval_ms: 86_400_000,
            retrain_windows_min: 576,
            retrain_timeout_ms: 1_800_000,
        }
    }
}
