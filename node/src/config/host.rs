//! The configuration of one host, with its defaults.
//!
//! Units stand last in every name (`_ms`, `_bytes`, `_ppm`) and ceilings end in `_max`. The type is
//! what `godwit serve --print-config` prints and what the file holds; the two round-trip. What a
//! value may be is checked by [`load`](super::load) (rules in `validate.rs`), not by the types, so that
//! an error can name the field and its source.

use std::path::PathBuf;

use controller::config::{BalancerConfig, ProfilerConfig, ShardsConfig};
use serde::{Deserialize, Serialize};
use storage::shard::SweepLimits;

use super::console::ConsoleConfig;
use super::{EtcdConfig, SecurityConfig};
use crate::memory;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Everything `godwit serve` can be told. Addresses are `host:port`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct HostConfig {
    /// Directory for this host's WAL, shards and identity. Created if missing.
    pub data_dir: PathBuf,
    /// The address to listen on. Port 0 takes a free one.
    pub listen: String,
    /// The address that peers and clients use. Unset: the listen address.
    pub advertise: Option<String>,
    /// This host's zone (failure domain).
    pub zone: String,
    /// The zone's region.
    pub region: String,
    /// Rejoin in another region than before, even with replicas that a rule keeps out of the new one.
    pub widen_jurisdictions: bool,
    /// Hosts through which to join the cluster, and to find members at new addresses. A name may resolve to
    /// several. `godwit init` is accepted if the list is empty or includes this host.
    pub join: Vec<String>,
    /// Bytes of shard data the planner may place here. 0: the size of the data directory's volume.
    pub capacity_bytes: u64,
    /// Nice increment, 0 to 19, of the threads that copy, scrub and rewrite shards (Linux). Higher values
    /// leave more CPU to requests.
    pub background_nice: u32,
    /// Allow transparent huge pages (Linux). Concurrent reads get up to 10% faster, but an idle replica takes
    /// several times the memory.
    pub huge_pages: bool,
    /// The highest cluster version that this host agrees to, at least 9; 0 for the highest that it supports. Set it to
    /// the present version during an upgrade to keep a rollback possible.
    pub cluster_version_max: u32,
    /// Ceilings on what one client, request or connection may use.
    pub limits: Limits,
    /// How large shards may become.
    pub shards: ShardsConfig,
    /// What watches may use.
    pub watch: WatchConfig,
    /// The clocks of the Raft groups.
    pub raft: RaftTimings,
    /// What snapshots may take from the host.
    pub snapshot: SnapshotConfig,
    /// The host's shared Raft log.
    pub log: LogConfig,
    /// How much of the disk the host may take.
    pub storage: StorageConfig,
    /// When shard state is made durable.
    pub checkpoint: CheckpointConfig,
    /// The memory of key indexes.
    pub index: IndexConfig,
    /// When replicas are compared.
    pub scrub: ScrubConfig,
    /// How accesses are counted and sampled.
    pub profiler: ProfilerConfig,
    /// How placements are proposed.
    pub balancer: BalancerConfig,
    /// Emulated network distance, for demonstrations on one machine.
    pub emulation: EmulationConfig,
    /// The web console.
    pub console: ConsoleConfig,
    /// What the host writes about itself.
    pub tracing: TracingConfig,
    /// What monitoring systems are told.
    pub monitoring: MonitoringConfig,
    /// Where etcd's API is served.
    pub etcd: EtcdConfig,
    /// TLS, tokens and the audit log.
    pub security: SecurityConfig,
}

impl Default for HostConfig {
    fn default() -> Self {
        HostConfig {
            data_dir: PathBuf::from("godwit-data"),
            listen: "127.0.0.1:7420".to_owned(),
            advertise: None,
            zone: "local".to_owned(),
            region: "local".to_owned(),
            widen_jurisdictions: false,
            join: Vec::new(),
            capacity_bytes: 0,
            background_nice: 10,
            huge_pages: false,
            cluster_version_max: 0,
            limits: Limits::default(),
            shards: ShardsConfig::default(),
            watch: WatchConfig::default(),
            raft: RaftTimings::default(),
            snapshot: SnapshotConfig::default(),
            log: LogConfig::default(),
            storage: StorageConfig::default(),
            checkpoint: CheckpointConfig::default(),
            index: IndexConfig::default(),
            scrub: ScrubConfig::default(),
            profiler: ProfilerConfig::default(),
            balancer: BalancerConfig::default(),
            emulation: EmulationConfig::default(),
            console: ConsoleConfig::default(),
            tracing: TracingConfig::default(),
            monitoring: MonitoringConfig::default(),
            etcd: EtcdConfig::default(),
            security: SecurityConfig::default(),
        }
    }
}

/// Ceilings on what one client, request or connection may use. A request above one is refused before
/// it is executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    /// Maximum key size.
    pub key_bytes_max: u64,
    /// Maximum value size, up to 47 MiB.
    pub value_bytes_max: u64,
    /// Maximum size of the requests in one frame of a client's stream. Up to 48 MiB, since a shard may
    /// replicate them as one entry.
    pub batch_bytes_max: u64,
    /// Maximum pairs in one page of a scan.
    pub scan_pairs_max: u64,
    /// Maximum size of the keys and values in one page of a scan.
    pub scan_bytes_max: u64,
    /// Maximum comparisons and actions in a transaction.
    pub transaction_actions_max: u64,
    /// Maximum pairs returned by one scan in a transaction.
    pub transaction_pairs_max: u64,
    /// Maximum size of the keys and values that a transaction returns.
    pub transaction_bytes_max: u64,
    /// Maximum leases per shard. With the default, only memory limits them.
    pub leases_max: u64,
    /// Maximum keys attached to one lease.
    pub lease_keys_max: u64,
    /// How long superseded versions and deletions stay readable, by the leader's clock. Bounds how far back a
    /// read or a watch can start, and how long a backup can read one revision.
    pub retention_ms: u64,
    /// Maximum memory of one user's or keyspace's queued requests, if the memory budget allows that much.
    pub in_flight_bytes_max: u64,
    /// Connections above which new clients are refused; peers and operators still get in. The host lowers it
    /// to fit its limit of open files, and lowers the default with less than 4 GiB of memory.
    pub connections_max: u64,
    /// Memory that the host may use. At 75% of it the host raises NOMEMORY and refuses writes that add data.
    /// `godwit serve` follows its cgroup's or machine's memory by default, and sizes caches and the clients' memory
    /// budget by it. 0: unlimited.
    pub memory_bytes_max: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            key_bytes_max: 4 * KIB,
            value_bytes_max: MIB,
            batch_bytes_max: 4 * MIB,
            scan_pairs_max: 1_000,
            scan_bytes_max: 4 * MIB,
            transaction_actions_max: 128,
            transaction_pairs_max: 1_000,
            transaction_bytes_max: 4 * MIB,
            leases_max: storage::shard::LEASES_UNLIMITED,
            lease_keys_max: 10_000,
            retention_ms: 300_000,
            in_flight_bytes_max: 64 * MIB,
            connections_max: 65_536,
            memory_bytes_max: 0,
        }
    }
}

/// What watches may use. A client that reads its events too slowly loses none, as long as its shards remember them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WatchConfig {
    /// Maximum watches per stream.
    pub watches_max: u64,
    /// Maximum watches on this host. The default is lower with less than 4 GiB of memory.
    pub host_watches_max: u64,
    /// Maximum size of the events queued for one client. Further events are read from the shards later.
    pub queue_bytes_max: u64,
    /// Maximum changes examined in one batch.
    pub page_rows_max: u64,
    /// Maximum size of the keys and values sent in one batch. A single revision may exceed it.
    pub page_bytes_max: u64,
    /// Interval between progress notifications to an idle watch, which are sent only if its shard has changed.
    /// Keep it below `limits.retention_ms`, or an idle watch cannot be resumed.
    pub progress_interval_ms: u64,
}

impl Default for WatchConfig {
    fn default() -> Self {
        WatchConfig {
            watches_max: 100_000,
            host_watches_max: 1_000_000,
            queue_bytes_max: 4 * MIB,
            page_rows_max: 4_096,
            page_bytes_max: MIB,
            progress_interval_ms: 10_000,
        }
    }
}

/// The clocks of the Raft groups, and how long their logs get. The same on every host of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct RaftTimings {
    /// Interval between a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// Lower bound of the leader's lease, and about the interval between a voter's election attempts.
    pub election_min_ms: u64,
    /// How long a restarted voter grants no vote. Two thirds of it are the leader's lease, and so how long
    /// voters wait for a silent leader.
    pub election_max_ms: u64,
    /// A shard hibernates this long after its last write: its replicas stop exchanging messages and use
    /// almost no CPU. The next write wakes them. 0: never.
    pub hibernate_after_ms: u64,
    /// Entries after which a group takes a snapshot and purges its log.
    pub snapshot_entries: u64,
    /// Entries kept behind a snapshot; a replica further behind is sent the snapshot. Above two WAL segments of
    /// live entries, a host keeps fewer unless it leads a replica that lacks them.
    pub keep_entries: u64,
}

impl RaftTimings {
    pub(crate) const ELECTION_MAX_MS_MAX: u64 = 120_000;
}

impl Default for RaftTimings {
    fn default() -> Self {
        RaftTimings {
            heartbeat_ms: 250,
            election_min_ms: 1_000,
            election_max_ms: 1_500,
            hibernate_after_ms: 10_000,
            snapshot_entries: 10_000,
            keep_entries: 10_000,
        }
    }
}

/// What snapshots may take from the host: the states of whole shards, on their way to new replicas and to those that were
/// away for long. The placement group's is small and not counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotConfig {
    /// Rate limit for all snapshots that the host sends. 0: unlimited.
    pub bytes_per_s: u64,
    /// Rate limit for the snapshots and log catch-up of moves, within `bytes_per_s`. Lagging voters and
    /// repairs are exempt. 0: moves use what the hosts and the link can spare.
    pub move_bytes_per_s: u64,
    /// Minimum rate of a move as a percentage, 125 to 1,000, of the growth rate of the shard's log, so that
    /// moves of busy shards finish. Capped by `bytes_per_s`.
    pub growth_percent: u64,
    /// Maximum concurrent outgoing snapshots. Further ones wait.
    pub sends_max: u32,
    /// Maximum concurrent incoming snapshots. Further ones are rejected and retried.
    pub receives_max: u32,
    /// How much of a received snapshot stays in the OS page cache. The rest is read from disk on first use.
    pub page_cache_bytes: u64,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        SnapshotConfig {
            bytes_per_s: 64 * MIB,
            move_bytes_per_s: 0,
            growth_percent: 200,
            sends_max: 2,
            receives_max: 2,
            page_cache_bytes: 64 * MIB,
        }
    }
}

/// The host's shared Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogConfig {
    /// Size of a WAL segment. Segments are preallocated.
    pub segment_bytes: u64,
    /// Purged WAL segments kept for recycling, which makes commits cheaper. They are deleted at startup,
    /// when disk space is low, and down to one when they stay unused.
    pub spare_segments_max: u64,
    /// Above this many live bytes the groups that pin the oldest segments are checkpointed and purged, copies aside.
    pub live_bytes_max: u64,
    /// Memory for recent log entries, not counting those that are not yet durable.
    pub tail_bytes: u64,
    /// How much of a WAL segment's tail stays in the OS page cache; at least 1 MiB. With `segment_bytes` or
    /// more, the OS decides.
    pub page_cache_bytes: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            segment_bytes: 32 * MIB,
            spare_segments_max: 16,
            live_bytes_max: 1024 * MIB,
            tail_bytes: 32 * MIB,
            page_cache_bytes: MIB,
        }
    }
}

/// How much of the disk the host may take. Beyond it the host raises the alarm NOSPACE, and what adds data to a shard of
/// which it has a voter is refused, wherever the shard's home is. Reads, deletions, compaction and moves away go on; the
/// alarm ends by itself a twentieth below the limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StorageConfig {
    /// Disk quota for shard files and the WAL. Above it the host raises NOSPACE. 0: unlimited. Otherwise at
    /// least `log.live_bytes_max` plus four `log.segment_bytes`, 1,152 MiB by default.
    pub quota_bytes: u64,
    /// The host raises NOSPACE when less disk space is free. Leave room for writes in flight and for
    /// rewriting one shard, since a full disk stalls the host. 0: no minimum.
    pub free_bytes_min: u64,
}

impl Default for StorageConfig {
    fn default() -> Self {
        StorageConfig {
            quota_bytes: 0,
            free_bytes_min: 256 * MIB,
        }
    }
}

/// When shard state is made durable. Until then the Raft log is what survives a crash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CheckpointConfig {
    /// Checkpoint a shard when its oldest unsaved change reaches this age. If set above two seconds, at most
    /// ten shards per second are checkpointed for age. A shard with 4 MiB unsaved waits at most two seconds.
    pub interval_ms: u64,
    /// A shard with this many unsaved bytes is checkpointed at once.
    pub dirty_bytes_max: u64,
    /// Memory for cached pages of each shard's file, in bytes.
    pub cache_bytes: u64,
    /// Drop the cached pages of a shard file that is unused for one to two times this long. 0: never.
    pub cache_idle_ms: u64,
    /// Do not drop idle caches if `cache_bytes` exceeds this, since dropping briefly doubles their memory.
    pub cache_idle_bytes_max: u64,
    /// Size of the row cache that all of the host's shards share. `godwit serve` defaults to a quarter of
    /// `limits.memory_bytes_max`, or an eighth below 1 GiB. 0: no cache.
    pub row_cache_bytes: u64,
    /// Percentage of obsolete versions in a busy shard's file, by rows or by bytes, that starts MVCC garbage
    /// collection. Higher values trade disk space for fewer writes.
    pub dead_percent_max: u64,
    /// In files with fewer rows, obsolete versions are collected without delay.
    pub sweep_rows_min: u64,
}

impl Default for CheckpointConfig {
    fn default() -> Self {
        let sweep = SweepLimits::default();
        CheckpointConfig {
            interval_ms: 60_000,
            dirty_bytes_max: 64 * MIB,
            cache_bytes: MIB,
            cache_idle_ms: 5_000,
            cache_idle_bytes_max: 16 * MIB,
            row_cache_bytes: memory::CACHE_BYTES_MIN,
            dead_percent_max: sweep.dead_percent_max,
            sweep_rows_min: sweep.rows_min,
        }
    }
}

/// The memory of key indexes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IndexConfig {
    /// Memory for the key indexes of all replicas. Above it, the host folds indexes into the shards' files.
    /// 0: a quarter of `limits.memory_bytes_max`.
    pub bytes_max: u64,
}

/// When replicas are compared. A scrub reads everything that a shard holds, on each of its hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ScrubConfig {
    /// Interval between scrubs, which compare all replicas of the shards that the host leads. 0: the default.
    pub interval_s: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { interval_s: 86_400 }
    }
}

impl ScrubConfig {
    /// 0 means the default, and does not turn scrubs off.
    pub(crate) fn interval(&self) -> std::time::Duration {
        std::time::Duration::from_secs(match self.interval_s {
            0 => Self::default().interval_s,
            seconds => seconds,
        })
    }
}

/// Emulated network distance. Both files are set or neither; unset, connections are plain TCP.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EmulationConfig {
    /// Round-trip times to emulate between zones: CSV `zone,zone,micros` or JSON. Requires `addresses`.
    pub rtt_matrix: Option<PathBuf>,
    /// The zone of each address: CSV `address,zone`.
    pub addresses: Option<PathBuf>,
    /// The host never reports that it is short of CPU, so it keeps its homes and moves keep their prices. For tests whose
    /// hosts share a busy machine.
    pub ample_cpu: bool,
}

/// What the host writes about itself, to standard error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingConfig {
    /// Log format: `text` or `json`.
    pub format: TracingFormat,
    /// Log filter: a level such as `info`, or directives such as `info,raft=debug`. openraft logs only if a
    /// directive names it, or the level is `debug` or `trace`.
    pub filter: String,
    /// Record when each request passes each layer in `steps.csv` in the data directory. For profiling only:
    /// it slows requests, and the file grows without bound.
    pub steps: bool,
}

impl Default for TracingConfig {
    fn default() -> Self {
        TracingConfig {
            format: TracingFormat::Text,
            filter: "info".to_owned(),
            steps: false,
        }
    }
}

/// What monitoring systems are told over HTTP, by whoever can reach the address: `/metrics`, `/healthz`, `/readyz`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MonitoringConfig {
    /// HTTP address for `/metrics`, `/healthz` and `/readyz`. Port 0 takes a free one. Unset: disabled.
    pub listen: Option<String>,
    /// Maximum shards with per-shard series. Totals always cover all shards.
    pub shards_max: u64,
    /// Maximum concurrent scrapes. Further ones wait; with 32 more connections the oldest is closed.
    pub connections_max: u64,
}

impl Default for MonitoringConfig {
    fn default() -> Self {
        MonitoringConfig {
            listen: None,
            shards_max: 256,
            connections_max: 16,
        }
    }
}

/// The form of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum TracingFormat {
    /// One human-readable line per event.
    Text,
    /// One JSON object per event.
    Json,
}
