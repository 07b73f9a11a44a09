//! The changes of an entity during one *stay*: while it is in one slot, or does not exist.
//!
//! One watch covers the marker and the keys, so the revision that ends a stay is known before any later one is
//! delivered. A deletion that takes several revisions removes the marker in the last.

use futures_util::future::BoxFuture;

use super::layout::{Locator, own_key};
use super::outline::{is_placeholder, reread};
use super::resume_token::Position;
use super::{Change, Entity, Pair};
use crate::txn::{between, single};
use crate::{Event, KeyRange, Watch, WatchError, WatchFrom, WatchOptions};

/// A watched stay.
pub(super) struct Stay {
    watch: Watch,
    /// Of the entity's own keys.
    range: KeyRange,
    slot: Option<u32>,
    end: Option<End>,
    /// The revision of an arrival that came as an outline, and is read again.
    reread: u64,
}

/// The revision that deletes the marker, or that creates the entity in the directory.
pub(super) struct End {
    pub(super) revision: u64,
    /// The marker's deletion with those of the keys, or its outline.
    events: Vec<Event>,
}

/// What happens next in a stay.
pub(super) enum Step {
    /// All changes up to the position; possibly none.
    Changes(Vec<Change>, Position),
    /// The stay is over, and all changes before its end were delivered.
    Ended(End),
    /// The changes are compacted, or one revision is too large for its host.
    Lost,
}

impl Stay {
    /// `None`: the position is compacted.
    pub(super) fn open<'f>(
        entity: &'f Entity,
        range: &'f KeyRange,
        Position { slot, revision }: Position,
    ) -> BoxFuture<'f, Result<Option<Self>, WatchError>> {
        Box::pin(async move {
            let options = WatchOptions {
                from: WatchFrom::After(revision),
                previous: false,
            };
            let client = &entity.client;
            let watch = match slot.map(|slot| entity.marker(slot)) {
                Some(marker) => {
                    let keys = marker.stored_range(&range.start, &range.end);
                    Watch::new(client, between(&marker.key, &keys.end), options)?.skipping_to(keys.start)
                }
                None => Watch::new(client, single(&entity.locator_key()), options)?,
            };
            let watch = match watch.outlining_after(0).begin(entity.client.deadline()).await {
                Err(WatchError::Compacted { .. }) => return Ok(None),
                begun => begun?,
            };
            Ok(Some(Self {
                watch,
                range: range.clone(),
                slot,
                end: None,
                reread: 0,
            }))
        })
    }

    /// Giving up waiting loses nothing. Only [`Step::Changes`] has a successor.
    pub(super) async fn next(&mut self) -> Result<Step, WatchError> {
        if let Some(end) = self.end.take() {
            return Ok(Step::Ended(end));
        }
        let update = match self.watch.next().await {
            // A revision may be too large for the host. Any other refusal recurs when a stay is opened.
            Err(WatchError::Compacted { .. } | WatchError::Invalid { .. }) => return Ok(Step::Lost),
            update => update?,
        };
        let (mut events, mut revision) = (update.events, update.revision);
        if let Some(last) = events.iter().find(|event| self.is_end(event)) {
            let last = last.pair.mod_revision;
            events.retain(|event| event.pair.mod_revision <= last);
            let ending = events.split_off(events.partition_point(|event| event.pair.mod_revision < last));
            let end = End {
                revision: last,
                events: ending,
            };
            if events.is_empty() {
                return Ok(Step::Ended(end));
            }
            (self.end, revision) = (Some(end), last - 1);
        }
        // A stay begins after the arrival of a move, so this one is a creation.
        let is_outline = |event: &&Event| is_placeholder(event) && event.pair.mod_revision > self.reread;
        if let Some(arrival) = events
            .iter()
            .find(is_outline)
            .map(|event| event.pair.mod_revision)
        {
            events.retain(|event| event.pair.mod_revision < arrival);
            self.watch.reread_from(arrival);
            (self.end, self.reread, revision) = (None, arrival, arrival - 1);
        }
        let slot = self.slot;
        Ok(Step::Changes(
            changes(slot, &self.range, events),
            Position { slot, revision },
        ))
    }

    /// Whether no host serves it at the moment.
    pub(super) fn is_interrupted(&self) -> bool {
        self.watch.interruption().is_some()
    }

    fn is_end(&self, event: &Event) -> bool {
        match self.slot {
            Some(_) => event.is_deletion() && !event.pair.key.contains(&0),
            None => Locator::live(&event.pair).is_some(),
        }
    }
}

impl End {
    /// The keys of `range` that went with the marker in `slot`.
    pub(super) async fn deletions(
        self,
        entity: &Entity,
        range: &KeyRange,
        slot: Option<u32>,
    ) -> Result<Vec<Change>, WatchError> {
        let mut events = self.events;
        if let Some(slot) = slot.filter(|_| events.iter().any(is_placeholder)) {
            let marker = entity.marker(slot);
            let keys = marker.stored_range(&range.start, &range.end);
            events = Box::pin(reread(&entity.client, &marker.key, keys, self.revision)).await?;
        }
        Ok(changes(slot, range, events))
    }
}

/// Leaves out the marker, and the keys between it and the range, which a host sends if the range is empty.
fn changes(slot: Option<u32>, range: &KeyRange, events: Vec<Event>) -> Vec<Change> {
    let Some(slot) = slot else { return Vec::new() };
    let is_wanted = |event: &Event| {
        let key = own_key(&event.pair.key);
        !key.is_empty() && range.contains(&key)
    };
    let wanted = events.into_iter().filter(is_wanted);
    wanted.map(|event| change(slot, event)).collect()
}

pub(super) fn change(slot: u32, event: Event) -> Change {
    match event.is_deletion() {
        true => Change::Delete(own_key(&event.pair.key)),
        false => Change::Put(Pair::of(slot, event.pair)),
    }
}
