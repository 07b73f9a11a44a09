//! The handle of an entity, and the slots at which an operation looks for it first.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::EntityError;
use super::collection::check_collection;
use super::layout::{self, ID_BYTES_MAX, Marker};
use crate::Client;
use crate::proto::{Get, reply};
use crate::request::Operation;
use crate::seam::within;

/// The own slot is near. If it does not answer at once, it must not delay an access to another.
const PROBE_TIMEOUT: Duration = Duration::from_millis(25);

/// A key space of its own, such as one user's data. Its first put or add creates it in the caller's region.
///
/// Operations have the deadline and read mode of the [`Client`] that made the handle, and the same guarantees as on
/// plain keys, also while the entity moves.
#[derive(Debug, Clone)]
pub struct Entity {
    pub(super) client: Client,
    name: Arc<str>,
    /// The position of the `/` in the name.
    slash: usize,
    pub(super) is_passive: bool,
    /// Replaces the limit of a copy, for tests.
    pub(super) copied_keys_max: Option<u64>,
}

/// Where an entity is likely to be.
#[derive(Debug, Clone, Copy)]
pub(super) struct Guess {
    pub(super) cached: Option<u32>,
    /// The slot of the client's region.
    pub(super) own: u32,
    /// The shard map shows the entity's own shard in the client's region, so no probe can find it nearer.
    is_near: bool,
}

impl Client {
    /// The handle of an entity, which need not exist. Sends no request.
    ///
    /// # Errors
    /// An id has 1 to 256 bytes, without `/` and control characters.
    pub fn entity(&self, collection: &str, id: &str) -> Result<Entity, EntityError> {
        check_collection(collection)?;
        if !layout::is_id(id) {
            let rule =
                format!("an entity's id has 1 to {ID_BYTES_MAX} bytes, without `/` and control characters");
            return Err(EntityError::invalid(rule));
        }
        Ok(Entity {
            client: self.clone(),
            name: [collection, "/", id].concat().into(),
            slash: collection.len(),
            is_passive: false,
            copied_keys_max: None,
        })
    }

    /// The same for a name such as `users/4f1c`.
    pub fn entity_named(&self, name: &str) -> Result<Entity, EntityError> {
        let malformed = || EntityError::invalid("an entity is named COLLECTION/ID, such as users/4f1c");
        let (collection, id) = name.split_once('/').ok_or_else(malformed)?;
        self.entity(collection, id)
    }
}

impl Entity {
    /// The collection and the id, such as `users/4f1c`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The collection's name.
    #[must_use]
    pub fn collection(&self) -> &str {
        &self.name[..self.slash]
    }

    /// The id within the collection.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.name[self.slash + 1..]
    }

    /// The same entity through the client that runs a transaction.
    pub(super) fn through(&self, client: &Client) -> Self {
        client.note_passive(self);
        Self {
            is_passive: self.is_passive,
            copied_keys_max: self.copied_keys_max,
            client: client.clone(),
            name: Arc::clone(&self.name),
            slash: self.slash,
        }
    }

    pub(super) fn marker(&self, slot: u32) -> Marker {
        Marker::new(self.collection(), slot, self.id())
    }

    pub(super) fn locator_key(&self) -> Bytes {
        layout::locator_key(self.collection(), self.id())
    }

    pub(super) async fn guess(&self) -> Result<Guess, EntityError> {
        let route = self.client.known_collection(self.collection()).await?;
        Ok(self.guess_from(self.client.own_slot(&route)))
    }

    /// The same for an access. An entity that this region uses may have come here since its slot was cached, and the own
    /// slot's home can say so without a round trip to another region.
    pub(super) async fn checked(&self, mut guess: Guess) -> Guess {
        if guess.cached.is_some() && !guess.is_near {
            let (probe, marker) = (
                self.passive().client.with_unconfirmed_reads(),
                self.marker(guess.own),
            );
            let probing = Box::pin(
                probe
                    .call(Operation::Get(Get {
                        key: marker.key,
                        revision: 0,
                    }))
                    .run(),
            );
            if let Ok(Ok(answer)) = within(&self.client.config().clock, PROBE_TIMEOUT, probing).await
                && matches!(answer.result, reply::Result::Get(found) if found.pair.is_some())
            {
                self.remember(guess, None);
                guess.cached = None;
            }
        }
        guess
    }

    pub(super) fn guess_from(&self, own: u32) -> Guess {
        let cluster = &self.client.cluster;
        let route = cluster.directory.find(self.collection());
        let shard = route.as_ref().and_then(|route| route.own_shard(self.id()));
        let near = shard.filter(|shard| shard.region_slot == own && shard.slot != own);
        let cached = match near {
            Some(shard) => Some(shard.slot),
            None => cluster
                .slot_cache
                .get(&self.name)
                .or(shard.map(|shard| shard.slot)),
        };
        Guess {
            cached: cached.filter(|slot| *slot != own),
            own,
            is_near: near.is_some(),
        }
    }

    /// Updates the cache. Also pass `None` after a failure: the entity may have left a slot that is down.
    pub(super) fn remember(&self, guess: Guess, found_in: Option<u32>) {
        let slot = found_in.filter(|slot| *slot != guess.own);
        if slot != guess.cached {
            self.client.cluster.slot_cache.set(&self.name, slot);
        }
    }
}

impl Guess {
    pub(super) fn best(self) -> u32 {
        self.cached.unwrap_or(self.own)
    }

    pub(super) fn slots(self) -> impl Iterator<Item = u32> {
        self.cached.into_iter().chain([self.own])
    }
}

pub(super) fn check_key(key: &[u8]) -> Result<(), EntityError> {
    match key {
        [] => Err(EntityError::invalid("a key must not be empty")),
        _ => Ok(()),
    }
}
