//! The collections and the confined keys as this client knows them. They come with every shard map, so a
//! lookup costs no request.

use std::sync::Arc;

use tokio::sync::watch;

use crate::client::Client;
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::proto::{CollectionRoute, KeyRun, OwnShardRoute, ShardMapReply};
use crate::retry::Backoff;
use crate::seam::within;

/// What the newest map says beside its routes.
#[derive(Default)]
pub(crate) struct Directory(watch::Sender<Known>);

#[derive(Default)]
struct Known {
    version: u64,
    collections: Vec<Arc<CollectionRoute>>,
    /// In key order.
    confined: Vec<KeyRun>,
}

impl Directory {
    /// Reads a shard map of this client's own cluster.
    pub(crate) fn record(&self, map: &ShardMapReply) {
        self.0.send_modify(|known| {
            // Rules and the caller's rights change what one version shows.
            if map.version >= known.version {
                *known = Known {
                    version: map.version,
                    collections: map.collections.iter().cloned().map(Arc::new).collect(),
                    confined: map.confined.clone(),
                };
            }
        });
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<CollectionRoute>> {
        let collections = &self.0.borrow().collections;
        collections.iter().find(|route| route.name == name).cloned()
    }

    /// The range of [`ShardMapReply::confined`] that has `key`.
    pub(crate) fn confined_around(&self, key: &[u8]) -> Option<KeyRange> {
        let confined = &self.0.borrow().confined;
        let before = &confined[..confined.partition_point(|run| *run.start <= *key)];
        let KeyRun { start, end } = before.last()?.clone();
        Some(KeyRange { start, end }).filter(|range| range.contains(key))
    }
}

impl CollectionRoute {
    /// The number of a region's slot, if it has one that is open.
    #[must_use]
    pub fn slot_of(&self, region: &str) -> Option<u32> {
        let mut slots = (0..).zip(&self.slots);
        slots.find_map(|(number, slot)| (slot.region == region && !slot.closed).then_some(number))
    }

    /// The entity with this id, if it has a shard of its own.
    #[must_use]
    pub fn own_shard(&self, id: &str) -> Option<&OwnShardRoute> {
        let found = self.own_shards.binary_search_by(|own| own.id.as_str().cmp(id));
        self.own_shards.get(found.ok()?)
    }

    /// The slot in whose region an entity is served, given the slot that holds its keys.
    #[must_use]
    pub fn region_slot(&self, slot: u32, id: &str) -> u32 {
        let own = self.own_shard(id).filter(|own| own.slot == slot);
        own.map_or(slot, |own| own.region_slot)
    }
}

impl Client {
    /// The collections in the cached shard map. Sends no request.
    #[must_use]
    pub fn collection_names(&self) -> Vec<String> {
        let collections = &self.cluster.directory.0.borrow().collections;
        collections.iter().map(|route| route.name.clone()).collect()
    }

    /// `None` if a freshly fetched map has no such collection either.
    pub(crate) async fn collection_route(&self, name: &str) -> Result<Option<Arc<CollectionRoute>>, Failure> {
        let (cluster, clock) = (&self.cluster, &self.shared().config.clock);
        if let Some(route) = cluster.directory.find(name) {
            return Ok(Some(route));
        }
        let fetching = Box::pin(async {
            let mut backoff = Backoff::new(&cluster.shared);
            while cluster.refresh(cluster.routes.table().fetched).await.is_err() {
                clock.sleep(backoff.next()).await;
            }
        });
        match within(clock, self.deadline(), fetching).await {
            Ok(()) => Ok(cluster.directory.find(name)),
            Err(_) => Err(Failure {
                end: End::Deadline,
                attempts: 1,
                cause: "no host has sent the list of collections".to_owned(),
            }),
        }
    }

    /// The slot of this client's region, or else the first open one.
    pub(crate) fn own_slot(&self, route: &CollectionRoute) -> u32 {
        let (table, zone) = (self.cluster.routes.table(), self.shared().origin.borrow());
        let near = table.listed_hosts.iter().find(|host| host.zone == *zone);
        near.and_then(|host| route.slot_of(&host.region))
            .or_else(|| route.slots.iter().find_map(|slot| route.slot_of(&slot.region)))
            .unwrap_or(0)
    }
}
