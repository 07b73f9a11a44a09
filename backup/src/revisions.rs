//! Revisions and appended keys after a restore.
//!
//! Clients of the lost cluster remember its revisions, including some from after the backup. If the new cluster
//! used them again, a resumed watch would wait in silence and a fencing token would go back. So every shard skips
//! far ahead and compacts there, as etcd's `--bump-revision` and `--mark-compacted` do.
//! Likewise, a reader that continues after its last appended key would miss the new ones if they sorted before it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use client::{Client, KeyRange, MutationError};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::Instant;

use crate::Progress;
use crate::chain::Chain;
use crate::restore::{RestoreError, RestoreOptions};

/// Room for the lost cluster's writes after the backup, should this machine's clock be wrong.
const GAP_MIN: u64 = 1 << 32;
/// The highest revision that a shard skips to.
const REVISION_MAX: u64 = 1 << 52;
/// A new shard refuses to skip until it has adopted the cluster's version.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const SHARDS_AT_ONCE: usize = 64;

/// Raises the shards' revisions. A shard that is in use and ahead of the backup is left alone.
pub(crate) async fn skip_ahead(
    client: &Client,
    chain: &Chain,
    options: RestoreOptions,
    progress: Progress<'_>,
) -> Result<(), RestoreError> {
    // The time orders two restores of one backup.
    let now_us = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_micros() as u64;
    let target = backed_up(chain, &KeyRange::all())
        .saturating_add(GAP_MIN)
        .max(now_us)
        .min(REVISION_MAX);
    let raise = |range: KeyRange| async move {
        // It gets no write, and may still be unavailable.
        if options.into_non_empty && chain.latest().manifest.lacks(&range) {
            return Ok(());
        }
        let key = range.start.clone().max(Bytes::from_static(&[0]));
        if options.into_non_empty && client.get(key.clone()).await?.revision >= backed_up(chain, &range) {
            return Ok(());
        }
        once_adopted(&key, || client.skip_revisions(key.clone(), target)).await
    };
    match stream::iter(shards_of(client, &KeyRange::all()))
        .map(Ok)
        .try_for_each_concurrent(SHARDS_AT_ONCE, raise)
        .await
    {
        Err(RestoreError::Write {
            source: MutationError::Invalid { .. },
            ..
        }) => {
            progress(
                "warning: revisions restart, because the cluster version is below 3; restart all watchers"
                    .to_owned(),
            );
            Ok(())
        }
        done => done,
    }
}

/// Raises the append floors of the shards that hold `keys`, unless they are of the cluster that the backup is of.
pub(crate) async fn carry_append_floor(
    client: &Client,
    chain: &Chain,
    keys: &KeyRange,
) -> Result<(), RestoreError> {
    let floor = chain
        .backups()
        .iter()
        .filter_map(|it| it.manifest.append_floor)
        .max();
    let Some(floor) = floor.filter(|_| !client.is_of_cluster(&chain.latest().manifest.cluster_id)) else {
        return Ok(());
    };
    let raise = |range: KeyRange| async move {
        let key = range.start.max(Bytes::from_static(&[0]));
        once_adopted(&key, || {
            client.raise_append_floor(key.clone(), floor.saturating_add(GAP_MIN))
        })
        .await
    };
    stream::iter(shards_of(client, keys))
        .map(Ok)
        .try_for_each_concurrent(SHARDS_AT_ONCE, raise)
        .await
}

/// Raises the append floors of a collection's slots to the highest among them. An entity that the restore
/// destroys may be created again in any slot.
pub(crate) async fn share_append_floor(
    client: &Client,
    collection: &str,
    progress: Progress<'_>,
) -> Result<(), RestoreError> {
    let slots = KeyRange::prefix(format!("{collection}/at/"));
    let keys = shards_of(client, &slots)
        .into_iter()
        .map(|shard| shard.start.max(slots.start.clone()));
    let reads = stream::iter(keys).map(async |key: Bytes| {
        let counters = client.shard_counters(key.clone()).await?;
        Ok::<_, RestoreError>((counters.append_floor, key))
    });
    let mut floors: Vec<(u64, Bytes)> = reads.buffer_unordered(SHARDS_AT_ONCE).try_collect().await?;
    let highest = floors.iter().map(|(floor, _)| *floor).max().unwrap_or(0);
    floors.retain(|(floor, _)| *floor < highest);
    let raise = |(_, key): (u64, Bytes)| async move {
        once_adopted(&key, || client.raise_append_floor(key.clone(), highest)).await
    };
    match stream::iter(floors)
        .map(Ok)
        .try_for_each_concurrent(SHARDS_AT_ONCE, raise)
        .await
    {
        Err(RestoreError::Write {
            source: MutationError::PermissionDenied { .. },
            ..
        }) => {
            progress(format!(
                "warning: without the right to write all keys, the order of appends is not kept for \
                 entities of {collection} that this restore destroys"
            ));
            Ok(())
        }
        done => done,
    }
}

/// The whole range of each shard that holds some of `keys`.
fn shards_of(client: &Client, keys: &KeyRange) -> Vec<KeyRange> {
    let next = |range: &KeyRange| {
        (!range.end.is_empty() && keys.contains(&range.end)).then(|| client.locate(&range.end).range)
    };
    std::iter::successors(Some(client.locate(&keys.start).range), next).collect()
}

/// The highest revision that the backup has for any key of `range`.
fn backed_up(chain: &Chain, range: &KeyRange) -> u64 {
    let overlapping = chain.overlapping(range);
    overlapping.map(|shard| shard.revision).max().unwrap_or(0)
}

async fn once_adopted<T, F: Future<Output = Result<T, MutationError>>>(
    key: &Bytes,
    write: impl Fn() -> F,
) -> Result<(), RestoreError> {
    let started = Instant::now();
    loop {
        match write().await {
            Err(MutationError::Invalid { .. }) if started.elapsed() < ADOPTION_TIMEOUT => {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            done => {
                let key = key.escape_ascii().to_string();
                return done
                    .map(drop)
                    .map_err(|source| RestoreError::Write { key, source });
            }
        }
    }
}
