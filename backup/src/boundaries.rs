//! Restoring shard boundaries, by splitting the new cluster while it is empty.

use std::time::Duration;

use bytes::Bytes;
use client::proto::{ShardStatus, ShardsRequest, SplitShardRequest};
use client::{AdminClient, AdminError};
use tokio::time::{Instant, sleep};

use crate::{Chain, Progress};

/// Each split makes a file and holds an election. Too many at once starve a small host's heartbeats.
const SPLITS_AT_ONCE: usize = 8;
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// A refusal is an entry of the placement log.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Splits the cluster as the backup was, unless it has other boundaries. The data matters more than its layout,
/// so splits that fail only cause a warning.
pub async fn restore_boundaries(
    admin: &AdminClient,
    chain: &Chain,
    progress: Progress<'_>,
) -> Result<(), AdminError> {
    let wanted = Vec::from_iter(chain.shards().iter().map(|shard| shard.start.clone()));
    let (mut count, mut advanced, mut reported) = (0, Instant::now(), Instant::now());
    let mut cause = "see `godwit admin migrations`".to_owned();
    while advanced.elapsed() < STALL_TIMEOUT {
        let shards = match admin.shards(ShardsRequest::default()).await {
            Err(error @ AdminError::Stale { .. }) => {
                cause = error.to_string();
                continue;
            }
            reply => reply?.shards,
        };
        if shards
            .iter()
            .any(|shard| wanted.binary_search(&shard.start).is_err())
        {
            progress("the cluster has shard boundaries of its own, and keeps them".to_owned());
            return Ok(());
        }
        if shards.len() == wanted.len() {
            return Ok(());
        }
        if shards.len() > count {
            (count, advanced) = (shards.len(), Instant::now());
        }
        if reported.elapsed() >= REPORT_INTERVAL {
            progress(format!("shards made: {count} of {}", wanted.len()));
            reported = Instant::now();
        }
        let idle = || shards.iter().filter(|shard| shard.migration_id == 0);
        // A split occupies both halves.
        let room = SPLITS_AT_ONCE.saturating_sub((shards.len() - idle().count()) / 2);
        for split in idle().filter_map(|shard| median_split(shard, &wanted)).take(room) {
            let refused = admin.split_shard(split).await?.refused;
            if !refused.is_empty() {
                cause = refused;
                sleep(REFUSAL_PAUSE).await;
            }
        }
        sleep(POLL_PAUSE).await;
    }
    progress(format!(
        "warning: only {count} of {} shards were made: {cause}",
        wanted.len()
    ));
    Ok(())
}

fn median_split(shard: &ShardStatus, wanted: &[Bytes]) -> Option<SplitShardRequest> {
    let above = &wanted[wanted.partition_point(|key| *key <= shard.start)..];
    let within = &above[..above.partition_point(|key| shard.end.is_empty() || *key < shard.end)];
    Some(SplitShardRequest {
        shard_id: shard.shard_id,
        at: within.get(within.len() / 2)?.clone(),
        reason: "restored from a backup".to_owned(),
    })
}
