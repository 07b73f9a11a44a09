//! What this host takes of its disk, what its snapshots do, and what is wrong with it and with the shards it leads.

use std::collections::BTreeMap;

use client::proto::{Alarm, ScrubReply, ScrubbedReplica, SnapshotUsage, UsageReply, UsageRequest};
use placement::ShardId;
use prost::Message;
use raft::SnapshotCounts;

use crate::config::StorageConfig;
use crate::host::{Host, ReportReader};
use crate::upkeep::alarms::{Alarms, keyspace_usage};
use crate::upkeep::scrub::{Finding, Report, Scrubbed, Verdict, describe};

/// Few kinds have an alarm for each shard, so a reply stays within gRPC's default limit of 4 MiB.
const KIND_BYTES_MAX: usize = 1 << 20;

/// The host as it stands.
pub(super) fn usage(host: &Host, alarms: &Alarms, request: UsageRequest) -> UsageReply {
    let StorageConfig {
        quota_bytes,
        free_bytes_min,
    } = host.config().storage;
    let (look, _) = host.space().own();
    let snapshots = host.raft().map(raft::RaftHost::snapshot_counts);
    let mut alarms = alarms.list();
    UsageReply {
        host_id: host.id().0,
        holder_reads: host.holder_reads(),
        used_bytes: look.used_bytes,
        quota_bytes,
        free_bytes: look.free_bytes,
        free_bytes_min,
        snapshots: snapshots.map(snapshot_usage),
        alarms_omitted: truncate(&mut alarms),
        alarms,
        is_controller: host.leads_placement(),
        cpu_micros: crate::metrics::cpu_time().as_micros() as u64,
        memory_bytes: host.used_memory_bytes().unwrap_or(0),
        memory_bytes_max: host.memory_sizes().limit_bytes,
        keyspaces: keyspace_usage(host),
        collections: host.collection_usage(),
        tenants: match request.by_keyspace {
            true => host.keyspace_tenants(),
            false => host.largest_tenants(ReportReader::Operator),
        },
    }
}

fn snapshot_usage(counts: SnapshotCounts) -> SnapshotUsage {
    SnapshotUsage {
        sending: counts.sending,
        waiting: counts.waiting,
        receiving: counts.receiving,
        sent_bytes: counts.sent_bytes,
        received_bytes: counts.received_bytes,
        turned_away: counts.turned_away,
        held_back_ms: counts.held_back_ms,
    }
}

/// Returns how many alarms were dropped.
fn truncate(alarms: &mut Vec<Alarm>) -> u64 {
    let (count, mut bytes) = (alarms.len(), BTreeMap::<String, usize>::new());
    alarms.retain(|alarm| {
        let used = bytes.entry(alarm.kind.clone()).or_default();
        *used += alarm.encoded_len();
        *used <= KIND_BYTES_MAX
    });
    (count - alarms.len()) as u64
}

/// What a scrub came to, as operators are told.
pub(super) fn scrub_reply(shard: ShardId, report: Report) -> ScrubReply {
    ScrubReply {
        shard_id: shard.0,
        index: report.index,
        replicas: report.replicas.iter().map(scrubbed_replica).collect(),
    }
}

fn scrubbed_replica(scrubbed: &Scrubbed) -> ScrubbedReplica {
    let (checksum, keys) = match scrubbed.finding {
        Finding::Sum { checksum, keys } => (checksum, keys),
        _ => (0, 0),
    };
    let (verdict, detail) = match scrubbed.verdict {
        Verdict::Sound => ("sound", String::new()),
        Verdict::Corrupt => ("corrupt", describe(&scrubbed.finding)),
        Verdict::Unknown => ("unknown", describe(&scrubbed.finding)),
    };
    ScrubbedReplica {
        replica_id: scrubbed.replica.0,
        host_id: scrubbed.host.0,
        verdict: verdict.to_owned(),
        checksum,
        keys,
        detail,
    }
}
