//! The first step of restoring collections into a cluster that is in use: making their directories equal the
//! backup's.
//!
//! Feeds take the departure of a marker with an arrival for a move, which is no change. So entities are moved
//! back, created and destroyed here by their ordinary transactions, and the restore then writes only their
//! keys, in the slots that hold their markers. A feed sees each of those writes.
//!
//! An entity that cannot move back is destroyed and created again by an exact restore. Any other restore is
//! refused before its first write. A partial restore point shows only some entities of a collection, and
//! spares the others.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::entity::layout::{self, KeyKind};
use client::entity::{Entity, EntityError, Moved, RestoredEntity};
use client::{Client, KeyRange, KeyValue, seeded_bug};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::join::{Join, Live};
use crate::listings::{Listing, Listings, Place};
use crate::restore::{Obstacle, RestoreError};
use crate::{Chain, Fence, NewerKeys, Progress, entities, is_refusal};

/// Differences that are collected before any of them is removed.
const DIFFERENCES_MAX: usize = 2_048;
const ENTITIES_AT_ONCE: usize = 64;
/// Each takes two of a transaction's 128 writes, which leaves room for lower limits.
const ENTITIES_PER_BATCH: usize = 32;
const BATCHES_AT_ONCE: usize = 16;

/// The cluster's collections within a restore. Without any, all stored keys are written as plain ones.
#[derive(Default)]
pub(crate) struct Directories {
    collections: Vec<String>,
    /// The saved locators and markers that the restored directories contradict.
    omitted: BTreeSet<Bytes>,
}

/// The restore of one collection's directory.
struct Directory<'a> {
    client: &'a Client,
    chain: &'a Chain,
    name: &'a str,
    /// Nothing stays that the backup lacks, so entities may be unpinned and destroyed.
    is_replaced: bool,
    /// The ids that the cluster lists without their keys.
    keyless: BTreeSet<String>,
}

/// An entity that is not listed as it was saved.
struct Difference {
    entity: Entity,
    saved: Option<Place>,
    /// Its slot, and whether it is pinned.
    live: Option<(u32, bool)>,
}

type Refused = Vec<(String, Obstacle)>;

impl Directories {
    /// Those whose stored keys all begin with `prefix`.
    pub(crate) async fn within(client: &Client, prefix: &[u8]) -> Result<Self, RestoreError> {
        client.refresh_map().await?;
        let mut collections = entities::collections_in(client, prefix);
        // Seeded bug B192: a restore writes markers and locators as plain keys.
        collections.retain(|_| !seeded_bug::is_on("B192"));
        Ok(Self {
            collections,
            omitted: BTreeSet::new(),
        })
    }

    /// The stored keys of each collection.
    pub(crate) fn ranges(&self) -> Vec<KeyRange> {
        let range = |name: &String| KeyRange::prefix(format!("{name}/"));
        self.collections.iter().map(range).collect()
    }

    /// Whether a key lies in one of the collections.
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        let is_in = |name: &String| matches!(key.strip_prefix(name.as_bytes()), Some([b'/', ..]));
        self.collections.iter().any(is_in)
    }

    /// Whether a pair is the marker or locator of an entity, which only [`Self::restore`] may change. A
    /// tombstone is not.
    pub(crate) fn owns(&self, pair: &KeyValue) -> bool {
        self.covers(&pair.key)
            && layout::parse(&pair.key).is_some_and(|key| match key.kind {
                KeyKind::Marker { .. } => true,
                KeyKind::Locator => layout::parse_locator(pair).is_some(),
                KeyKind::Data { .. } => false,
            })
    }

    /// Whether a saved key is left out.
    pub(crate) fn omits(&self, key: &[u8]) -> bool {
        !self.omitted.is_empty() && self.omitted.contains(layout::marker_of(key))
    }

    /// Puts each saved entity into its saved slot. With [`NewerKeys::Delete`], it destroys the others.
    pub(crate) async fn restore(
        &mut self,
        fence: &Fence,
        chain: &Chain,
        newer: NewerKeys,
        progress: Progress<'_>,
    ) -> Result<(), RestoreError> {
        let (client, mut directories, mut refused) = (&fence.client, Vec::new(), Refused::new());
        for name in &self.collections {
            let is_replaced = newer == NewerKeys::Delete && !entities::is_incomplete(chain, name);
            // It gets no write, and may lie outside the fence. A repair's copy would miss writes there.
            if !is_replaced && Listings::open(chain, name)?.next().is_none() {
                continue;
            }
            let repaired = entities::repair(client, name, progress).await;
            // What follows goes by the locators, and would leave a marker missing or surplus.
            if repaired.failures > 0 {
                return Err(RestoreError::Unrepaired {
                    collection: name.clone(),
                });
            }
            let directory = Directory {
                client,
                chain,
                name,
                is_replaced,
                keyless: repaired.keyless,
            };
            match directory.is_replaced {
                true => crate::revisions::share_append_floor(client, name, progress).await?,
                false => refused.extend(directory.move_all_back().await?),
            }
            directories.push(directory);
        }
        refuse(refused)?;
        fence.note_writes();
        for directory in directories {
            directory.rewrite(&mut self.omitted, progress).await?;
        }
        Ok(())
    }
}

impl<'a> Directory<'a> {
    /// Changes no entity's keys, and no pin.
    async fn move_all_back(&self) -> Result<Refused, RestoreError> {
        let (mut join, mut refused) = (self.join().await?, Refused::new());
        while let Some(mut page) = self.next_page(&mut join, |_, _| {}).await? {
            page.retain(|it| !self.keyless.contains(it.entity.id()));
            refused.extend(refused_among(&page, Difference::move_back).await?);
        }
        Ok(refused)
    }

    async fn rewrite(
        &self,
        omitted: &mut BTreeSet<Bytes>,
        progress: Progress<'_>,
    ) -> Result<(), RestoreError> {
        let (mut join, mut keyless) = (self.join().await?, self.keyless.len());
        let mut omit = |listing: &Listing, is_live: bool| self.omit(listing, is_live, omitted, progress);
        while let Some(page) = self.next_page(&mut join, &mut omit).await? {
            keyless -= page
                .iter()
                .filter(|it| self.keyless.contains(it.entity.id()))
                .count();
            refuse(refused_among(&page, async |it: &Difference| self.make_way(it).await).await?)?;
            let wanted = Vec::from_iter(page.into_iter().map(|it| RestoredEntity {
                entity: it.entity,
                slot: it.saved.as_ref().map(|place| place.slot),
                locator: it.saved.and_then(|place| place.locator),
            }));
            let batches = stream::iter(wanted.chunks(ENTITIES_PER_BATCH)).map(Ok);
            batches
                .try_for_each_concurrent(BATCHES_AT_ONCE, |batch| self.write(batch))
                .await?;
        }
        entities::warn_of_keyless(self.name, keyless, progress);
        Ok(())
    }

    async fn join(&self) -> Result<Join<Listings<'a>, Listing>, RestoreError> {
        let locators = KeyRange::prefix(layout::locator_prefix(self.name));
        Join::open(
            Listings::open(self.chain, self.name)?,
            Live::of_keys(self.client, locators),
        )
        .await
    }

    /// `None` at the end. `note` gets each listing, and whether the cluster has that entity.
    async fn next_page(
        &self,
        join: &mut Join<Listings<'a>, Listing>,
        mut note: impl FnMut(&Listing, bool),
    ) -> Result<Option<Vec<Difference>>, RestoreError> {
        let mut page = Vec::new();
        while page.len() < DIFFERENCES_MAX
            && let Some((key, listing, locator)) = join.next().await?
        {
            let Some(stored) = layout::parse(&key) else {
                continue;
            };
            let live = locator.as_ref().and_then(layout::parse_locator);
            listing.iter().for_each(|listing| note(listing, live.is_some()));
            let saved = listing.as_ref().and_then(Listing::place);
            let differs = match (&saved, live.zip(locator)) {
                (Some(saved), Some(((slot, ..), locator))) => {
                    saved.slot != slot
                        || saved
                            .locator
                            .as_ref()
                            .is_some_and(|value| *value != locator.value)
                        || self.keyless.contains(stored.id)
                }
                (Some(_), None) => true,
                (None, live) => live.is_some() && self.is_replaced,
            };
            if differs {
                page.push(Difference {
                    entity: self.client.entity(self.name, stored.id)?,
                    saved,
                    live: live.map(|(slot, _, is_pinned)| (slot, is_pinned)),
                });
            }
        }
        Ok(Some(page).filter(|page| !page.is_empty()))
    }

    /// Notes the parts of a listing that the entity's place leaves no room for.
    fn omit(&self, listing: &Listing, is_live: bool, omitted: &mut BTreeSet<Bytes>, progress: Progress<'_>) {
        let place = listing.place();
        for (slot, marker) in &listing.markers {
            if place.as_ref().is_none_or(|place| place.slot != *slot) {
                progress(format!(
                    "warning: the backup's surplus copy {} is left out; only a restore into an empty \
                     cluster keeps it",
                    marker.escape_ascii()
                ));
                omitted.insert(marker.clone());
            }
        }
        let Some(locator) = &listing.locator else { return };
        let is_contradicted = match layout::parse_locator(locator) {
            // Restores omit the locators of unavailable entities anyway, and there may be millions.
            Some(_) => {
                place.is_none_or(|it| it.locator.is_none())
                    && !entities::leads_to_unavailable(self.chain, locator)
            }
            None => is_live && !self.is_replaced,
        };
        if is_contradicted {
            omitted.insert(Bytes::copy_from_slice(&locator.key));
        }
    }

    /// Leaves an entity that the backup has in its saved slot, or else absent.
    async fn make_way(&self, difference: &Difference) -> Result<Option<Obstacle>, EntityError> {
        let entity = &difference.entity;
        if self.keyless.contains(entity.id()) {
            self.client.collection(self.name)?.repair(entity.id()).await?;
            return Ok(None);
        }
        if !self.is_replaced {
            return difference.move_back().await;
        }
        if difference.way_back().is_some() && matches!(difference.live, Some((_, true))) {
            entity.unpin().await?;
        }
        if difference.move_back().await?.is_some() {
            entity.destroy().await?;
        }
        Ok(None)
    }

    async fn write(&self, batch: &[RestoredEntity]) -> Result<(), EntityError> {
        match self.client.restore_entities(batch).await {
            Err(EntityError::Write(error)) if is_refusal(&error) && batch.len() > 1 => {
                for single in batch.chunks(1) {
                    self.client.restore_entities(single).await?;
                }
                Ok(())
            }
            written => written,
        }
    }
}

impl Difference {
    /// Its slot and the saved one, if they differ.
    fn way_back(&self) -> Option<(u32, u32)> {
        let ((from, _), to) = (self.live?, self.saved.as_ref()?.slot);
        (from != to).then_some((from, to))
    }

    async fn move_back(&self) -> Result<Option<Obstacle>, EntityError> {
        let Some((from, to)) = self.way_back() else {
            return Ok(None);
        };
        match self.entity.copy_between(from, to).await {
            Ok(Moved::Done | Moved::AlreadyThere) => Ok(None),
            Ok(Moved::Pinned) => Ok(Some(Obstacle::Pinned)),
            Ok(Moved::TooLarge) => Ok(Some(Obstacle::TooLarge)),
            Ok(Moved::Absent) => Ok(Some(Obstacle::InUse)),
            Err(EntityError::Invalid { .. }) => Ok(Some(Obstacle::ClosedSlot)),
            Err(error) => Err(error),
        }
    }
}

/// Takes a step for each entity, and names those that meet an obstacle.
async fn refused_among(
    page: &[Difference],
    step: impl AsyncFn(&Difference) -> Result<Option<Obstacle>, EntityError>,
) -> Result<Refused, EntityError> {
    let steps = stream::iter(page).map(async |difference| {
        let obstacle = step(difference).await?;
        Ok::<_, EntityError>(obstacle.map(|obstacle| (difference.entity.name().to_owned(), obstacle)))
    });
    let outcomes: Vec<_> = steps.buffer_unordered(ENTITIES_AT_ONCE).try_collect().await?;
    Ok(outcomes.into_iter().flatten().collect())
}

fn refuse(mut entities: Refused) -> Result<(), RestoreError> {
    entities.sort_by(|(a, _), (b, _)| a.cmp(b));
    match entities.is_empty() {
        true => Ok(()),
        false => Err(RestoreError::EntitiesElsewhere { entities }),
    }
}
