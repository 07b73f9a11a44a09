//! Entities in a restore: finding one in a backup, and repairing a collection whose markers and locators
//! disagree.
//!
//! A partial restore point shows only some entities of a collection. The others keep their keys and their locators.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::entity::layout::{self, KeyKind};
use client::entity::{Collection, Entity, EntityError, Mismatch};
use client::{Client, KeyRange, KeyValue};

use crate::Progress;
use crate::chain::Chain;
use crate::fence::SLOTS;
use crate::merge::{Merged, ReadRunError};
use crate::restore::RestoreError;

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

/// Follows a restore into an empty cluster, whose backup may have only the marker or only the locator of an
/// entity. Returns how many checks and repairs have failed; the keys are restored anyway.
pub(crate) async fn repair_all(
    client: &Client,
    chain: &Chain,
    progress: Progress<'_>,
) -> Result<u64, RestoreError> {
    client.refresh_map().await?;
    let mut failed = 0;
    for name in client.collection_names() {
        let Repaired { keyless, failures } = repair(client, &name, progress).await;
        failed += failures;
        // Their keys still exist in the region that was lost, or in an earlier point.
        if is_incomplete(chain, &name) {
            warn_of_keyless(&name, keyless.len(), progress);
            continue;
        }
        for id in keyless {
            let collection = client.collection(&name)?;
            failed += u64::from(!repair_one(&collection, (&name, &id), Mismatch::Lost, progress).await);
        }
    }
    Ok(failed)
}

/// The collections whose stored keys all begin with `prefix`.
pub(crate) fn collections_in(client: &Client, prefix: &[u8]) -> Vec<String> {
    let mut names = client.collection_names();
    names.retain(|name| format!("{name}/").as_bytes().starts_with(prefix));
    names
}

/// What the repair of a collection has left.
pub(crate) struct Repaired {
    /// The ids that are listed without their keys.
    pub(crate) keyless: BTreeSet<String>,
    /// How many checks and repairs have failed. A warning gives the cause of each.
    pub(crate) failures: u64,
}

/// Repairs all mismatches but those of entities that are listed without their keys.
pub(crate) async fn repair(client: &Client, name: &str, progress: Progress<'_>) -> Repaired {
    let (mut keyless, mut failures) = (BTreeSet::new(), 0_u64);
    let checking = async {
        let (collection, mut next) = (client.collection(name)?, Some(String::new()));
        while let Some(start) = next {
            let checked = collection.check(&start).await?;
            for (id, mismatch) in checked.mismatches {
                if mismatch == Mismatch::Lost {
                    keyless.insert(id);
                } else if !repair_one(&collection, (name, &id), mismatch, progress).await {
                    failures += 1;
                }
            }
            next = checked.next;
        }
        Ok::<_, EntityError>(())
    };
    let checked = checking.await;
    if let Err(error) = checked {
        progress(format!("warning: the collection {name} was not checked: {error}"));
        failures += 1;
    }
    Repaired { keyless, failures }
}

/// Returns whether it has succeeded.
async fn repair_one(
    collection: &Collection,
    (name, id): (&str, &str),
    mismatch: Mismatch,
    progress: Progress<'_>,
) -> bool {
    let warn = |text: String| {
        progress(format!(
            "warning: the entity {name}/{}: {text}",
            id.escape_debug()
        ))
    };
    let repaired = collection.repair(id).await;
    match &repaired {
        Ok(repairs) => repairs.iter().for_each(|repair| warn(repair.to_string())),
        Err(error) => warn(format!("{mismatch}; it was not repaired: {error}")),
    }
    repaired.is_ok()
}

pub(crate) fn warn_of_keyless(name: &str, count: usize, progress: Progress<'_>) {
    if count > 0 {
        progress(format!(
            "warning: entities of the collection {name} that are listed without their keys: {count}. \
             Restore each from a whole point with --entity, or remove them with \
             `godwit collection check {name} --repair`"
        ));
    }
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
