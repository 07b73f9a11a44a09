//! Where an entity went when a [stay](super::stay) ended, from the versions of its locator and markers.
//!
//! A creation, move or deletion changes the locator and the markers in one transaction, at unrelated revisions. They
//! are matched by counting back from the present: the nth last deletion of a slot's marker is the locator's nth last
//! change away from that slot, and likewise for arrivals. That needs all histories as of one instant, so the locator
//! must not change while they are read. They then serve for all moves up to that instant.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Entity;
use super::layout::Locator;
use super::resume_token::Position;
use crate::proto::KeyValue;
use crate::txn::Deadline;
use crate::{Client, ReadError, seeded_bug};

const VERSIONS_PER_PAGE: u32 = 1_000;
/// A reader that is more moves behind lists again.
const VERSIONS_MAX: usize = 8 * VERSIONS_PER_PAGE as usize;

/// A version of the locator, as the position just after it.
type Entry = Position;

/// A version of a marker. Number 0 is its deletion.
#[derive(Clone, Copy)]
struct Version {
    number: u64,
    revision: u64,
}

/// Histories as of one instant, newest first. A reader keeps them while it is several moves behind.
#[derive(Default)]
pub(super) struct Trail {
    entries: Vec<Entry>,
    markers: BTreeMap<u32, Vec<Version>>,
}

/// Why a trail does not lead on.
enum Break {
    /// It lacks the history of the marker in this slot.
    Unread(u32),
    Unmatched,
}

impl Entity {
    /// The position after the end of a stay in `slot`. It skips the puts of a move, but not those of a creation.
    /// `None`: the histories are compacted, or contradict each other as after a forced recovery.
    pub(super) fn position_after<'f>(
        &'f self,
        known: &'f mut Trail,
        slot: Option<u32>,
        end: u64,
    ) -> BoxFuture<'f, Result<Option<Position>, ReadError>> {
        Box::pin(async move {
            let mut trail = std::mem::take(known);
            if trail.trace(slot, end).is_err() {
                trail = self.read_trail(trail, slot, end).await?;
            }
            let found = trail.trace(slot, end).ok();
            if found.is_some_and(|(index, _)| index > 0) {
                *known = trail;
            }
            Ok(found.map(|(_, position)| position))
        })
    }

    /// Reads the histories that the end of this stay needs. Those of `trail` stay if the locator has not
    /// changed since.
    async fn read_trail(&self, mut trail: Trail, slot: Option<u32>, end: u64) -> Result<Trail, ReadError> {
        let (deadline, mut attempts) = (Deadline::new(&self.client), 0);
        while !deadline.left().is_zero() {
            let client = deadline.caller();
            let locators = versions(&client, self.locator_key()).await?;
            let entries = Vec::from_iter(locators.iter().map(|version| Entry {
                slot: Locator::live(version).map(|it| it.slot),
                revision: version.mod_revision,
            }));
            if entries.first().map(|it| it.revision) != trail.entries.first().map(|it| it.revision) {
                trail.markers.clear();
            }
            trail.entries = entries;
            while let Err(Break::Unread(unread)) = trail.trace(slot, end) {
                let markers = versions(&client, self.marker(unread).key).await?;
                trail
                    .markers
                    .insert(unread, markers.iter().map(Version::of).collect());
            }
            let newest = client.history(self.locator_key(), 1, None).await?.versions;
            if newest.first() == locators.first() {
                return Ok(trail);
            }
            trail.markers.clear();
            attempts += 1;
        }
        let cause = "the entity kept moving while its moves were read".to_owned();
        Err(ReadError::Deadline { attempts, cause })
    }
}

impl Trail {
    /// The index of the entry that ends the stay, and the position after it.
    fn trace(&self, slot: Option<u32>, end: u64) -> Result<(usize, Position), Break> {
        let markers = |slot: u32| self.markers.get(&slot).ok_or(Break::Unread(slot));
        let index = match slot {
            Some(slot) => departure(&self.entries, slot, markers(slot)?, end),
            None => self.entries.iter().position(|entry| entry.revision == end),
        };
        let index = index.ok_or(Break::Unmatched)?;
        let Some(target) = self.entries[index].slot else {
            return Ok((index, self.entries[index]));
        };
        let revision = arrival(&self.entries[..=index], markers(target)?).ok_or(Break::Unmatched)?;
        let position = Position {
            slot: Some(target),
            revision: revision - u64::from(slot.is_none()),
        };
        Ok((index, position))
    }
}

impl Version {
    fn of(pair: &KeyValue) -> Self {
        Self {
            number: pair.version,
            revision: pair.mod_revision,
        }
    }
}

/// The index of the entry that belongs to the marker's deletion at `revision`. All versions are newest first.
fn departure(entries: &[Entry], slot: u32, markers: &[Version], revision: u64) -> Option<usize> {
    let mut deletions = markers.iter().filter(|marker| marker.number == 0);
    let later = deletions.position(|marker| marker.revision == revision)?;
    // Seeded bug B174: `changes` takes an earlier departure from a slot for the last.
    let later = if seeded_bug::is_on("B174") { 0 } else { later };
    let leaves = |index: &usize| entries[index + 1].slot == Some(slot) && entries[*index].slot != Some(slot);
    (0..entries.len().saturating_sub(1)).filter(leaves).nth(later)
}

/// The revision that created the marker which belongs to the oldest of `entries`.
fn arrival(entries: &[Entry], markers: &[Version]) -> Option<u64> {
    let slot = entries.last()?.slot;
    let enters = |pair: &&[Entry]| pair[0].slot == slot && pair[1].slot != slot;
    // Seeded bug B175: `changes` takes an earlier arrival in a slot for the last.
    let later = entries.windows(2).filter(enters).count() * usize::from(!seeded_bug::is_on("B175"));
    let mut creations = markers.iter().filter(|marker| marker.number == 1);
    creations.nth(later).map(|marker| marker.revision)
}

/// The versions of a key that are retained, newest first.
async fn versions(client: &Client, key: Bytes) -> Result<Vec<KeyValue>, ReadError> {
    let mut versions = Vec::<KeyValue>::new();
    loop {
        let before = versions.last().map(|oldest| oldest.mod_revision);
        let page = client.history(key.clone(), VERSIONS_PER_PAGE, before).await?;
        versions.extend(page.versions);
        if !page.more || versions.len() >= VERSIONS_MAX {
            return Ok(versions);
        }
    }
}
