//! The Raft groups of a host, its log, and its snapshots.

use raft::SnapshotCounts;
use storage::log::LogStats;

use super::families::Families;
use super::metrics::seconds;
use crate::host::Host;

pub(super) fn collect(host: &Host, into: &mut Families) {
    groups(host, into);
    log(&host.log().stats(), into);
    into.gauge(
        "godwit_raft_log_live_max_bytes",
        "The setting log.live_bytes_max, above which the WAL is purged.",
        &[],
        host.config().log.live_bytes_max as f64,
    );
    if let Some(raft) = host.raft() {
        snapshots(&raft.snapshot_counts(), into);
    }
}

fn groups(host: &Host, into: &mut Families) {
    let [mut leaders, mut voters, mut learners] = [0_u32; 3];
    let (mut leaderless, mut hibernating, mut lag) = (0_u32, 0_u32, 0);
    for group in host.shards().into_iter().map(|local| local.group) {
        let status = group.status();
        let is_leader = status.leader == Some(group.replica());
        match (is_leader, group.is_voter()) {
            (true, _) => leaders += 1,
            (false, true) => voters += 1,
            (false, false) => learners += 1,
        }
        leaderless += u32::from(status.leader.is_none() || !host.has_quorum(group.id()));
        hibernating += u32::from(group.hibernates());
        let last = status.last_index.map_or(0, |last| last + 1);
        let behind = status.progress.values();
        let behind = behind.map(|progress| last.saturating_sub(progress.matched.map_or(0, |at| at + 1)));
        lag = lag.max(behind.max().unwrap_or(0));
    }
    for (role, count) in [("leader", leaders), ("voter", voters), ("learner", learners)] {
        into.gauge(
            "godwit_raft_groups",
            "Shard replicas on this host, by Raft role.",
            &[("role", role)],
            f64::from(count),
        );
    }
    into.gauge(
        "godwit_raft_groups_without_leader",
        "Shard replicas on this host that know of no leader, or are cut off from their quorum.",
        &[],
        f64::from(leaderless),
    );
    into.gauge(
        "godwit_raft_groups_hibernating",
        "Shard replicas on this host that are hibernating.",
        &[],
        f64::from(hibernating),
    );
    into.gauge(
        "godwit_raft_replication_lag_entries",
        "Largest follower lag among the shards that this host leads.",
        &[],
        lag as f64,
    );
}

fn log(stats: &LogStats, into: &mut Families) {
    let counters = [
        (
            "godwit_raft_log_records_total",
            "Records written to the WAL since it was created.",
            stats.records,
        ),
        (
            "godwit_raft_log_commits_total",
            "WAL commits (fsyncs) since the host started.",
            stats.commits,
        ),
    ];
    for (name, help, value) in counters {
        into.counter(name, help, &[], value as f64);
    }
    let gauges = [
        (
            "godwit_raft_log_bytes",
            "Size of the records in all WAL segments.",
            stats.bytes,
        ),
        (
            "godwit_raft_log_live_bytes",
            "Size of the WAL entries that are still needed.",
            stats.live_bytes,
        ),
        (
            "godwit_raft_log_segments",
            "WAL segment files.",
            stats.segments as u64,
        ),
        (
            "godwit_raft_log_queued_records",
            "Records queued for the WAL writer.",
            stats.queued as u64,
        ),
        (
            "godwit_raft_log_cached_bytes",
            "Bytes of recent entries in memory.",
            stats.cached_bytes as u64,
        ),
    ];
    for (name, help, value) in gauges {
        into.gauge(name, help, &[], value as f64);
    }
}

fn snapshots(counts: &SnapshotCounts, into: &mut Families) {
    let states = [
        ("sending", counts.sending),
        ("waiting", counts.waiting),
        ("receiving", counts.receiving),
    ];
    for (state, count) in states {
        into.gauge(
            "godwit_snapshots",
            "Snapshot transfers in progress to and from this host.",
            &[("state", state)],
            count as f64,
        );
    }
    let counters = [
        (
            "godwit_snapshot_sent_bytes_total",
            "Bytes of snapshots sent.",
            counts.sent_bytes as f64,
        ),
        (
            "godwit_snapshot_received_bytes_total",
            "Bytes of snapshots received.",
            counts.received_bytes as f64,
        ),
        (
            "godwit_snapshots_turned_away_total",
            "Snapshots rejected for a later retry.",
            counts.turned_away as f64,
        ),
        (
            "godwit_snapshot_held_back_seconds_total",
            "Time for which snapshots and log catch-up were throttled.",
            seconds(counts.held_back_ms),
        ),
    ];
    for (name, help, value) in counters {
        into.counter(name, help, &[], value);
    }
}
