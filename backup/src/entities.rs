//! Restoring over entities that have moved since the backup.
//!
//! Their pairs are written under the slot that they were saved in. An entity that is now in another slot would exist
//! twice, so it is first moved back. One that was saved as deleted and exists again would lose its locator to the
//! tombstone, so that is left out. A move that was under way at the start leaves a copy, which is merged at the end.
//!
//! A partial restore point shows only some entities of a collection. The others keep their keys and their locators.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::entity::layout::{self, KeyKind, StoredKey};
use client::entity::{Entity, EntityError, Mismatch, Moved};
use client::{Client, KeyRange, KeyValue};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::Progress;
use crate::chain::Chain;
use crate::closure::SLOTS;
use crate::manifest::intersection;
use crate::merge::{Merged, ReadRunError};
use crate::restore::RestoreError;

const ENTITIES_AT_ONCE: usize = 64;

/// Moves the entities of `range` back, and returns the keys of the tombstones that must not be written.
pub(crate) async fn reconcile(
    client: &Client,
    chain: &Chain,
    range: &KeyRange,
) -> Result<BTreeSet<Vec<u8>>, RestoreError> {
    let mut outdated = BTreeSet::new();
    for shard in chain.overlapping(range) {
        let saved = Merged::of_range(chain, &intersection(shard, range))?.filter_map(|pair| {
            pair.map(|pair| Saved::of(client, &pair.key, pair.expires_at_ms))
                .transpose()
        });
        let mut checks = stream::iter(saved)
            .err_into::<RestoreError>()
            .map_ok(Saved::reconcile)
            .try_buffer_unordered(ENTITIES_AT_ONCE);
        while let Some(tombstone) = checks.next().await {
            outdated.extend(tombstone?);
        }
    }
    Ok(outdated)
}

/// Whether a partial restore point may lack entities of the collection.
pub(crate) fn is_incomplete(chain: &Chain, collection: &str) -> bool {
    chain
        .unavailable()
        .is_some_and(|it| it.touches_collection(collection))
}

/// Whether a saved pair is the locator of an entity whose keys were unavailable.
pub(crate) fn leads_to_unavailable(chain: &Chain, pair: &KeyValue) -> bool {
    let Some(unavailable) = chain.unavailable() else {
        return false;
    };
    let locator = layout::parse(&pair.key).filter(|key| key.kind == KeyKind::Locator);
    locator
        .zip(layout::parse_locator(pair))
        .is_some_and(|(key, (slot, ..))| unavailable.ranges.contains(&marker(key.collection, slot, key.id)))
}

fn marker(collection: &str, slot: u32, id: &str) -> Bytes {
    [&layout::slot_prefix(collection, slot)[..], id.as_bytes()]
        .concat()
        .into()
}

pub(crate) fn is_marker(key: &[u8]) -> bool {
    layout::parse(key).is_some_and(|key| matches!(key.kind, KeyKind::Marker { .. }))
}

/// Takes the markers that the backup lacks. One that its locator does not name is of an entity that moved after
/// [`reconcile`]. Moving the restored copy onto it leaves one entity, with the saved values and any newer keys.
pub(crate) async fn merge_copies(client: &Client, markers: &[Vec<u8>]) -> Result<(), RestoreError> {
    if markers.is_empty() {
        return Ok(());
    }
    for keys in markers.chunks(ENTITIES_AT_ONCE) {
        let merges = Vec::from_iter(
            keys.iter()
                .filter_map(|key| Saved::of(client, key, 0))
                .map(Saved::merge),
        );
        try_join_all(merges).await?;
    }
    Ok(())
}

/// Reconciles markers and locators, of which a partial backup may have only one. The keys are restored even if that fails.
pub(crate) async fn repair_all(
    client: &Client,
    chain: &Chain,
    prefix: &[u8],
    progress: Progress<'_>,
) -> Result<(), RestoreError> {
    client.refresh_map().await.map_err(EntityError::Read)?;
    for name in collections_in(client, prefix) {
        if let Err(error) = repair(client, chain, &name, progress).await {
            progress(format!(
                "warning: the collection {name} was not checked: {error}; run `godwit collection check {name} --repair`"
            ));
        }
    }
    Ok(())
}

/// The collections whose stored keys all begin with `prefix`.
pub(crate) fn collections_in(client: &Client, prefix: &[u8]) -> Vec<String> {
    let mut names = client.collection_names();
    names.retain(|name| format!("{name}/").as_bytes().starts_with(prefix));
    names
}

async fn repair(
    client: &Client,
    chain: &Chain,
    name: &str,
    progress: Progress<'_>,
) -> Result<(), EntityError> {
    let mut keyless = 0_u64;
    let (collection, mut next) = (client.collection(name)?, Some(String::new()));
    while let Some(start) = next {
        let checked = collection.check(&start).await?;
        for (id, mismatch) in checked.mismatches {
            // Its keys still exist in the region that was lost, or in an earlier point.
            if mismatch == Mismatch::Lost && is_incomplete(chain, name) {
                keyless += 1;
                continue;
            }
            let warn = |text: String| {
                progress(format!(
                    "warning: the entity {name}/{}: {text}",
                    id.escape_debug()
                ))
            };
            match collection.repair(&id).await {
                Ok(repairs) => repairs.iter().for_each(|repair| warn(repair.to_string())),
                Err(error) => warn(format!("{mismatch}; it was not repaired: {error}")),
            }
        }
        next = checked.next;
    }
    if keyless > 0 {
        progress(format!(
            "warning: entities of the collection {name} that are listed without their keys: {keyless}. Restore each \
             from a whole point with --entity, or remove them with `godwit collection check {name} --repair`"
        ));
    }
    Ok(())
}

/// Whether an entity is listed without its keys, as a partial point may leave it. It cannot be read then.
pub(crate) async fn is_keyless(client: &Client, entity: &Entity) -> Result<bool, EntityError> {
    let Some(listed) = entity.locate().await? else {
        return Ok(false);
    };
    let key = marker(entity.collection(), listed.slot, entity.id());
    Ok(client.get(key).await.map_err(EntityError::Read)?.pair.is_none())
}

/// An entity that existed at the time of a backup.
pub(crate) struct SavedEntity {
    pub(crate) marker: Bytes,
    region_slot: u32,
    is_pinned: bool,
}

impl SavedEntity {
    /// Follows the saved locator. A partial restore point must have the marker, and need not have the locator.
    pub(crate) fn find(chain: &Chain, entity: &Entity) -> Result<Option<Self>, RestoreError> {
        let (collection, id) = (entity.collection(), entity.id());
        let saved = |key: Bytes| -> Result<Option<KeyValue>, ReadRunError> {
            Merged::of_range(chain, &KeyRange::of(key.clone()..=key))?
                .next()
                .transpose()
        };
        let locator = saved(
            [&layout::locator_prefix(collection)[..], id.as_bytes()]
                .concat()
                .into(),
        )?;
        let listed = locator.and_then(|locator| layout::parse_locator(&locator));
        let at = |(slot, region_slot, is_pinned): (u32, u32, bool)| Self {
            marker: marker(collection, slot, id),
            region_slot,
            is_pinned,
        };
        if !is_incomplete(chain, collection) {
            return Ok(listed.map(at));
        }
        for found in listed
            .into_iter()
            .chain((0..SLOTS).map(|slot| (slot, slot, false)))
            .map(at)
        {
            if saved(found.marker.clone())?.is_some() {
                return Ok(Some(found));
            }
        }
        Err(RestoreError::EntityUnavailable {
            name: entity.name().to_owned(),
        })
    }

    /// Its pairs, under their keys within the entity.
    pub(crate) fn pairs(
        &self,
        chain: &Chain,
    ) -> Result<impl Iterator<Item = Result<KeyValue, ReadRunError>>, ReadRunError> {
        let prefix = [&self.marker[..], &[0]].concat();
        let length = prefix.len();
        let within = move |pair: KeyValue| KeyValue {
            key: pair.key.slice(length..),
            ..pair
        };
        Ok(Merged::of_range(chain, &KeyRange::prefix(prefix))?.map(move |pair| pair.map(within)))
    }

    /// Creates the entity in the slot of its saved region, if that is still open. One that exists keeps its place.
    pub(crate) async fn create(&self, entity: &Entity) -> Result<(), EntityError> {
        if entity.create().await?
            && let Some(now) = entity.locate().await?
        {
            match entity.move_between(now.region_slot, self.region_slot).await {
                Ok(_) if self.is_pinned => drop(entity.pin(None).await?),
                Ok(_) | Err(EntityError::Invalid { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// A marker or a tombstone.
struct Saved {
    entity: Entity,
    key: Vec<u8>,
    /// `None` for a tombstone.
    slot: Option<u32>,
}

impl Saved {
    fn of(client: &Client, key: &[u8], expires_at_ms: u64) -> Option<Self> {
        let StoredKey { collection, id, kind } = layout::parse(key)?;
        let slot = match kind {
            KeyKind::Marker { slot } => Some(slot),
            KeyKind::Locator if expires_at_ms > 0 => None,
            KeyKind::Locator | KeyKind::Data { .. } => return None,
        };
        Some(Self {
            entity: client.entity(collection, id).ok()?,
            key: key.to_vec(),
            slot,
        })
    }

    async fn merge(self) -> Result<(), RestoreError> {
        match (self.slot, self.reconcile().await) {
            (Some(slot), Err(RestoreError::EntityElsewhere { name })) => {
                Err(RestoreError::EntityTwice { name, slot })
            }
            (_, outcome) => outcome.map(drop),
        }
    }

    /// Returns the key if it is an outdated tombstone.
    async fn reconcile(self) -> Result<Option<Vec<u8>>, RestoreError> {
        let Self { entity, key, slot } = self;
        let now = match entity.locate().await {
            Ok(Some(now)) if Some(now.slot) != slot => now.slot,
            Ok(_) | Err(EntityError::UnknownCollection { .. }) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let Some(slot) = slot else { return Ok(Some(key)) };
        match entity.copy_between(now, slot).await {
            Ok(Moved::Done | Moved::AlreadyThere) => Ok(None),
            Ok(Moved::Absent | Moved::Pinned | Moved::TooLarge) | Err(EntityError::Invalid { .. }) => {
                Err(RestoreError::EntityElsewhere {
                    name: entity.name().to_owned(),
                })
            }
            Err(error) => Err(error.into()),
        }
    }
}
