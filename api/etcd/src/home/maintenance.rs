//! A replica's size, alarms and garbage collection.
//!
//! The home checks the quota before it proposes. Compacted versions do not count, even while they are still
//! in the file. Alarms are derived, and clear with their cause.

use std::time::Duration;

use godwit_node::host::LocalShard;
use godwit_node::upkeep::erasure::EraseError;
use placement::HostId;
use raft::Urgency;
use tonic::Status;

use crate::error::Error;
use crate::pb::{AlarmMember, AlarmType, DowngradeInfo, StatusResponse};
use crate::store::Store;

/// The release that the checks compare with. kubeadm demands a recent one, and some clients accept no suffix.
pub(crate) const ETCD_VERSION: &str = "3.5.30";
/// The schema of the files that are exported for etcd.
const STORAGE_VERSION: &str = "3.5.0";
/// Time for the feeds of other hosts to fetch the events that are about to be removed.
const FEED_GRACE: Duration = Duration::from_millis(250);

/// The host on which the keyspace is over its quota or at its share of memory, or which is exhausted.
pub(super) fn full_host(store: &Store, local: &LocalShard) -> Option<HostId> {
    let host = &store.front.host;
    let quota = store.in_map(|keyspace| keyspace.settings.quota_bytes).ok()?;
    (local.store.used_bytes() >= quota)
        .then(|| host.id())
        .or_else(|| exhausted_host(store))
        .or_else(|| host.host_at_share(local))
}

/// A voter's host that is short of disk space or memory.
pub(super) fn exhausted_host(store: &Store) -> Option<HostId> {
    let host = &store.front.host;
    host.short_of_space(store.shard)
        .or_else(|| host.short_of_memory(store.shard))
}

pub(crate) fn alarms(store: &Store, local: &LocalShard) -> Vec<AlarmMember> {
    let alarm = |alarm: AlarmType| {
        move |host: HostId| AlarmMember {
            member_id: host.0,
            alarm: alarm.into(),
        }
    };
    let corrupt = store
        .front
        .scrubber
        .corrupt_hosts(local)
        .into_iter()
        .map(alarm(AlarmType::Corrupt));
    corrupt
        .chain(full_host(store, local).map(alarm(AlarmType::Nospace)))
        .collect()
}

pub(crate) fn status(store: &Store, local: &LocalShard) -> StatusResponse {
    let (group, used) = (local.group.status(), local.store.used_bytes());
    let applied = group.applied.map_or(0, |at| at.index);
    let describe = |alarm: &AlarmMember| {
        format!(
            "memberID:{} alarm:{} ",
            alarm.member_id,
            alarm.alarm().as_str_name()
        )
    };
    let quota = store
        .in_map(|keyspace| keyspace.settings.quota_bytes)
        .unwrap_or(0);
    StatusResponse {
        header: None,
        version: ETCD_VERSION.to_owned(),
        db_size: local
            .store
            .file_size()
            .map_or(0, |size| size.taken_bytes)
            .max(used)
            .cast_signed(),
        db_size_in_use: used.cast_signed(),
        leader: store.front.host.id().0,
        raft_index: group.last_index.unwrap_or(0).max(applied),
        raft_term: group.term,
        raft_applied_index: applied,
        errors: alarms(store, local).iter().map(describe).collect(),
        is_learner: false,
        storage_version: STORAGE_VERSION.to_owned(),
        db_size_quota: i64::try_from(quota).unwrap_or(i64::MAX),
        downgrade_info: Some(DowngradeInfo::default()),
    }
}

/// Removes compacted versions now, as far as concurrent writes allow. Later checkpoints do the rest.
pub(super) async fn reclaim(store: &Store, local: &LocalShard) {
    if !local.store.has_forgotten_rows() {
        return;
    }
    tokio::time::sleep(FEED_GRACE).await;
    // Garbage stays while the memtable has rows, so the first round only empties that.
    for _ in 0..2 {
        let shard = local.store.clone();
        store
            .front
            .host
            .env()
            .background(move || while shard.sweep_ahead() {})
            .await;
        if let Err(error) = local.group.checkpoint(Urgency::Awaited).await {
            tracing::debug!(shard = %store.shard, %error, "compacted versions stay until the next checkpoint");
        }
    }
}

/// Rewrites this host's file of the keyspace, if it has one, and erases compacted versions from its WAL.
pub(crate) async fn defragment(store: &Store) -> Result<(), Error> {
    let host = &store.front.host;
    let Some(local) = host.shard(store.shard) else {
        return Ok(());
    };
    tokio::time::sleep(FEED_GRACE).await;
    match store.front.eraser.erase_replica(local).await {
        Ok(()) => Ok(()),
        // The file is rewritten, which is all that etcd promises, also without a quorum or with little space.
        Err(error @ (EraseError::Behind(_) | EraseError::Pinned(_) | EraseError::Wal(_))) => {
            tracing::warn!(shard = %store.shard, %error, "defragmented, but compacted data may remain");
            Ok(())
        }
        Err(error) => Err(Status::internal(error.to_string()).into()),
    }
}
