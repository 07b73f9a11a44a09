//! The series that are read at each scrape.

use std::sync::Arc;

use godwit_node::host::LocalShard;
use godwit_node::keyspace::{Families, Labels};

use crate::front::{Front, lock};
use crate::home::{self, ETCD_VERSION};
use crate::store::Store;

/// Adds the series of `stores`, and those of the disk and the peers, which they share.
pub(crate) fn collect(front: &Front, stores: &[Arc<Store>], into: &mut Families) {
    if stores.is_empty() {
        return;
    }
    into.gauge(
        "etcd_server_version",
        "The version of etcd that keyspaces report.",
        &[("server_version", ETCD_VERSION)],
        1.0,
    );
    into.include_io_as_etcd(&front.host);
    front.peers.collect(into);
    for store in stores {
        keyspace(store, into);
    }
}

fn keyspace(store: &Store, into: &mut Families) {
    let Ok(settings) = store.in_map(|keyspace| keyspace.settings.clone()) else {
        return;
    };
    let (labels, local) = (
        &[("keyspace", settings.name.as_str())],
        store.front.host.shard(store.shard),
    );
    let changes = lock(&store.sightings).changes;
    let has_leader = !*store.is_leaderless.borrow() && store.front.host.has_quorum(store.shard);
    let is_leader = has_leader && local.as_ref().is_some_and(|local| local.group.is_leader());
    into.gauge(
        "etcd_server_has_leader",
        "1 while this host reaches the keyspace's home.",
        labels,
        has_leader.into(),
    );
    into.gauge(
        "etcd_server_is_leader",
        "1 on the keyspace's home.",
        labels,
        is_leader.into(),
    );
    into.counter(
        "etcd_server_leader_changes_seen_total",
        "New homes that this host has seen, planned moves included.",
        labels,
        changes as f64,
    );
    into.gauge(
        "etcd_server_quota_backend_bytes",
        "The keyspace's quota.",
        labels,
        settings.quota_bytes as f64,
    );
    store.metrics.collect(labels, into);
    let status = local.as_ref().map(|local| home::status(store, local));
    if let Some(status) = status.or_else(|| lock(&store.sightings).status.clone()) {
        into.gauge(
            "etcd_mvcc_db_total_size_in_bytes",
            "Size of the replica's file, or without one the home's; at least the size in use.",
            labels,
            status.db_size as f64,
        );
        into.gauge(
            "etcd_mvcc_db_total_size_in_use_in_bytes",
            "Bytes that count against the keyspace's quota.",
            labels,
            status.db_size_in_use as f64,
        );
    }
    if let Some(local) = &local {
        replica(local, labels, into);
    }
}

fn replica(local: &LocalShard, labels: Labels<'_>, into: &mut Families) {
    let (applied, revisions) = (
        local.group.status().applied.map_or(0, |at| at.index),
        local.store.revisions(),
    );
    let committed = local.group.commit_index().max(applied);
    into.counter(
        "etcd_server_proposals_committed_total",
        "The replica's commit index. An entry holds a batch of writes.",
        labels,
        committed as f64,
    );
    into.counter(
        "etcd_server_proposals_applied_total",
        "The replica's applied index.",
        labels,
        applied as f64,
    );
    into.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The replica's revision.",
        labels,
        revisions.current as f64,
    );
    into.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The replica's oldest readable revision.",
        labels,
        revisions.compacted as f64,
    );
}
