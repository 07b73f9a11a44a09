//! Leases over a key prefix.
//!
//! Shards keep leases separately, so each call goes to every shard of the prefix. Granting on all of them at
//! once means that no host has to remember where a lease is used, and that a late put cannot revive it.

use std::time::Duration;

use client::proto::{GrantLease, KeepLease, KeyRun, RevokeLease, mutation};
use client::{KeyRange, MutationError, ReadError};
use futures_util::{StreamExt, stream};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::{
    Lease, LeaseGrantRequest, LeaseKeepAliveResponse, LeaseRevokeResponse, LeaseTimeToLiveResponse,
};
use crate::request_id;

const TTL_MS_MAX: u64 = 366 * 24 * 60 * 60 * 1_000;
const CONCURRENT_SHARDS_MAX: usize = 256;
const LISTED_KEYS_MAX: usize = 500;

pub(crate) async fn grant(call: Call, request: LeaseGrantRequest) -> Result<Lease, CallError> {
    let ttl_ms = request.ttl_ms;
    if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(InvalidRequest::Ttl {
            ttl_ms,
            limit: TTL_MS_MAX,
        }
        .into());
    }
    let digest = request_id::unnumbered(&request.request_id, &request)?;
    let digest = &request_id::for_lease(digest, call.user_name.as_deref());
    let drawn = digest
        .first_chunk()
        .map_or_else(rand::random, |name| u64::from_be_bytes(*name));
    let id = (drawn >> (u64::BITS - request_id::LEASE_BITS)).max(1);
    let (call, lease) = (
        &call,
        Lease {
            id,
            prefix: request.prefix,
            request_id: None,
        },
    );
    // Each shard is offered the whole prefix: it executes a request id once, even after a merge.
    let KeyRange { start, end } = KeyRange::prefix(lease.prefix.clone());
    let keys = &KeyRun { start, end };
    on_each_shard(call, &lease, |part| async move {
        let grant = GrantLease {
            key: part.start,
            lease: id,
            ttl_ms,
            on: Some(keys.clone()),
        };
        Ok(call
            .client()
            .execute(mutation::Op::GrantLease(grant), digest.clone())
            .await?)
    })
    .await?;
    Ok(lease)
}

pub(crate) async fn keep_alive(call: Call, lease: Lease) -> Result<LeaseKeepAliveResponse, CallError> {
    let (call, lease) = (&call, &lease);
    on_each_shard(call, lease, |part| async move {
        let keep = KeepLease {
            key: part.start,
            lease: lease.id,
            until: Some(part.end),
        };
        match call
            .client()
            .execute(mutation::Op::KeepLease(keep), Default::default())
            .await
        {
            Err(MutationError::NoLease { .. }) => Err(lease.not_found()),
            renewed => Ok(renewed?),
        }
    })
    .await?;
    Ok(LeaseKeepAliveResponse {})
}

pub(crate) async fn revoke(call: Call, lease: Lease) -> Result<LeaseRevokeResponse, CallError> {
    let (call, lease) = (&call, &lease);
    let id = &request_id::of_method("LeaseRevoke", lease.request_id(), lease)?;
    let revoke_at = |key, id| async move {
        let revoke = mutation::Op::RevokeLease(RevokeLease { key, lease: lease.id });
        match call.client().execute(revoke, id).await {
            Err(MutationError::NoLease { .. }) => Ok(false),
            revoked => revoked.map(|_| true),
        }
    };
    let found = on_each_shard(call, lease, |part| async move {
        let existed = revoke_at(part.start.clone(), id.clone()).await?;
        if existed && id.is_empty() {
            return Ok(true);
        }
        // After a merge, the lease may live only further on in the shard, and the id may be that of the other half.
        let key = match call.client().find_lease(part.start, lease.id).await {
            Ok(Some((key, _))) => key,
            // The user may be allowed only to write.
            Ok(None) | Err(ReadError::PermissionDenied { .. }) => return Ok(existed),
            Err(error) => return Err(CallError::from(error)),
        };
        let id = if existed { Default::default() } else { id.clone() };
        Ok(revoke_at(key, id).await? || existed)
    });
    Ok(LeaseRevokeResponse {
        existed: found.await?.contains(&true),
    })
}

pub(crate) async fn time_to_live(call: Call, lease: Lease) -> Result<LeaseTimeToLiveResponse, CallError> {
    Ok(call
        .read(|| status(&call, &lease), prost::Message::encoded_len)
        .await?
        .0)
}

async fn status(call: &Call, lease: &Lease) -> Result<LeaseTimeToLiveResponse, CallError> {
    // With an old map, a merged shard would be counted twice.
    call.client().refresh_map().await?;
    let parts = on_each_shard(call, lease, |part| async move {
        let status = call.client().lease_status(part.start, lease.id).await?;
        status.ok_or_else(|| lease.not_found())
    })
    .await?;
    let millis = |time: Option<Duration>| time.unwrap_or_default().as_millis() as u64;
    let mut keys: Vec<_> = parts.iter().flat_map(|part| part.keys.clone()).collect();
    keys.sort();
    keys.truncate(LISTED_KEYS_MAX);
    Ok(LeaseTimeToLiveResponse {
        ttl_ms: millis(parts.iter().map(|part| part.ttl).min()),
        remaining_ms: millis(parts.iter().map(|part| part.left).min()),
        key_count: parts.iter().map(|part| part.keys_total).sum(),
        keys,
    })
}

/// Runs `operation` on each shard's part of the lease's prefix. A failing shard does not stop the others.
async fn on_each_shard<T, F: Future<Output = Result<T, CallError>>>(
    call: &Call,
    lease: &Lease,
    operation: impl Fn(KeyRange) -> F,
) -> Result<Vec<T>, CallError> {
    if lease.id == 0 {
        return Err(InvalidRequest::Missing("the lease's id").into());
    }
    let client = call.client();
    let mut parts = client.parts_of(&KeyRange::prefix(lease.prefix.clone()));
    parts.retain(|part| part.contains(&part.start));
    let mut outcomes = Vec::new();
    while !parts.is_empty() {
        let running = stream::iter(parts.clone()).map(&operation);
        outcomes.extend(
            running
                .buffer_unordered(CONCURRENT_SHARDS_MAX)
                .collect::<Vec<_>>()
                .await,
        );
        // If the map was out of date and a part has been split, only its first shard was reached.
        parts = parts
            .iter()
            .flat_map(|part| client.parts_of(part).split_off(1))
            .collect();
    }
    outcomes.into_iter().collect()
}

impl Lease {
    fn not_found(&self) -> CallError {
        CallError::NoLease {
            id: self.id,
            prefix: self.prefix.clone(),
        }
    }
}
