//! What this host has served since it was started: accesses by origin, and requests by kind with how long they took.

use client::proto::{DurationBucket, KindLoad, LoadReply, OriginLoad};

use crate::host::Host;

pub(super) fn load(host: &Host) -> LoadReply {
    let origins = host.profiler().map(godwit_control::profiler::Profiler::served);
    let origin = |(zone, accesses): (placement::Zone, u64)| OriginLoad {
        zone: zone.0,
        accesses,
    };
    let kinds = host.metrics().requests.loads();
    let kind = |load: crate::metrics::RequestLoad| KindLoad {
        kind: load.kind.to_owned(),
        requests: load.requests,
        sum_micros: load.sum_micros,
        buckets: load
            .buckets
            .into_iter()
            .map(|(up_to_micros, requests)| DurationBucket {
                up_to_micros,
                requests,
            })
            .collect(),
    };
    LoadReply {
        host_id: host.id().0,
        at_ms: host.now_ms(),
        task_polls: task_polls(),
        peer_requests: host.raft().map_or(0, raft::RaftHost::peer_requests),
        wal_syncs: host.log().stats().commits,
        wal_stall_micros: host.metrics().wal_stall_micros(),
        traffic: host.region_traffic().rows(),
        origins: origins.into_iter().flatten().map(origin).collect(),
        kinds: kinds.into_iter().map(kind).collect(),
    }
}

#[cfg(tokio_unstable)]
fn task_polls() -> u64 {
    let metrics = tokio::runtime::Handle::current().metrics();
    (0..metrics.num_workers())
        .map(|worker| metrics.worker_poll_count(worker))
        .sum()
}

/// tokio does not count them in such a build.
#[cfg(not(tokio_unstable))]
fn task_polls() -> u64 {
    0
}
