//! The same calls on entities through the SDK and through a host's plain service.

use anyhow::{Context, ensure};
use bytes::Bytes;
use client::entity::{Change, CollectionFrom, EntityTransaction, Moved};
use client::{Action, Client};
use godwit_plain::proto::collection_watch_request::Position;
use godwit_plain::proto::store_client::StoreClient;
use godwit_plain::proto::{self as plain, event, operation};
use tonic::transport::Channel;

pub(super) const COLLECTION: &str = "users";
/// The prefix of appended keys.
pub(super) const LOG: &str = "log/";

/// An entity's id and one of its keys.
pub(super) type EntityKey = (String, Bytes);
/// A key's new value. `None`: it was deleted.
pub(super) type Event = (EntityKey, Option<Bytes>);

#[derive(Clone)]
pub(super) enum EntityApi {
    Sdk(Client),
    /// Each write has a request id of its own, which the shards must remember.
    Plain(StoreClient<Channel>),
}

impl EntityApi {
    pub(super) async fn get(self, (id, key): EntityKey) -> anyhow::Result<Option<Bytes>> {
        Ok(match self {
            Self::Sdk(client) => client
                .entity(COLLECTION, &id)?
                .get(key)
                .await?
                .map(|pair| pair.value),
            Self::Plain(mut store) => {
                let entity = name(&id);
                let request = plain::EntityGetRequest {
                    entity,
                    key,
                    ..Default::default()
                };
                store
                    .entity_get(request)
                    .await?
                    .into_inner()
                    .pair
                    .map(|pair| pair.value)
            }
        })
    }

    pub(super) async fn put(self, (id, key): EntityKey, value: Bytes) -> anyhow::Result<()> {
        match self {
            Self::Sdk(client) => client.entity(COLLECTION, &id)?.put(key, value).await?,
            Self::Plain(mut store) => {
                let (entity, request_id) = (name(&id), request_id());
                let request = plain::EntityPutRequest {
                    entity,
                    key,
                    value,
                    request_id,
                    ..Default::default()
                };
                store.entity_put(request).await?;
            }
        }
        Ok(())
    }

    /// Opens a feed of the entity's changes, puts, and waits until the feed has delivered that.
    pub(super) async fn put_watched(self, key: EntityKey, value: Bytes) -> anyhow::Result<()> {
        match self.clone() {
            Self::Sdk(client) => {
                let mut feed = client.entity(COLLECTION, &key.0)?.changes("", None).await?;
                self.put(key, value.clone()).await?;
                let is_ours = |change: &Change| matches!(change, Change::Put(pair) if pair.value == value);
                while !feed.next().await?.changes.iter().any(is_ours) {}
            }
            Self::Plain(mut store) => {
                let entity = name(&key.0);
                let request = plain::EntityChangesRequest {
                    entity,
                    ..Default::default()
                };
                let mut feed = store.entity_changes(request).await?.into_inner();
                ensure!(
                    feed.message().await?.is_some_and(|first| first.created),
                    "no feed"
                );
                self.put(key, value.clone()).await?;
                let is_ours =
                    |event: &plain::Event| event.pair.as_ref().is_some_and(|pair| pair.value == value);
                while !feed
                    .message()
                    .await?
                    .context("the feed ended")?
                    .events
                    .iter()
                    .any(is_ours)
                {}
            }
        }
        Ok(())
    }

    /// Sets the keys atomically.
    pub(super) async fn put_all(self, pairs: Vec<(EntityKey, Bytes)>) -> anyhow::Result<()> {
        match self {
            Self::Sdk(client) => {
                let mut puts = EntityTransaction::new();
                for ((id, key), value) in pairs {
                    puts = puts.then_in(&client.entity(COLLECTION, &id)?, Action::put(key, value));
                }
                client.transact_entities(puts).await?;
            }
            Self::Plain(mut store) => {
                let puts = pairs.into_iter().map(|((id, key), value)| {
                    let kind = Some(operation::Kind::Put(plain::PutRequest {
                        key,
                        value,
                        ..Default::default()
                    }));
                    let (entity, operation) = (name(&id), Some(plain::Operation { kind }));
                    plain::EntityOperation { entity, operation }
                });
                let (success, request_id) = (puts.collect(), request_id());
                store
                    .entity_txn(plain::EntityTxnRequest {
                        success,
                        request_id,
                        ..Default::default()
                    })
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the new key.
    pub(super) async fn append(self, id: &str, value: Bytes) -> anyhow::Result<Bytes> {
        Ok(match self {
            Self::Sdk(client) => client.entity(COLLECTION, id)?.append(LOG, value).await?,
            Self::Plain(mut store) => {
                let (entity, prefix, request_id) = (name(id), LOG.into(), request_id());
                let request = plain::EntityAppendRequest {
                    entity,
                    prefix,
                    value,
                    request_id,
                    ..Default::default()
                };
                store.entity_append(request).await?.into_inner().key
            }
        })
    }

    pub(super) async fn move_to(self, id: &str, region: String) -> anyhow::Result<()> {
        match self {
            Self::Sdk(client) => {
                let moved = client.entity(COLLECTION, id)?.move_to(&region).await?;
                ensure!(matches!(moved, Moved::Done | Moved::AlreadyThere), moved);
            }
            Self::Plain(mut store) => {
                let (entity, request_id) = (name(id), request_id());
                store
                    .entity_move(plain::EntityMoveRequest {
                        entity,
                        region,
                        request_id,
                    })
                    .await?;
            }
        }
        Ok(())
    }

    pub(super) async fn destroy(self, id: &str) -> anyhow::Result<()> {
        match self {
            Self::Sdk(client) => drop(client.entity(COLLECTION, id)?.destroy().await?),
            Self::Plain(mut store) => {
                let (entity, request_id) = (name(id), request_id());
                store
                    .entity_destroy(plain::EntityDestroyRequest { entity, request_id })
                    .await?;
            }
        }
        Ok(())
    }

    /// Delivers the collection's changes after `token`, and keeps that up to date. Only an error ends it.
    pub(super) async fn follow(self, token: &mut Bytes, deliver: impl Fn(Event)) -> anyhow::Result<()> {
        match self {
            Self::Sdk(client) => {
                let from = CollectionFrom::Token(token.clone());
                let mut feed = client.collection(COLLECTION)?.watch(from).await?;
                loop {
                    for (id, change) in feed.next().await? {
                        deliver(match change {
                            Change::Put(pair) => ((id, pair.key), Some(pair.value)),
                            Change::Delete(key) => ((id, key), None),
                        });
                    }
                    *token = feed.token();
                }
            }
            Self::Plain(mut store) => {
                let request = plain::CollectionWatchRequest {
                    collection: COLLECTION.to_owned(),
                    position: Some(Position::ResumeToken(token.clone())),
                    from_start: false,
                };
                let mut feed = store.collection_watch(request).await?.into_inner();
                loop {
                    let response = feed.message().await?.context("the feed ended")?;
                    for event in response.events {
                        let is_put = event.r#type() == event::Type::Put;
                        let pair = event.pair.context("an event without a key")?;
                        deliver(((event.id, pair.key), is_put.then_some(pair.value)));
                    }
                    if !response.resume_token.is_empty() {
                        *token = response.resume_token;
                    }
                }
            }
        }
    }
}

fn name(id: &str) -> String {
    format!("{COLLECTION}/{id}")
}

fn request_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}
