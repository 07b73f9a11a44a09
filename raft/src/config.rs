//! A group's timing and limits, and what openraft must be told to be safe here.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy, StepDownPolicy};
use storage::seeded_bug;

use crate::snapshot::transfers::SnapshotLimits;

/// Timing and limits of every group on a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftOptions {
    /// How often a leader speaks when it has nothing to say.
    pub heartbeat: Duration,
    /// The shortest pause between two campaigns.
    pub election_min: Duration,
    /// The longest silence after which voters campaign. The leader's lease is two thirds of it.
    pub election_max: Duration,
    /// A group that nobody has used for so long hibernates; zero: none does.
    pub hibernate_after: Duration,
    /// A snapshot is taken, and the log purged, after this many entries.
    pub snapshot_entries: u64,
    /// Entries kept in the log behind a snapshot, for followers that lag a little.
    pub keep_entries: u64,
    /// The largest number of entries in one append.
    pub append_entries_max: u64,
    /// Passed to openraft, which does not enforce it: a snapshot transfer ends only when it stalls.
    pub snapshot_timeout: Duration,
    /// Requests queued in front of one group; when full, callers wait.
    pub queue_max: u64,
    /// Bytes of commands that all followers may apply ahead of their checkpoints. Beyond it, they wait for them.
    pub unsaved_bytes_max: u64,
    /// What snapshots may take from a host.
    pub snapshots: SnapshotLimits,
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(250),
            election_min: Duration::from_millis(1000),
            election_max: Duration::from_millis(1500),
            hibernate_after: Duration::from_secs(10),
            snapshot_entries: 10_000,
            keep_entries: 10_000,
            append_entries_max: 512,
            snapshot_timeout: Duration::from_secs(600),
            queue_max: 4096,
            unsaved_bytes_max: u64::MAX,
            snapshots: SnapshotLimits::default(),
        }
    }
}

/// Why a set of options is refused.
#[derive(Debug, thiserror::Error)]
#[error("raft options: {0}")]
pub struct RaftOptionsError(String);

impl RaftOptions {
    /// The leader's lease: for this long after hearing from its leader, a voter grants no vote.
    pub(crate) fn lease(&self) -> Duration {
        self.election_min.max(self.election_max * 2 / 3)
    }

    /// openraft takes its longest election timeout for the lease, and needs a shorter one beside it.
    fn election_timeout_min(&self) -> Duration {
        self.election_min.min(self.lease() * 15 / 16)
    }

    /// openraft's configuration for these options.
    pub(crate) fn to_openraft(&self, group: u64) -> Result<Arc<Config>, RaftOptionsError> {
        let millis = |duration: Duration| duration.as_millis() as u64;
        let config = Config {
            cluster_name: format!("group {group}"),
            heartbeat_interval: millis(self.heartbeat),
            // An append that was acknowledged a moment ago is as good as a heartbeat.
            heartbeat_min_interval: Some(millis(self.heartbeat) / 2),
            election_timeout_min: millis(self.election_timeout_min()),
            election_timeout_max: millis(self.lease()),
            install_snapshot_timeout: millis(self.snapshot_timeout),
            max_payload_entries: self.append_entries_max,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.snapshot_entries),
            max_in_snapshot_log_to_keep: self.keep_entries,
            replication_lag_threshold: self.snapshot_entries * 2,
            api_channel_size: Some(self.queue_max),
            notification_channel_size: Some(self.queue_max),
            // Seeded bug B25: a replica that was cut off comes back with a higher term and deposes the leader.
            enable_pre_vote: Some(!seeded_bug::is_on("B25")),
            // A follower whose log shrank has lost acknowledged entries: never replicate over that.
            allow_log_reversion: Some(false),
            // `pulse.rs` sends the heartbeats, and runs an election timer only where one is needed.
            enable_tick: false,
            enable_elect: false,
            // A restarted leader must wait out the promises that it has forgotten, like any voter.
            enable_leader_restore: Some(false),
            // A leader never removes itself (`change.rs`), and the task that watches for it wakes at every append.
            removed_leader_step_down: StepDownPolicy::Never,
            // Of times that are recorded for nobody.
            log_stage_capacity: Some(1),
            // `Cadence` mutes a leader without a quorum. openraft would take a coalesced one for such.
            quorum_loss_probe_interval: None,
            ..Config::default()
        };
        let config = config.validate().map_err(|e| RaftOptionsError(e.to_string()))?;
        Ok(Arc::new(config))
    }
}
