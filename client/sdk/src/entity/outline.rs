//! Outlines: arrivals and departures that come without their keys, since a feed drops those of a move.
//!
//! A host sends the marker's event and a placeholder for the keys, unless these are few or the host is of
//! release 0.6. If the directory then shows a creation or a destruction, the feed reads that revision again.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::JoinSet;

use super::layout::marker_of;
use crate::seam::within;
use crate::txn::{between, bytes_of};
use crate::watch::{Charge, OUTAGE_MIN};
use crate::{Client, Event, KeyRange, Watch, WatchError, WatchFrom, WatchOptions};

/// For one watch of a collection.
const REREADS_MAX: usize = 64;
/// Rereads that make no progress for this long do not hold up the other shards' changes.
const BACKLOG_PATIENCE: Duration = Duration::from_secs(1);

/// The revisions that a collection's watch is reading again, one at most for each marker.
#[derive(Default)]
pub(super) struct Rereads {
    /// Tasks, since the caller may stop polling.
    tasks: JoinSet<Reread>,
    markers: BTreeSet<Bytes>,
    /// When one last succeeded, or the first began.
    progressed_at: Duration,
}

pub(super) struct Reread {
    pub(super) marker: Bytes,
    pub(super) events: Result<Vec<Event>, WatchError>,
    _charge: Charge,
}

/// Whether the event stands for the keys of an outlined revision. It has the empty key, which no entity has.
pub(super) fn is_placeholder(event: &Event) -> bool {
    event.pair.key.len() == marker_of(&event.pair.key).len() + 1
}

/// The memory of events without previous values.
pub(super) fn memory_bytes(events: &[Event]) -> usize {
    size_of_val(events) + events.iter().map(|event| bytes_of(&event.pair)).sum::<usize>()
}

/// All events of a marker, and of these stored keys below it, in one revision.
pub(super) async fn reread(
    client: &Client,
    marker: &Bytes,
    keys: KeyRange,
    revision: u64,
) -> Result<Vec<Event>, WatchError> {
    let options = WatchOptions {
        from: WatchFrom::After(revision - 1),
        previous: false,
    };
    let watch = Watch::new(client, between(marker, &keys.end), options)?;
    let watch = watch.skipping_to(keys.start).outlining_after(revision);
    let patience = client.deadline().max(OUTAGE_MIN);
    let mut watch = watch.begin(patience).await?;
    loop {
        if let Ok(update) = within(&client.config().clock, patience, Box::pin(watch.next())).await {
            let mut events = update?.events;
            events.retain(|event| event.pair.mod_revision == revision);
            return Ok(events);
        }
        // A watch retries for ever while no host answers.
        if let Some(cause) = watch.interruption() {
            let cause = cause.to_owned();
            return Err(WatchError::Deadline { cause });
        }
    }
}

impl Rereads {
    /// Starts those of `wanted` that do not run yet. Returns whether some had to be left, so that the watch
    /// should take no further events for the moment.
    pub(super) fn start<'a>(
        &mut self,
        client: &Client,
        wanted: impl Iterator<Item = (&'a Bytes, &'a u64)>,
    ) -> bool {
        let now = client.config().clock.now();
        if self.markers.is_empty() {
            self.progressed_at = now;
        }
        for (marker, &revision) in wanted {
            if self.markers.contains(marker) {
                continue;
            }
            if self.markers.len() == REREADS_MAX {
                return now < self.progressed_at + BACKLOG_PATIENCE;
            }
            self.markers.insert(marker.clone());
            let (client, marker) = (client.clone(), marker.clone());
            self.tasks.spawn(async move {
                let keys = KeyRange::prefix([&marker[..], &[0]].concat());
                let events = Box::pin(reread(&client, &marker, keys, revision)).await;
                let mut charge = Charge::for_received(&client);
                let has_room = charge.try_resize(events.as_deref().map_or(0, memory_bytes));
                Reread {
                    marker,
                    events: if has_room {
                        events
                    } else {
                        Err(WatchError::NoMemory)
                    },
                    _charge: charge,
                }
            });
        }
        false
    }

    /// Waits for one to end; `None` if none runs. Cancel safe.
    pub(super) async fn next(&mut self, clock: &dyn crate::Clock) -> Option<Reread> {
        let reread = self.tasks.join_next().await?.ok()?;
        self.markers.remove(&reread.marker);
        if reread.events.is_ok() {
            self.progressed_at = clock.now();
        }
        Some(reread)
    }
}
