//! Reconciles markers and locators, after a forced recovery or a partial restore has kept half of a transaction.
//!
//! Scans find the suspects without stopping writers. Each is then judged, and repaired, in transactions that read its
//! locator and all of its markers, so an entity that is merely moving is never reported. No repair deletes a key.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join, try_join_all};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::carry::Carrier;
use super::layout::{self, ASIDE, ID_BYTES_MAX, KeyKind, Locator, State};
use super::{Collection, Entity, EntityError};
use crate::client::misread;
use crate::error::Failure;
use crate::proto::action::Act;
use crate::proto::{Delete, EntityWrite, Get, KeyValue, reply};
use crate::request::Operation;
use crate::setback::Refusal;
use crate::txn::{Attempt, Contender, Deadline, Retries, Terms};
use crate::{Expiry, KeyRange, ReadMode};

const ENTITIES_PER_PAGE: usize = 1_000;
const KEYS_PER_SCAN: usize = 1_000;
const SUSPECTS_AT_ONCE: usize = 32;

/// How an entity contradicts the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mismatch {
    /// It is stored, and the directory does not lead to it.
    Unlisted {
        /// Where it is stored.
        slot: u32,
    },
    /// The directory lists it, and no slot has it.
    Lost,
    /// A copy is stored beside the one that the directory names, or although the entity was destroyed.
    Duplicate {
        /// Where the surplus copy is.
        slot: u32,
    },
}

/// What was done about a mismatch.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Repair {
    /// What was wrong.
    pub mismatch: Mismatch,
    /// The id that a surplus copy has now. It is an ordinary, pinned entity of the collection.
    pub set_aside: Option<String>,
}

/// The check of some entities.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Checked {
    /// By id.
    pub mismatches: Vec<(String, Mismatch)>,
    /// The ids of copies that earlier repairs have set aside.
    pub set_aside: Vec<String>,
    /// How many entities were checked.
    pub entities: u64,
    /// Where the next page starts; `None` after the last.
    pub next: Option<String>,
}

impl Collection {
    /// Compares a page of the directory, from the id `start`, with what the slots hold.
    pub fn check<'f>(&'f self, start: &'f str) -> BoxFuture<'f, Result<Checked, EntityError>> {
        Box::pin(async move {
            let current = self
                .client
                .with_read_mode(ReadMode::Index)
                .collection(&self.name)?;
            let slots = current.slot_count().await?;
            let locators = current.locators(start.as_bytes(), ENTITIES_PER_PAGE).await?;
            let scans =
                Vec::from_iter((0..slots).map(|slot| current.markers(slot, start, locators.next.as_deref())));
            let (mut stored, mut next) = (BTreeMap::<String, Vec<u32>>::new(), locators.next.clone());
            for (slot, mut ids) in (0..).zip(try_join_all(scans).await?) {
                let beyond = ids.split_off(ids.len().min(ENTITIES_PER_PAGE));
                next = next.into_iter().chain(beyond).min();
                for id in ids {
                    stored.entry(id).or_default().push(slot);
                }
            }
            let listed = BTreeMap::from_iter(locators.live.into_iter().map(|(id, it)| (id, vec![it.slot])));
            let mut ids = BTreeSet::from_iter(listed.keys().chain(stored.keys()).cloned());
            ids.retain(|id| next.as_ref().is_none_or(|next| id < next));
            let suspects = ids.iter().filter(|id| listed.get(*id) != stored.get(*id));
            let judgments = Vec::from_iter(suspects.map(|id| current.judge(id.clone(), slots)));
            let judged: Vec<_> = stream::iter(judgments)
                .buffered(SUSPECTS_AT_ONCE)
                .try_collect()
                .await?;
            Ok(Checked {
                mismatches: judged.into_iter().flatten().collect(),
                entities: ids.len() as u64,
                set_aside: ids.into_iter().filter(|id| id.contains(ASIDE)).collect(),
                next,
            })
        })
    }

    /// Makes an entity agree with the directory, and returns what that took. An unlisted entity is listed, a lost one is
    /// removed from the directory, and a surplus copy gets another id.
    pub fn repair<'f>(&'f self, id: &'f str) -> BoxFuture<'f, Result<Vec<Repair>, EntityError>> {
        Box::pin(async move {
            let (entity, slots) = (self.entity(id)?.passive(), self.slot_count().await?);
            let mut repairs = Vec::new();
            loop {
                let tag = self.client.shared().random() as u32;
                let kept = &id[..id.floor_char_boundary(ID_BYTES_MAX - ASIDE.len() - 8)];
                let aside = self.entity(&format!("{kept}{ASIDE}{tag:08x}"))?;
                let repaired = entity.repair_once(slots, &aside).await;
                match repaired.map_err(|failure| self.client.write_failed(failure))? {
                    Some(repair) => repairs.push(repair),
                    None => return Ok(repairs),
                }
            }
        })
    }

    async fn slot_count(&self) -> Result<u32, EntityError> {
        Ok(self.client.known_collection(&self.name).await?.slots.len() as u32)
    }

    /// The ids in a slot from `start` to `end`. It stops once it has more than a page.
    fn markers<'f>(
        &'f self,
        slot: u32,
        start: &str,
        end: Option<&str>,
    ) -> BoxFuture<'f, Result<Vec<String>, EntityError>> {
        let mut range = self.in_slot(slot, start.as_bytes(), end);
        Box::pin(async move {
            let mut ids = Vec::new();
            while ids.len() <= ENTITIES_PER_PAGE {
                let pairs = self
                    .client
                    .scan(range.clone(), KEYS_PER_SCAN)
                    .keys_only()
                    .collect()
                    .await?;
                let keys = pairs.iter().filter_map(|pair| layout::parse(&pair.key));
                let markers = keys.filter(|key| matches!(key.kind, KeyKind::Marker { .. }));
                ids.extend(markers.map(|key| key.id.to_owned()));
                let Some(last) = pairs.get(KEYS_PER_SCAN - 1) else {
                    break;
                };
                let start = [layout::marker_of(&last.key), &[1]].concat().into();
                range = KeyRange { start, ..range };
                if !range.contains(&range.start) {
                    break;
                }
            }
            Ok(ids)
        })
    }

    fn judge(
        &self,
        id: String,
        slots: u32,
    ) -> BoxFuture<'_, Result<Option<(String, Mismatch)>, EntityError>> {
        Box::pin(async move {
            let entity = self.entity(&id)?.passive();
            let mut retries = Retries::new(Deadline::new(&entity.client), Contender::Racing);
            let judging = async {
                loop {
                    let attempt = retries.begin().await?;
                    let found = entity.mismatch(&attempt, slots).await?;
                    if retries.commit(&attempt, Terms::default()).await?.is_some() {
                        return Ok(found);
                    }
                }
            };
            let found = judging
                .await
                .map_err(|failure| self.client.read_failed(failure))?;
            Ok(found.map(|(mismatch, _)| (id, mismatch)))
        })
    }
}

impl Entity {
    /// For a caller that has missed the entity where its locator led: refuses if no move explains that.
    pub(super) fn check_stored<'f>(&'f self, deadline: &'f Deadline) -> BoxFuture<'f, Result<(), Failure>> {
        Box::pin(async move {
            let listed = confirmed_pair(deadline, self.locator_key()).await?;
            let Some(locator) = listed.as_ref().and_then(Locator::live) else {
                return Ok(());
            };
            let marker = self.marker(locator.slot).key;
            if confirmed_pair(deadline, marker).await?.is_some()
                || confirmed_pair(deadline, self.locator_key()).await? != listed
            {
                return Ok(());
            }
            let cause = format!(
                "the entity {} is listed without its keys, as after a partial restore or a forced recovery. Run \
                 `godwit backup restore` with --entity, or `godwit collection check {} --repair`",
                self.name(),
                self.collection()
            );
            Err(Failure::refused(Refusal::Invalid, cause))
        })
    }

    /// With the locator's state.
    async fn mismatch(&self, attempt: &Attempt, slots: u32) -> Result<Option<(Mismatch, State)>, Failure> {
        let markers = Vec::from_iter((0..slots).map(|slot| attempt.stored(self.marker(slot).key)));
        let (locator, markers) = try_join(attempt.stored(self.locator_key()), try_join_all(markers)).await?;
        let locator = locator.as_ref().and_then(Locator::decode);
        let mut stored = Vec::from_iter((0..).zip(markers).filter_map(|(slot, it)| it.and(Some(slot))));
        // A collection that has adopted restored entities may lack their slots.
        if let Some(Locator { slot, .. }) = locator.filter(|it| it.slot >= slots) {
            stored.extend(attempt.stored(self.marker(slot).key).await?.and(Some(slot)));
        }
        Ok(mismatch(locator, &stored).map(|found| (found, locator.map_or(State::Free, |it| it.state))))
    }

    async fn repair_once(&self, slots: u32, aside: &Self) -> Result<Option<Repair>, Failure> {
        let mut carrier = Carrier::new(&self.client);
        let list = |entity: &Self, slot, state| {
            Act::Put(Expiry::Never.put(entity.locator_key(), Locator::new(slot, state).encode()))
        };
        loop {
            let attempt = carrier.retries.begin().await?;
            let found = self.mismatch(&attempt, slots).await?;
            let (mut terms, mut set_aside) = (Terms::default(), None);
            terms.mark = Some(EntityWrite::default());
            match found {
                None => {}
                Some((Mismatch::Unlisted { slot }, state)) => attempt.write(list(self, slot, state)),
                // Not a tombstone, under which a copy that a restore is about to write would count as destroyed.
                Some((Mismatch::Lost, _)) => attempt.write(Act::Delete(Delete {
                    key: self.locator_key(),
                    return_previous: false,
                })),
                Some((Mismatch::Duplicate { slot }, _)) => {
                    let carried = carrier
                        .carry(&attempt, &self.marker(slot), &aside.marker(slot))
                        .await?;
                    let Some(carried) = carried else { continue };
                    attempt.write(list(aside, slot, State::Pinned));
                    (terms, set_aside) = (carried, Some(aside.id().to_owned()));
                }
            }
            if carrier.commit(&attempt, terms).await? {
                return Ok(found.map(|(mismatch, _)| Repair { mismatch, set_aside }));
            }
        }
    }
}

async fn confirmed_pair(deadline: &Deadline, key: Bytes) -> Result<Option<KeyValue>, Failure> {
    let mut client = deadline.caller().with_read_mode(ReadMode::Index);
    client.is_unconfirmed = false;
    let answer = client
        .call(Operation::Get(Get { key, revision: 0 }))
        .run()
        .await?;
    match answer.result {
        reply::Result::Get(found) => Ok(found.pair),
        _ => Err(misread()),
    }
}

/// The first thing to repair, given the slots that hold a marker.
fn mismatch(locator: Option<Locator>, stored: &[u32]) -> Option<Mismatch> {
    let first = stored.first().copied();
    match locator {
        // Listing it again would undo a user's deletion.
        Some(Locator {
            state: State::Deleted,
            ..
        }) => first.map(|slot| Mismatch::Duplicate { slot }),
        Some(Locator { slot: named, .. }) if stored.contains(&named) => {
            let other = stored.iter().copied().find(|slot| *slot != named);
            other.map(|slot| Mismatch::Duplicate { slot })
        }
        Some(_) if stored.is_empty() => Some(Mismatch::Lost),
        Some(_) | None => first.map(|slot| Mismatch::Unlisted { slot }),
    }
}

impl Mismatch {
    /// One word, for programs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unlisted { .. } => "unlisted",
            Self::Lost => "lost",
            Self::Duplicate { .. } => "duplicate",
        }
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unlisted { slot } => write!(
                f,
                "it is stored in slot {slot}, but the directory does not lead there"
            ),
            Self::Lost => f.write_str("the directory lists it, but no slot has it"),
            Self::Duplicate { slot } => write!(f, "slot {slot} has a surplus copy"),
        }
    }
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.mismatch, &self.set_aside) {
            (Mismatch::Duplicate { slot }, Some(id)) => {
                write!(f, "its surplus copy in slot {slot} is now the entity {id}")
            }
            (Mismatch::Unlisted { slot }, _) => write!(f, "it was found in slot {slot}, and is listed again"),
            _ => f.write_str("its keys are lost, and it was removed from the directory"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_directory_decides_between_copies_and_nothing_destroyed_returns() {
        let at = |slot, state| Some(Locator::new(slot, state));
        for (locator, stored, expected) in [
            (None, &[][..], None),
            (at(1, State::Pinned), &[1], None),
            (at(1, State::Deleted), &[], None),
            (at(1, State::Free), &[], Some(Mismatch::Lost)),
            (None, &[2], Some(Mismatch::Unlisted { slot: 2 })),
            (at(1, State::Free), &[0, 2], Some(Mismatch::Unlisted { slot: 0 })),
            (at(0, State::Free), &[0, 2], Some(Mismatch::Duplicate { slot: 2 })),
            (at(1, State::Deleted), &[1], Some(Mismatch::Duplicate { slot: 1 })),
        ] {
            assert_eq!(mismatch(locator, stored), expected, "{locator:?} {stored:?}");
        }
    }
}
