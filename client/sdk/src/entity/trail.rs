//! Where an entity went when a [stay](super::stay) ended, from the versions of its locator and markers.
//!
//! A creation, move or deletion changes the locator and the markers in one transaction, at unrelated revisions. They
//! are matched by counting back from the present: the nth last deletion of a slot's marker is the locator's nth last
//! change away from that slot, and likewise for arrivals. That needs all histories as of one instant, so the locator
//! must not change while they are read.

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

impl Entity {
    /// The position after the end of a stay in `slot`. It skips the puts of a move, but not those of a creation.
    /// `None`: the histories are compacted, or contradict each other as after a restore.
    pub(super) fn position_after(
        &self,
        slot: Option<u32>,
        end: u64,
    ) -> BoxFuture<'_, Result<Option<Position>, ReadError>> {
        Box::pin(async move {
            let (deadline, mut attempts) = (Deadline::new(&self.client), 0);
            while !deadline.left().is_zero() {
                let client = deadline.caller();
                let locators = versions(&client, self.locator_key()).await?;
                let found = self.trace(&client, &locators, slot, end).await?;
                let newest = client.history(self.locator_key(), 1, None).await?.versions;
                if newest.first() == locators.first() {
                    return Ok(found);
                }
                attempts += 1;
            }
            let cause = "the entity kept moving while its moves were read".to_owned();
            Err(ReadError::Deadline { attempts, cause })
        })
    }

    async fn trace(
        &self,
        client: &Client,
        locators: &[KeyValue],
        slot: Option<u32>,
        end: u64,
    ) -> Result<Option<Position>, ReadError> {
        let entries = Vec::from_iter(locators.iter().map(|version| Entry {
            slot: Locator::live(version).map(|it| it.slot),
            revision: version.mod_revision,
        }));
        let index = match slot {
            Some(slot) => departure(
                &entries,
                slot,
                &versions(client, self.marker(slot).key).await?,
                end,
            ),
            None => entries.iter().position(|entry| entry.revision == end),
        };
        let Some(index) = index else { return Ok(None) };
        let Some(target) = entries[index].slot else {
            return Ok(Some(entries[index]));
        };
        let markers = versions(client, self.marker(target).key).await?;
        Ok(arrival(&entries[..=index], &markers).map(|revision| Position {
            slot: Some(target),
            revision: revision - u64::from(slot.is_none()),
        }))
    }
}

/// The index of the entry that belongs to the marker's deletion at `revision`. All versions are newest first.
fn departure(entries: &[Entry], slot: u32, markers: &[KeyValue], revision: u64) -> Option<usize> {
    let mut deletions = markers.iter().filter(|marker| marker.version == 0);
    let later = deletions.position(|marker| marker.mod_revision == revision)?;
    // Seeded bug B174: `changes` takes an earlier departure from a slot for the last.
    let later = if seeded_bug::is_on("B174") { 0 } else { later };
    let leaves = |index: &usize| entries[index + 1].slot == Some(slot) && entries[*index].slot != Some(slot);
    (0..entries.len().saturating_sub(1)).filter(leaves).nth(later)
}

/// The revision that created the marker which belongs to the oldest of `entries`.
fn arrival(entries: &[Entry], markers: &[KeyValue]) -> Option<u64> {
    let slot = entries.last()?.slot;
    let enters = |pair: &&[Entry]| pair[0].slot == slot && pair[1].slot != slot;
    // Seeded bug B175: `changes` takes an earlier arrival in a slot for the last.
    let later = entries.windows(2).filter(enters).count() * usize::from(!seeded_bug::is_on("B175"));
    let mut creations = markers.iter().filter(|marker| marker.version == 1);
    creations.nth(later).map(|marker| marker.mod_revision)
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
