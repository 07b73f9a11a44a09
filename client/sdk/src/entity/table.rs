//! Scans of a whole collection, by id and then by key.
//!
//! A page follows the directory, and takes each entity's keys from the slot that it names. Outside a snapshot the entity
//! may have left that slot meanwhile. Its marker is then missing, and the entity is read by itself.
//!
//! A position is what follows a slot's prefix in a stored key: an id, perhaps with `\0` and a key.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};

use super::collection::page_limit;
use super::layout::{self, Marker, marker_of, own_key};
use super::{Collection, EntityError, Pair};
use crate::proto::KeyValue;
use crate::{KeyRange, ReadError, Snapshot, SnapshotToken};

/// Keys of a collection's entities.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CollectionPage {
    /// Each with its entity's id, in the order of ids and then of keys.
    pub pairs: Vec<(String, Pair)>,
    /// The start of the next page; `None` after the last. Any page may be short or empty.
    pub next: Option<Bytes>,
}

impl Collection {
    /// Names the collection as it is at one instant during this call, for scans and watches. See [`crate::Client::snapshot`].
    pub async fn snapshot(&self) -> Result<SnapshotToken, EntityError> {
        self.client.known_collection(&self.name).await?;
        Ok(self.client.snapshot(self.keys()).await?.token())
    }

    /// Reads up to `limit` pairs (0 or more than 1,000: 1,000). `start` is the first id, or the `next` of a page.
    ///
    /// Without a snapshot, a key that exists unchanged throughout the scan is returned once, however its entity moves.
    /// A scan never makes an entity move.
    pub fn scan<'f>(
        &'f self,
        start: Bytes,
        limit: u32,
        snapshot: Option<&'f SnapshotToken>,
    ) -> BoxFuture<'f, Result<CollectionPage, EntityError>> {
        Box::pin(async move {
            self.client.known_collection(&self.name).await?;
            let snapshot = snapshot.map(|token| self.client.snapshot_at(token, self.keys()));
            let snapshot = snapshot.transpose().map_err(ReadError::from)?;
            self.page(&start, page_limit(limit), snapshot.as_ref()).await
        })
    }

    fn keys(&self) -> KeyRange {
        KeyRange::prefix(format!("{}/", self.name))
    }

    async fn page(
        &self,
        start: &Bytes,
        limit: usize,
        at: Option<&Snapshot>,
    ) -> Result<CollectionPage, EntityError> {
        let locators = self.locators(marker_of(start), limit, at).await?;
        let slots = BTreeSet::from_iter(locators.live.iter().map(|(_, locator)| locator.slot));
        let scans = Vec::from_iter(slots.iter().map(|slot| {
            let range = self.in_slot(*slot, start, locators.next.as_deref());
            // Markers count too.
            let mut scan = self
                .scan_in(at, range, 2 * limit / slots.len() + 2)
                .with_read_ahead(0);
            async move { scan.next_page().await }
        }));
        let (mut stored, mut end) = (BTreeMap::new(), locators.next.clone().map(Bytes::from));
        let prefix_bytes = layout::slot_prefix(&self.name, 0).len();
        for page in try_join_all(scans).await? {
            let next = page.next.get(prefix_bytes..).map(Bytes::copy_from_slice);
            end = end.into_iter().chain(next).min();
            stored.extend(page.pairs.into_iter().map(|pair| (pair.key.clone(), pair)));
        }
        let mut pairs = Vec::new();
        for (index, (id, locator)) in locators.live.into_iter().enumerate() {
            let is_before_end = |position: &[u8]| end.as_ref().is_none_or(|end| position < &end[..]);
            if !is_before_end(id.as_bytes()) {
                break;
            }
            let marker = Marker::new(&self.name, locator.slot, &id);
            if at.is_none() && !stored.contains_key(&marker.key) {
                if index == 0 {
                    return self.page_of_entity(id, start, limit).await;
                }
                end = Some(id.into());
                break;
            }
            let KeyRange { start, end: last } = marker.stored_range(b"", b"");
            let own = stored.range(start..last).map(|(_, pair): (_, &KeyValue)| pair);
            let own = own.take_while(|pair| is_before_end(&pair.key[prefix_bytes..]));
            pairs.extend(own.map(|pair| (id.clone(), Pair::of(locator.slot, pair.clone()))));
        }
        let beyond = pairs.get(limit).map(|(id, pair)| position(id, &pair.key));
        pairs.truncate(limit);
        Ok(CollectionPage {
            pairs,
            next: beyond.or(end),
        })
    }

    async fn page_of_entity(
        &self,
        id: String,
        from: &Bytes,
        limit: usize,
    ) -> Result<CollectionPage, EntityError> {
        let start = match marker_of(from) == id.as_bytes() {
            true => own_key(from),
            false => Bytes::new(),
        };
        let range = KeyRange {
            start,
            ..KeyRange::all()
        };
        let page = self.entity(&id)?.passive().scan(range, limit as u32).await?;
        let after_entity = || [id.as_bytes(), &[1]].concat().into();
        Ok(CollectionPage {
            next: Some(page.next.map_or_else(after_entity, |key| position(&id, &key))),
            pairs: page.pairs.into_iter().map(|pair| (id.clone(), pair)).collect(),
        })
    }
}

impl CollectionPage {
    /// The start of a page that begins with this key of this entity.
    #[must_use]
    pub fn start_at(id: &str, key: &[u8]) -> Bytes {
        position(id, key)
    }
}

fn position(id: &str, key: &[u8]) -> Bytes {
    [id.as_bytes(), &[0], key].concat().into()
}
