//! A lease as one thing: the parts with its id on all shards.
//!
//! A split leaves a part on each side, and each part expires by itself. A command has only the id, so it asks every shard.

use std::collections::HashMap;

use bytes::Bytes;
use client::{Client, KeyRange, LeaseStatus, MutationError, ReadError};
use futures_util::future::join_all;

use super::command::{unread, unwritten};
use crate::{VerbError, text};

/// A key at which the lease lives in one shard, and its status there.
pub(crate) type Part = (Bytes, LeaseStatus);
/// What the shards with a part have answered, and why others have not.
pub(crate) type Answers<T> = Vec<Result<T, VerbError>>;

/// In the order of their keys.
pub(crate) async fn find(client: &Client, id: u64) -> Answers<Part> {
    on_each_shard(client, async |shard| {
        let found = client.find_lease(shard.start.clone(), id).await;
        found.map_err(|error| unread(text::range(&shard.start, &shard.end), error))
    })
    .await
}

/// Renews each part once.
pub(crate) async fn keep(client: &Client, id: u64) -> Answers<()> {
    change(client, id, async |key| client.keep_lease(key, id).await).await
}

/// Ends each part.
pub(crate) async fn revoke(client: &Client, id: u64) -> Answers<()> {
    change(client, id, async |key| {
        client.revoke_lease(key, id).await.map(drop)
    })
    .await
}

/// A read finds the part, so that shards without one log nothing.
async fn change(
    client: &Client,
    id: u64,
    change: impl AsyncFn(Bytes) -> Result<(), MutationError>,
) -> Answers<()> {
    on_each_shard(client, async |shard| {
        let key = match client.find_lease(shard.start.clone(), id).await {
            Ok(Some((key, _))) => key,
            Ok(None) => return Ok(None),
            // The user may be allowed only to write.
            Err(ReadError::PermissionDenied { .. }) => shard.start.clone(),
            Err(error) => return Err(unread(text::range(&shard.start, &shard.end), error)),
        };
        match change(key.clone()).await {
            Err(MutationError::NoLease { .. }) => Ok(None),
            changed => changed.map(Some).map_err(|error| unwritten(&key, error)),
        }
    })
    .await
}

/// A failing shard does not stop the others. The answers may reveal splits and merges, whose shards are then asked too.
async fn on_each_shard<T>(
    client: &Client,
    ask: impl AsyncFn(&KeyRange) -> Result<Option<T>, VerbError>,
) -> Answers<T> {
    let mut answers: HashMap<KeyRange, Result<Option<T>, VerbError>> = HashMap::new();
    loop {
        let shards = client.parts_of(&KeyRange::all());
        let unasked = Vec::from_iter(shards.iter().filter(|shard| !answers.contains_key(shard)));
        if unasked.is_empty() {
            return Vec::from_iter(
                shards
                    .iter()
                    .filter_map(|shard| answers.remove(shard)?.transpose()),
            );
        }
        let asking = unasked
            .into_iter()
            .map(async |shard| (shard.clone(), ask(shard).await));
        answers.extend(join_all(asking).await);
    }
}
