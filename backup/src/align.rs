//! Brings the copies of all shards to one consistent cut.
//!
//! The cut is taken at the end, so nothing has to hold back garbage collection. Until then, finished copies
//! follow their shards' changes. A copy whose shard was split or compacted meanwhile is made again.
//!
//! A sparse backup has no copies before its first cut, which asks every shard, and shows the ones that need a copy.

use std::time::Duration;

use client::{AvailableCut, Client, KeyRange};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::SHARDS_AT_ONCE;
use crate::create::{CreateError, Job, ShardCopy};

/// Cuts that are tried while shards keep splitting.
const CUTS_MAX: u32 = 10;
const FOLLOW_INTERVAL_MIN: Duration = Duration::from_millis(250);

/// Runs the jobs, and brings finished copies up to date at every `interval`.
pub(super) async fn copy_all(
    jobs: Vec<Job<'_>>,
    interval: Duration,
) -> Result<Vec<ShardCopy<'_>>, CreateError> {
    // Holds one message for each job at most.
    let (finished, mut arrivals) = mpsc::unbounded_channel();
    let copying = async move {
        let mut running =
            stream::iter(Vec::from_iter(jobs.into_iter().map(Job::run))).buffer_unordered(SHARDS_AT_ONCE);
        while let Some(copies) = running.try_next().await? {
            drop(finished.send(copies));
        }
        Ok::<(), CreateError>(())
    };
    let following = async {
        let interval = interval.max(FOLLOW_INTERVAL_MIN);
        let (mut copies, mut due) = (Vec::new(), Instant::now() + interval);
        loop {
            match timeout_at(due, arrivals.recv()).await {
                Ok(Some(more)) => copies.extend(more),
                Ok(None) => return Ok(copies),
                Err(_) => {
                    due = Instant::now() + interval;
                    copies = each(copies.into_iter().map(ShardCopy::follow).collect()).await?;
                }
            }
        }
    };
    Ok(futures_util::future::try_join(copying, following).await?.1)
}

/// The copies at one cut of all keys but the `lost` ones, that cut, and when it had been taken.
/// Of the `unread` shards, it copies those that have changed.
pub(super) async fn align<'a>(
    client: &Client,
    lost: &[KeyRange],
    mut copies: Vec<ShardCopy<'a>>,
    mut unread: Vec<Job<'a>>,
    interval: Duration,
) -> Result<(Vec<ShardCopy<'a>>, AvailableCut, std::time::Instant), CreateError> {
    for attempt in 0..CUTS_MAX {
        let cut = client.cut_without(lost).await.map_err(CreateError::Cut)?;
        let cut_at = std::time::Instant::now();
        copies = each(copies.into_iter().map(|copy| copy.advance(&cut)).collect()).await?;
        let changed = unread.extract_if(.., |job| !job.is_unchanged(&cut));
        let changed = Vec::from_iter(changed.map(|job| job.until(&cut)));
        copies.extend(match attempt {
            // A shard whose history is gone takes long, and the others must follow theirs meanwhile.
            0 => Box::pin(copy_all(changed, interval)).await?,
            _ => each(changed.into_iter().map(Job::run).collect()).await?,
        });
        client.flush().await;
        if copies.iter().all(|copy| copy.is_at(&cut)) {
            return Ok((copies, cut, cut_at));
        }
    }
    Err(CreateError::Unsettled { cuts: CUTS_MAX })
}

async fn each<T>(
    steps: Vec<impl Future<Output = Result<Vec<T>, CreateError>>>,
) -> Result<Vec<T>, CreateError> {
    stream::iter(steps)
        .buffer_unordered(SHARDS_AT_ONCE)
        .try_concat()
        .await
}
