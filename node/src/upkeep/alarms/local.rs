//! Alarms about this host, and about the shards and keyspaces that it leads.

use bytesize::ByteSize;
use client::proto::{Alarm, KeyspaceUsage};
use placement::{HostState, ShardId};
use raft::RaftHost;
use storage::shard::{REQUEST_ID_LIFE_MS, REQUEST_IDS_MAX};

use crate::host::{AlarmKind, Host};
use crate::replicas::Replicas;
use crate::upkeep::scrub::Scrubber;

const NEAR_QUOTA_PERCENT: u64 = 80;
/// Copies stop before a host is quite full, when the next shard does not fit.
const CAPACITY_PERCENT: u64 = 90;

/// The size of each keyspace that this host leads.
pub(crate) fn keyspace_usage(host: &Host) -> Vec<KeyspaceUsage> {
    let map = host.map();
    let led = map.keyspaces.iter().filter_map(|(shard, keyspace)| {
        let local = host.shard(*shard).filter(|local| local.group.is_leader())?;
        Some(KeyspaceUsage {
            shard_id: shard.0,
            used_bytes: local.store.used_bytes(),
            quota_bytes: keyspace.settings.quota_bytes,
        })
    });
    led.collect()
}

pub(super) fn alarms(host: &Host, replicas: &Replicas, scrubber: &Scrubber) -> impl Iterator<Item = Alarm> {
    [no_space(host), no_memory(host), capacity(host), clock(host)]
        .into_iter()
        .flatten()
        .chain(super::shares::alarm(host))
        .chain(postponed(host))
        .chain(stuck(host))
        .chain(corrupt(scrubber))
        .chain(damaged(host, replicas))
        .chain(unreadable(host))
        .chain(unknown_keyspaces(host, replicas))
        .chain(snapshots(host))
        .chain(request_ids(host))
        .chain(keyspace_usage(host).into_iter().filter_map(quota))
}

fn no_space(host: &Host) -> Option<Alarm> {
    let (look, since_ms) = host.space().own();
    let config = &host.config().storage;
    let quota = match config.quota_bytes {
        0 => "without a quota".to_owned(),
        quota => format!("of a quota of {}", ByteSize(quota)),
    };
    let [used, free, min] = [look.used_bytes, look.free_bytes, config.free_bytes_min].map(ByteSize);
    let detail = format!("{used} are used {quota}; {free} are free on the disk, and the minimum is {min}");
    Some(Alarm {
        since_ms: since_ms?,
        ..AlarmKind::NoSpace.at(host.id(), detail)
    })
}

fn postponed(host: &Host) -> impl Iterator<Item = Alarm> {
    let mut jobs = host.postponed_jobs();
    jobs.retain(|(shard, _)| host.shard(*shard).is_some());
    jobs.into_iter().map(|(shard, shortage)| Alarm {
        shard_id: shard.0,
        ..AlarmKind::Postponed.at(host.id(), shortage.to_string())
    })
}

fn no_memory(host: &Host) -> Option<Alarm> {
    let (usage, since_ms) = host.memory().own();
    let [used, max] = [usage.used_bytes, host.memory_sizes().limit_bytes].map(ByteSize);
    Some(Alarm {
        since_ms: since_ms?,
        ..AlarmKind::NoMemory.at(host.id(), format!("{used} of {max} of memory are in use"))
    })
}

fn capacity(host: &Host) -> Option<Alarm> {
    let threshold = host.capacity_bytes() / 100 * CAPACITY_PERCENT;
    // Spares a visit of every shard.
    if host.space().own().0.used_bytes < threshold {
        return None;
    }
    let held: u64 = host.shards().iter().map(|local| local.store.stats().bytes).sum();
    let detail = format!(
        "its shards hold {} of a capacity of {}",
        ByteSize(held),
        ByteSize(host.capacity_bytes())
    );
    (held >= threshold).then(|| AlarmKind::Capacity.at(host.id(), detail))
}

fn clock(host: &Host) -> Option<Alarm> {
    let raft = host.raft()?;
    let rate = raft
        .clock_drift_percent()
        .map(|percent| format!("the clock's rate differs by {percent:+}% from that of its peers"));
    let offset = raft.clock_offset_ms().map(|offset_ms| {
        let direction = if offset_ms > 0 { "ahead of" } else { "behind" };
        let seconds = (offset_ms.unsigned_abs() + 500) / 1_000;
        format!("the wall clock is {seconds} s {direction} those of its peers")
    });
    let details = Vec::from_iter(rate.into_iter().chain(offset));
    (!details.is_empty()).then(|| AlarmKind::Clock.at(host.id(), details.join("; ")))
}

fn stuck(host: &Host) -> impl Iterator<Item = Alarm> {
    let detail = "the replica lacks the shard that it must merge with";
    host.neighbours()
        .stuck()
        .into_iter()
        // Otherwise the other shard may still be opening.
        .filter(|_| host.is_member())
        .map(move |(shard, waited)| Alarm {
            shard_id: shard.0,
            replica_id: host.shard(shard).map_or(0, |local| local.group.replica().0),
            since_ms: host.now_ms().saturating_sub(waited.as_millis() as u64),
            ..AlarmKind::Stuck.at(host.id(), detail.to_owned())
        })
}

fn corrupt(scrubber: &Scrubber) -> impl Iterator<Item = Alarm> {
    scrubber
        .scrub_alarms()
        .into_iter()
        .map(|((shard, replica), corrupt)| Alarm {
            shard_id: shard.0,
            replica_id: replica.0,
            since_ms: corrupt.since_ms,
            ..AlarmKind::Corrupt.at(corrupt.host, corrupt.detail)
        })
}

fn damaged(host: &Host, replicas: &Replicas) -> impl Iterator<Item = Alarm> {
    let advice = "The replica is replaced automatically if its shard has a quorum without it. Otherwise see \
                  `godwit admin recover SHARD`, or restore a backup into a new cluster. Check the host's disk.";
    replicas
        .damaged_replicas()
        .into_iter()
        .map(move |(replica, damaged)| Alarm {
            shard_id: damaged.shard.0,
            replica_id: replica.0,
            since_ms: damaged.since_ms,
            advice: advice.to_owned(),
            ..AlarmKind::Corrupt.at(host.id(), damaged.detail)
        })
}

fn unreadable(host: &Host) -> impl Iterator<Item = Alarm> {
    let running = host.shards_where(|local| local.store.corruption().is_some());
    running.into_iter().filter_map(move |local| {
        let (shard, replica) = (local.group.id(), local.group.replica());
        let detail = format!(
            "{}: {}",
            host.replica_file(shard, replica).display(),
            local.store.corruption()?
        );
        Some(Alarm {
            shard_id: shard.0,
            replica_id: replica.0,
            ..AlarmKind::Corrupt.at(host.id(), detail)
        })
    })
}

fn unknown_keyspaces(host: &Host, replicas: &Replicas) -> impl Iterator<Item = Alarm> {
    let advice =
        "Save it with `godwit backup create --from-data-dir` on the stopped host, then delete the file.";
    replicas
        .unknown_keyspaces()
        .into_iter()
        .map(move |(shard, file)| {
            let detail = format!(
                "{} holds a keyspace whose name was lost in a forced recovery",
                file.display()
            );
            Alarm {
                shard_id: shard.0,
                advice: advice.to_owned(),
                ..AlarmKind::Unavailable.at(host.id(), detail)
            }
        })
}

fn snapshots(host: &Host) -> impl Iterator<Item = Alarm> {
    let mut failing = host.raft().map(RaftHost::failing_snapshots).unwrap_or_default();
    // No success will clear the failures of a decommissioned host.
    host.look_at_placement(|state| {
        let is_removed = |id| state.host(id).is_some_and(|to| to.state == HostState::Removed);
        failing.retain(|failing| !is_removed(failing.to));
    });
    let sender = host.id().0;
    failing.into_iter().map(move |failing| {
        let detail = format!(
            "{} snapshots from host {sender} failed: {}",
            failing.attempts, failing.error
        );
        Alarm {
            shard_id: failing.shard.0,
            ..AlarmKind::Snapshot.at(failing.to, detail)
        }
    })
}

fn request_ids(host: &Host) -> impl Iterator<Item = Alarm> {
    let now_ms = host.now_ms();
    let full = host.shards_where(|local| {
        local.group.is_leader()
            && local.store.is_full_of_request_ids()
            // Only entries let ids expire, so a shard without writes stays full.
            && now_ms.saturating_sub(local.store.clock_ms()) < REQUEST_ID_LIFE_MS
    });
    full.into_iter().map(|local| {
        let detail = format!("the shard holds {REQUEST_IDS_MAX} request ids");
        AlarmKind::RequestIds.of(local.group.id(), detail)
    })
}

fn quota(usage: KeyspaceUsage) -> Option<Alarm> {
    let kind = match usage
        .used_bytes
        .saturating_mul(100)
        .checked_div(usage.quota_bytes)?
    {
        0..NEAR_QUOTA_PERCENT => return None,
        NEAR_QUOTA_PERCENT..100 => AlarmKind::NearQuota,
        100.. => AlarmKind::Quota,
    };
    let [used, quota] = [usage.used_bytes, usage.quota_bytes].map(ByteSize);
    Some(kind.of(
        ShardId(usage.shard_id),
        format!("{used} are used of a quota of {quota}"),
    ))
}
