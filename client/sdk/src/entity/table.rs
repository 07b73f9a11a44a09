//! Scans of a whole collection, by id and then by key.
//!
//! A page follows the directory, and takes each entity's keys from the slot that it names. Outside a snapshot the entity
//! may have left that slot meanwhile. Its marker is then missing, and the entity is read by itself. An entity that
//! spans several of a slot's pages may also have left between them, so its marker is read again after them.
//!
//! A position is what follows a slot's prefix in a stored key: an id, perhaps with `\0` and a key.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use tokio::task::JoinSet;

use super::excerpt::Excerpt;
use super::layout::{self, Marker, marker_of, own_key};
use super::{Collection, EntityError, Pair};
use crate::paging::Page;
use crate::proto::KeyValue;
use crate::txn::{Deadline, single};
use crate::{KeyRange, ReadError, Snapshot, SnapshotToken};

/// Pairs that are merged before other tasks get a turn.
const STEP_PAIRS_MAX: usize = 4_096;

/// A scan that reads the next page while its caller works on one. Its snapshot is kept until it is dropped.
#[derive(Debug)]
pub struct CollectionScan {
    collection: Collection,
    snapshot: Option<Snapshot>,
    /// Of the page that comes next.
    start: Option<Bytes>,
    left: u64,
    reading: JoinSet<Result<CollectionPage, EntityError>>,
    _keeping: Option<JoinSet<()>>,
}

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

    /// Reads up to `limit` pairs (0: 1,000; at most 32,768), in two or three round trips. `start` is the first id, or the `next` of a page.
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
            let limit = match limit {
                0 => CollectionPage::PAIRS_DEFAULT,
                asked => asked.min(CollectionPage::PAIRS_MAX),
            };
            self.page(&start, limit as usize, self.snapshot_at(snapshot)?.as_ref())
                .await
        })
    }

    /// Reads up to `limit` pairs from the id `start` on, as repeated calls of [`Self::scan`] would, but ahead of the caller.
    pub fn scan_all(
        &self,
        start: Bytes,
        limit: u64,
        snapshot: Option<&SnapshotToken>,
    ) -> Result<CollectionScan, EntityError> {
        let snapshot = self.snapshot_at(snapshot)?;
        Ok(CollectionScan {
            collection: self.clone(),
            start: (limit > 0).then_some(start),
            left: limit,
            reading: JoinSet::new(),
            _keeping: snapshot.as_ref().map(Snapshot::keep_reading),
            snapshot,
        })
    }

    pub(super) fn keys(&self) -> KeyRange {
        KeyRange::prefix(format!("{}/", self.name))
    }

    fn snapshot_at(&self, token: Option<&SnapshotToken>) -> Result<Option<Snapshot>, ReadError> {
        let snapshot = token.map(|token| self.client.snapshot_at(token, self.keys()));
        Ok(snapshot.transpose()?)
    }

    fn page<'f>(
        &'f self,
        start: &'f Bytes,
        limit: usize,
        at: Option<&'f Snapshot>,
    ) -> BoxFuture<'f, Result<CollectionPage, EntityError>> {
        Box::pin(async move {
            let excerpt = Excerpt::read(self, start, limit, at).await?;
            let stayed = match at {
                Some(_) => BTreeMap::new(),
                None => self.check_divided(&excerpt).await?,
            };
            let Excerpt {
                locators,
                slots,
                mut end,
            } = excerpt;
            let mut stored = BTreeMap::<u32, VecDeque<KeyValue>>::new();
            for (slot, pages) in slots {
                stored.insert(slot, pages.into_iter().flat_map(|page| page.pairs).collect());
            }
            let (prefix_bytes, mut pairs) = (layout::slot_prefix(&self.name, 0).len(), Vec::new());
            for (index, (id, locator)) in locators.into_iter().enumerate() {
                if pairs.len() > limit || !is_before(id.as_bytes(), end.as_ref()) {
                    break;
                }
                let Some(stored) = stored.get_mut(&locator.slot) else {
                    end = Some(id.into());
                    break;
                };
                let marker = Marker::new(&self.name, locator.slot, &id).key;
                while stored.pop_front_if(|pair| pair.key < marker).is_some() {}
                let has_marker = stored.pop_front_if(|pair| pair.key == marker).is_some();
                if at.is_none() && !stayed.get(&marker).copied().unwrap_or(has_marker) {
                    if index == 0 {
                        return self.page_of_entity(id, start, limit).await;
                    }
                    end = Some(id.into());
                    break;
                }
                while let Some(pair) = stored.pop_front_if(|pair| marker_of(&pair.key) == marker)
                    && is_before(&pair.key[prefix_bytes..], end.as_ref())
                {
                    pairs.push((id.clone(), Pair::of(locator.slot, pair)));
                    if pairs.len().is_multiple_of(STEP_PAIRS_MAX) {
                        tokio::task::yield_now().await;
                    }
                }
            }
            let beyond = pairs.get(limit).map(|(id, pair)| position(id, &pair.key));
            pairs.truncate(limit);
            Ok(CollectionPage {
                pairs,
                next: beyond.or(end),
            })
        })
    }

    /// For the marker of each entity within which a slot's page begins: whether it was there while all its pages were read.
    async fn check_divided(&self, excerpt: &Excerpt) -> Result<BTreeMap<Bytes, bool>, EntityError> {
        let mut checks = Vec::new();
        for (slot, pages) in &excerpt.slots {
            let mut ids = Vec::from_iter(pages.iter().filter_map(|page| {
                let start = &page.covered.start;
                layout::parse(start)
                    .filter(|_| start.contains(&0))
                    .map(|it| it.id)
            }));
            ids.dedup();
            for id in ids {
                let found = excerpt
                    .locators
                    .binary_search_by(|(other, _)| other.as_str().cmp(id));
                if found.is_ok_and(|index| excerpt.locators[index].1.slot == *slot) {
                    checks.push(self.has_stayed(*slot, id, pages));
                }
            }
        }
        Ok(try_join_all(checks).await?.into_iter().collect())
    }

    async fn has_stayed(&self, slot: u32, id: &str, pages: &[Page]) -> Result<(Bytes, bool), EntityError> {
        let marker = Marker::new(&self.name, slot, id);
        let whole = marker.whole();
        let is_own = |page: &&Page| page.covered.start < whole.end && whole.start < page.covered.end;
        let first_read = pages.iter().filter(is_own).map(|page| page.revision).min();
        let scan = Deadline::new(&self.entity(id)?.passive().client)
            .caller()
            .scan_keys(single(&marker.key), 1);
        let created = scan.collect().await?.first().map(|pair| pair.create_revision);
        Ok((marker.key, created.is_some() && created <= first_read))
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

/// Each pair with its entity's id.
type PairsById = Vec<(String, Pair)>;

impl CollectionScan {
    /// The next pairs, perhaps none; `None` after the last. After an error, the same page is read again.
    #[expect(
        clippy::should_implement_trait,
        reason = "it is asynchronous, like that of every scan"
    )]
    pub fn next(&mut self) -> BoxFuture<'_, Result<Option<PairsById>, EntityError>> {
        Box::pin(async move {
            if self.reading.is_empty() {
                self.read_ahead();
            }
            let Some(read) = self.reading.join_next().await else {
                return Ok(None);
            };
            let page = read.map_err(|ended| ReadError::Deadline {
                attempts: 1,
                cause: ended.to_string(),
            })??;
            self.left -= page.pairs.len() as u64;
            self.start = page.next.filter(|_| self.left > 0);
            self.read_ahead();
            Ok(Some(page.pairs))
        })
    }

    fn read_ahead(&mut self) {
        let Some(start) = self.start.clone() else { return };
        let (collection, snapshot) = (self.collection.clone(), self.snapshot.clone());
        let limit = self.left.min(CollectionPage::PAIRS_MAX.into()) as usize;
        self.reading.spawn(async move {
            collection.client.known_collection(&collection.name).await?;
            collection.page(&start, limit, snapshot.as_ref()).await
        });
    }
}

impl CollectionPage {
    /// The pairs of a page without a limit.
    pub const PAIRS_DEFAULT: u32 = 1_000;
    /// The pairs of any page.
    pub const PAIRS_MAX: u32 = 32_768;

    /// The start of a page that begins with this key of this entity.
    #[must_use]
    pub fn start_at(id: &str, key: &[u8]) -> Bytes {
        position(id, key)
    }
}

fn is_before(position: &[u8], end: Option<&Bytes>) -> bool {
    end.is_none_or(|end| position < &end[..])
}

fn position(id: &str, key: &[u8]) -> Bytes {
    [id.as_bytes(), &[0], key].concat().into()
}
