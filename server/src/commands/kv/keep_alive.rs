//! `godwit kv lease keep-alive`: renews a lease that another process granted.
//!
//! A split leaves the lease on both shards, and each part expires by itself. So each round renews the parts
//! that are known to have keys, and then looks for others and renews those too. Only the former must answer: an outage
//! of a shard whose part is empty must not let the keys on other shards expire.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use client::{Client, MutationError};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::command::unread;
use super::lease_parts;
use crate::VerbError;
use crate::output::notice;
use crate::text::abridged;

const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns `Ok` once the lease no longer exists, and an error when renewals have failed for its time to live.
pub(crate) async fn renew_until_gone(client: &Client, key: &Bytes, id: u64) -> Result<(), VerbError> {
    let status = client.lease_status(key.clone(), id).await;
    let Some(status) = status.map_err(|error| unread(abridged(key), error))? else {
        return Ok(());
    };
    let (ttl, mut keys) = (status.ttl, BTreeSet::from_iter(status.keys));
    notice(format!(
        "renewing lease {id} every {} ms until interrupted",
        ttl.as_millis() / 3
    ));
    let (mut expires, mut has_warned) = (Instant::now() + ttl, false);
    loop {
        let started = Instant::now();
        let anchors: BTreeMap<_, _> = keys
            .iter()
            .chain([key])
            .map(|key| (client.locate(key).shard_id, key.clone()))
            .collect();
        let renewals = join_all(anchors.values().map(|anchor| renew(client, anchor, id)));
        let renewed = timeout_at(expires, renewals)
            .await
            .map_err(|_| VerbError::NotRenewed { id, ttl })?;
        if renewed.contains(&false) {
            return Ok(());
        }
        expires = started + ttl;
        let searching = client.with_deadline(ttl / 3);
        let mut others = Vec::new();
        for part in lease_parts::find(&searching, id).await {
            match part {
                Ok((anchor, status)) => {
                    let shard = client.locate(&anchor);
                    if !anchors.contains_key(&shard.shard_id) {
                        others.push(anchor);
                    }
                    keys.retain(|key| !shard.range.contains(key));
                    keys.extend(status.keys);
                }
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    notice(format!(
                        "warning: the lease may have a part that is not renewed: {error}"
                    ));
                }
                Err(_) => {}
            }
        }
        // If one of these has keys, the next round reports its failure.
        drop(join_all(others.into_iter().map(|anchor| searching.keep_lease(anchor, id))).await);
        sleep_until(started + ttl / 3).await;
    }
}

/// Retries until the shard answers; returns whether the lease exists.
async fn renew(client: &Client, key: &Bytes, id: u64) -> bool {
    loop {
        match client.keep_lease(key.clone(), id).await {
            Ok(()) => return true,
            Err(MutationError::NoLease { .. }) => return false,
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
