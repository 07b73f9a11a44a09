//! Which entities a collection has, and where they are.

use std::sync::Arc;

use super::layout::{self, COLLECTION_BYTES_MAX, Locator, State};
use super::{Entity, EntityError};
use crate::proto::{CollectionRoute, KeyValue};
use crate::{Client, Feature, KeyRange};

const LISTED_MAX: u32 = 1_000;

/// The entities under one prefix. An operator creates it.
#[derive(Debug, Clone)]
pub struct Collection {
    client: Client,
    name: String,
}

/// Where an entity is.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The slot's number.
    pub slot: u32,
    /// The region whose users the slot holds.
    pub region: String,
    /// Whether the cluster leaves it there.
    pub is_pinned: bool,
}

/// A page of a collection's entities.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing {
    /// In the order of their ids.
    pub entities: Vec<(String, Location)>,
    /// Where the next page starts; `None` after the last. Any page may be short or empty.
    pub next: Option<String>,
}

impl Client {
    /// The handle of a collection. Sends no request.
    pub fn collection(&self, name: &str) -> Result<Collection, EntityError> {
        check_collection(name)?;
        Ok(Collection {
            client: self.clone(),
            name: name.to_owned(),
        })
    }

    /// Precedes every request for an entity, which an older host would take for one on a plain key.
    pub(super) async fn known_collection(&self, name: &str) -> Result<Arc<CollectionRoute>, EntityError> {
        self.require(Feature::Entities)
            .await
            .map_err(|it| self.read_failed(it))?;
        let route = self
            .collection_route(name)
            .await
            .map_err(|it| self.read_failed(it))?;
        route.ok_or_else(|| EntityError::UnknownCollection {
            name: name.to_owned(),
        })
    }

    async fn location(&self, collection: &str, locator: Locator) -> Result<Location, EntityError> {
        let index = locator.slot as usize;
        if self.known_collection(collection).await?.slots.len() <= index {
            self.refresh_map().await?;
        }
        let route = self.known_collection(collection).await?;
        Ok(Location {
            slot: locator.slot,
            region: route
                .slots
                .get(index)
                .map(|slot| slot.region.clone())
                .unwrap_or_default(),
            is_pinned: locator.state == State::Pinned,
        })
    }
}

impl Collection {
    /// See [`Client::entity`].
    pub fn entity(&self, id: &str) -> Result<Entity, EntityError> {
        self.client.entity(&self.name, id)
    }

    /// Lists up to `limit` entities (0 or more than 1,000: 1,000) whose ids are not before `from`.
    pub async fn list(&self, from: &str, limit: u32) -> Result<Listing, EntityError> {
        self.client.known_collection(&self.name).await?;
        let limit = if limit == 0 {
            LISTED_MAX
        } else {
            limit.min(LISTED_MAX)
        } as usize;
        let range = KeyRange {
            start: layout::locator_key(&self.name, from),
            ..KeyRange::prefix(layout::locator_prefix(&self.name))
        };
        let pairs = self.client.scan(range, limit + 1).collect().await?;
        let id_of = |pair: &KeyValue| Some(layout::parse(&pair.key)?.id.to_owned());
        let mut entities = Vec::new();
        for pair in pairs.iter().take(limit) {
            if let Some((id, locator)) = id_of(pair).zip(Locator::live(pair)) {
                entities.push((id, self.client.location(&self.name, locator).await?));
            }
        }
        Ok(Listing {
            entities,
            next: pairs.get(limit).and_then(id_of),
        })
    }
}

impl Entity {
    /// Where the entity is; `None` if it does not exist.
    pub async fn locate(&self) -> Result<Option<Location>, EntityError> {
        self.client.known_collection(self.collection()).await?;
        let found = self.client.get(self.locator_key()).await?;
        match found.pair.as_ref().and_then(Locator::live) {
            Some(locator) => self.client.location(self.collection(), locator).await.map(Some),
            None => Ok(None),
        }
    }
}

pub(super) fn check_collection(name: &str) -> Result<(), EntityError> {
    let rule =
        || format!("a collection's name has 1 to {COLLECTION_BYTES_MAX} letters, digits, `_`, `.` or `-`");
    layout::is_collection(name)
        .then_some(())
        .ok_or_else(|| EntityError::invalid(rule()))
}
