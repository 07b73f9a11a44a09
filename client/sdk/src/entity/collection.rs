//! Which entities a collection has, and where they are.

use std::sync::Arc;

use super::layout::{self, COLLECTION_BYTES_MAX, Locator, State};
use super::{Entity, EntityError};
use crate::proto::{CollectionRoute, KeyValue};
use crate::{Client, KeyRange};

const LISTED_MAX: u32 = 1_000;

/// The entities under one prefix. An operator creates it.
#[derive(Debug, Clone)]
pub struct Collection {
    pub(super) client: Client,
    pub(super) name: String,
}

/// Where an entity is.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The number of the slot that holds its keys.
    pub slot: u32,
    /// The number of its region's slot. It differs from `slot` if the entity has moved with a shard of its own.
    pub region_slot: u32,
    /// The region that it lives in.
    pub region: String,
    /// Whether the cluster leaves it there.
    pub is_pinned: bool,
}

impl Location {
    /// Whether the entity was too large or too busy for a copy, and has moved with a shard of its own.
    #[must_use]
    pub fn has_own_shard(&self) -> bool {
        self.region_slot != self.slot
    }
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

    pub(super) async fn known_collection(&self, name: &str) -> Result<Arc<CollectionRoute>, EntityError> {
        let route = self
            .collection_route(name)
            .await
            .map_err(|it| self.read_failed(it))?;
        route.ok_or_else(|| EntityError::UnknownCollection {
            name: name.to_owned(),
        })
    }

    async fn location(&self, collection: &str, locator: Locator) -> Result<Location, EntityError> {
        let index = locator.region_slot() as usize;
        if self.known_collection(collection).await?.slots.len() <= index {
            self.refresh_map().await?;
        }
        let route = self.known_collection(collection).await?;
        Ok(Location {
            slot: locator.slot,
            region_slot: locator.region_slot(),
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
    /// The regions that take its entities, by the cached shard map.
    pub async fn regions(&self) -> Result<Vec<String>, EntityError> {
        let route = self.client.known_collection(&self.name).await?;
        let open = route.slots.iter().filter(|slot| !slot.closed);
        Ok(open.map(|slot| slot.region.clone()).collect())
    }

    /// The region of each slot, by its number. Closed slots are included.
    pub async fn slot_regions(&self) -> Result<Vec<String>, EntityError> {
        let route = self.client.known_collection(&self.name).await?;
        Ok(route.slots.iter().map(|slot| slot.region.clone()).collect())
    }

    /// See [`Client::entity`].
    pub fn entity(&self, id: &str) -> Result<Entity, EntityError> {
        self.client.entity(&self.name, id)
    }

    /// Lists up to `limit` entities (0 or more than 1,000: 1,000) whose ids are not before `from`.
    pub async fn list(&self, from: &str, limit: u32) -> Result<Listing, EntityError> {
        self.client.known_collection(&self.name).await?;
        let page = self.locators(from.as_bytes(), page_limit(limit)).await?;
        let mut entities = Vec::new();
        for (id, locator) in page.live {
            entities.push((id, self.client.location(&self.name, locator).await?));
        }
        Ok(Listing {
            entities,
            next: page.next,
        })
    }

    /// The number of entities in each slot's region. It reads the whole directory, each page at one instant.
    pub async fn count_by_slot(&self) -> Result<Vec<u64>, EntityError> {
        let mut counts = vec![0; self.client.known_collection(&self.name).await?.slots.len()];
        let locators = KeyRange::prefix(layout::locator_prefix(&self.name));
        let mut pairs = self.client.scan(locators, usize::MAX);
        while let Some(pair) = pairs.next().await? {
            if let Some(count) = Locator::live(&pair).and_then(|it| counts.get_mut(it.region_slot() as usize))
            {
                *count += 1;
            }
        }
        Ok(counts)
    }

    /// Reads `limit` locators, tombstones included.
    pub(super) async fn locators(&self, from: &[u8], limit: usize) -> Result<Locators, EntityError> {
        let prefix = layout::locator_prefix(&self.name);
        let range = KeyRange {
            start: [&prefix, from].concat().into(),
            ..KeyRange::prefix(prefix)
        };
        let pairs = self.client.scan(range, limit + 1).collect().await?;
        let id_of = |pair: &KeyValue| Some(layout::parse(&pair.key)?.id.to_owned());
        let live = pairs.iter().take(limit);
        Ok(Locators {
            live: live
                .filter_map(|pair| id_of(pair).zip(Locator::live(pair)))
                .collect(),
            next: pairs.get(limit).and_then(id_of),
        })
    }

    /// The stored keys of a slot from `start`, which follows the slot's prefix, up to the entity `end`.
    pub(super) fn in_slot(&self, slot: u32, start: &[u8], end: Option<&str>) -> KeyRange {
        let prefix = layout::slot_prefix(&self.name, slot);
        KeyRange {
            start: [&prefix, start].concat().into(),
            end: match end {
                Some(id) => [&prefix, id.as_bytes()].concat().into(),
                None => KeyRange::prefix(prefix).end,
            },
        }
    }
}

/// A page of the directory.
pub(super) struct Locators {
    pub(super) live: Vec<(String, Locator)>,
    pub(super) next: Option<String>,
}

fn page_limit(asked: u32) -> usize {
    (if asked == 0 {
        LISTED_MAX
    } else {
        asked.min(LISTED_MAX)
    }) as usize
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
