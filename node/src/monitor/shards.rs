//! Series of single shards, as many as the configuration allows: those with the lowest ids.

use super::families::Families;
use crate::host::{Host, LocalShard};

pub(super) fn collect(host: &Host, into: &mut Families) {
    let most = usize::try_from(host.config().monitoring.shards_max).unwrap_or(usize::MAX);
    let shards = host.shards();
    let left_out = shards.len().saturating_sub(most);
    for local in shards.iter().take(most) {
        one(local, into);
    }
    let index_bytes = shards.iter().map(|local| local.store.index_bytes());
    into.gauge(
        "godwit_index_bytes",
        "Memory of the key indexes of all replicas. Above index.bytes_max, the host folds them into their files.",
        &[],
        index_bytes.sum::<u64>() as f64,
    );
    let folded = shards.iter().filter_map(|local| local.store.base_revision());
    into.gauge(
        "godwit_folded_replicas",
        "Replicas whose key index is partly on disk.",
        &[],
        folded.count() as f64,
    );
    into.gauge(
        "godwit_shards_without_series",
        "Local shards without per-shard series because of monitoring.shards_max.",
        &[],
        left_out as f64,
    );
}

fn one(local: &LocalShard, into: &mut Families) {
    let shard = local.group.id().0.to_string();
    let status = local.group.status();
    let stats = local.store.stats();
    let is_leader = status.leader == Some(local.group.replica());
    let gauges = [
        (
            "godwit_shard_leader",
            "1 on the host that leads the shard.",
            u64::from(is_leader),
        ),
        ("godwit_shard_term", "The shard's Raft term.", status.term),
        (
            "godwit_shard_applied_index",
            "The last entry of the shard's log that is applied here.",
            status.applied.map_or(0, |at| at.index),
        ),
        (
            "godwit_shard_revision",
            "The shard's current revision.",
            local.store.revision(),
        ),
        ("godwit_shard_keys", "Keys of the shard.", stats.keys),
        (
            "godwit_shard_bytes",
            "Size of the shard's keys and current values.",
            stats.bytes,
        ),
    ];
    for (name, help, value) in gauges {
        into.gauge(name, help, &[("shard", &shard)], value as f64);
    }
}
