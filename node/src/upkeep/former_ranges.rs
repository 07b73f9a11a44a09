//! Purging the logs that replicas wrote before a split, which hold keys of other shards.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use placement::ShardId;
use tokio::time::{Instant, timeout_at};

use crate::host::Host;

/// How long one pass waits. A purge that takes longer goes on in the next.
const PASS_TIMEOUT: Duration = Duration::from_secs(1);
/// Each purge may take a checkpoint.
const PARALLEL_MAX: usize = 8;

/// Purges the logs of these shards up to these versions of their ranges, and returns how many are left.
pub(crate) async fn purge_splits(host: &Host, shards: Vec<(ShardId, u64)>) -> usize {
    let (deadline, total) = (Instant::now() + PASS_TIMEOUT, shards.len());
    let purge = |(shard, generation)| async move {
        match host.shard(shard) {
            Some(local) => {
                local.store.generation() >= generation
                    && local.group.leave_former_range_behind().await.is_ok()
            }
            // It may not be open yet.
            None => host.is_member(),
        }
    };
    let (mut purges, mut left) = (
        stream::iter(shards).map(purge).buffer_unordered(PARALLEL_MAX),
        total,
    );
    while let Ok(Some(is_done)) = timeout_at(deadline, purges.next()).await {
        left -= usize::from(is_done);
    }
    left
}

/// Purges those that keep a new replica waiting.
pub(crate) async fn purge_withheld_splits(host: &Host) {
    let groups = host
        .groups()
        .into_iter()
        .filter(raft::Group::withholds_former_range);
    purge_splits(host, groups.map(|group| (group.id(), 0)).collect()).await;
}
