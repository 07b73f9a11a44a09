//! Changes as their watchers get them.

use std::ops::ControlFlow;

use bytes::Bytes;
use client::KeyRange;
use client::proto::Event;
use godwit_budget::Account;
use storage::shard::{ChangeQuery, ChangeWalk, KeyValue, PageEnd, ReadError, ShardStore, Walked};
use storage::slice::Slice;

use super::edges::{Edges, Membership, placeholder};
use crate::config::WatchConfig;
use crate::host::Host;
use crate::machine::feed::{Heading, Page};
use crate::service::key_value;

/// The most bytes of previous values that one revision's events bring: a range may be deleted at one revision, or the keys of a
/// lease, and clients refuse what is longer than 64 MiB.
const PREVIOUS_BYTES_MAX: usize = 16 << 20;
/// A reader whose room was too small asks for so many times as much.
pub(super) const GROWTH: usize = 4;

/// A page, or `None` if its first revision needs more room.
pub(super) type Read = Result<Option<(Page, PageEnd)>, ReadError>;

/// A page of events that is being read.
pub(super) struct Reading {
    store: ShardStore,
    changes: ChangeWalk,
    with_previous: bool,
    /// The keys between these two are left out.
    skipped: Option<(Bytes, Bytes)>,
    /// Large edges of later revisions than this are outlined. The page notes where the others lie.
    outline_after: u64,
    edges: Edges,
    /// The page ends with the revision in which it reaches this size.
    bytes_max: usize,
    /// It ends before a revision that exceeds this one.
    room_bytes: usize,
    page: Page,
    revision: u64,
    /// Of that revision: its events, and the previous values among them.
    revision_bytes: usize,
    previous_bytes: usize,
}

impl Reading {
    /// For the changes of `keys` after a revision, as far as they fit `room_bytes`. It takes up to twice as much.
    pub(super) fn new(
        config: &WatchConfig,
        store: &ShardStore,
        (keys, after): (&KeyRange, u64),
        with_previous: bool,
        room_bytes: usize,
    ) -> Self {
        let bytes_max = page_bytes_max(config).min(room_bytes);
        Self {
            store: store.clone(),
            changes: ChangeWalk::new(ChangeQuery {
                after,
                start: &keys.start,
                end: (!keys.end.is_empty()).then_some(&keys.end[..]),
                rows_max: usize::try_from(config.page_rows_max).unwrap_or(usize::MAX),
                bytes_max,
            }),
            with_previous,
            skipped: None,
            outline_after: u64::MAX,
            edges: Edges::default(),
            bytes_max,
            room_bytes,
            page: Page::default(),
            revision: after,
            revision_bytes: 0,
            previous_bytes: 0,
        }
    }

    /// Leaves out the keys between `first` and `next`.
    pub(super) fn skipping(mut self, first: &Bytes, next: Option<&Bytes>) -> Self {
        self.skipped = next.map(|next| (first.clone(), next.clone()));
        self
    }

    /// Outlines the large edges of later revisions than this.
    pub(super) fn outlining_after(mut self, revision: u64) -> Self {
        self.outline_after = revision;
        self
    }

    /// The page, if it lies in memory and takes one slice.
    pub(super) fn at_once(mut self) -> Option<(Page, PageEnd)> {
        let read = storage::shard::from_memory(|| self.step(&mut Slice::default()))?;
        read.break_value()?.ok()?
    }

    /// Reads the page in the turns of `account`.
    pub(super) async fn in_turns(mut self, host: &Host, account: &Account) -> Read {
        host.sliced(account, move |slice| self.step(slice)).await
    }

    fn step(&mut self, slice: &mut Slice) -> ControlFlow<Read> {
        match self.read(slice) {
            Ok(None) => ControlFlow::Continue(()),
            Ok(Some(_)) if self.revision_bytes > self.room_bytes && self.page.count() == 0 => {
                ControlFlow::Break(Ok(None))
            }
            Ok(Some(end)) => ControlFlow::Break(Ok(Some((std::mem::take(&mut self.page), end)))),
            Err(error) => ControlFlow::Break(Err(error)),
        }
    }

    /// The page's end, once it is complete.
    fn read(&mut self, slice: &mut Slice) -> Result<Option<PageEnd>, ReadError> {
        loop {
            let change = match self.changes.advance(&self.store, slice)? {
                Walked::Change(_, change) => change,
                Walked::Paused => return Ok(None),
                Walked::End(end) => return Ok(Some(end)),
            };
            if let Some((first, next)) = &self.skipped
                && first[..] < change.key[..]
                && change.key[..] < next[..]
            {
                slice.visit(change.key.len() + change.value.len());
                continue;
            }
            if change.mod_revision != self.revision {
                if self.page.memory_bytes() >= self.bytes_max {
                    return Ok(Some(self.changes.end_at(self.revision)));
                }
                (self.revision, self.revision_bytes, self.previous_bytes) = (change.mod_revision, 0, 0);
            }
            let is_outlined = change.mod_revision > self.outline_after;
            match self.edges.classify(&change, self.page.count()) {
                Membership::Large if is_outlined => slice.visit(change.key.len() + change.value.len()),
                Membership::Exceeding(marker) if is_outlined => {
                    let before = self.page.memory_bytes();
                    self.page.truncate(marker + 1);
                    self.revision_bytes -= before - self.page.memory_bytes();
                    self.push(placeholder(&change), slice)?;
                }
                Membership::Exceeding(marker) => {
                    self.page.note_large_edge(marker);
                    self.push(change, slice)?;
                }
                Membership::Large | Membership::Other => self.push(change, slice)?,
            }
            if self.revision_bytes > self.room_bytes {
                self.page.truncate_after(self.revision - 1);
                return Ok(Some(self.changes.end_at(self.revision - 1)));
            }
        }
    }

    /// Adds a change as it is told, with what it replaced if that is asked for.
    fn push(&mut self, change: KeyValue, slice: &mut Slice) -> Result<(), ReadError> {
        let previous = match self.with_previous {
            true => self.store.version_before(&change.key, change.mod_revision)?,
            false => None,
        };
        let previous_bytes = previous
            .as_ref()
            .map_or(0, |pair| pair.key.len() + pair.value.len());
        slice.visit(change.key.len() + change.value.len() + previous_bytes);
        self.previous_bytes += previous_bytes;
        let previous_omitted = self.previous_bytes > PREVIOUS_BYTES_MAX && previous.is_some();
        let key = change.key.clone();
        let heading = Heading {
            key: &key,
            revision: change.mod_revision,
            is_deletion: change.version == 0,
        };
        let bare = Event {
            pair: Some(key_value(change)),
            ..Event::default()
        };
        let previous = Event {
            pair: None,
            previous: previous.filter(|_| !previous_omitted).map(key_value),
            previous_omitted,
        };
        self.revision_bytes += self.page.push(heading, &bare, &previous);
        Ok(())
    }
}

/// The room for a revision that did not fit `room_bytes`; `None` if it exceeds a sixteenth of the host's memory. It is
/// held as a page and as an excerpt, or decoded at a few times that size, and all that must fit one reservation.
pub(super) fn more_room(account: &Account, room_bytes: usize) -> Option<usize> {
    /// A transaction with its previous values fits on any host, and a page stays below 4 GiB.
    const LIMITS: (usize, usize) = (2 * PREVIOUS_BYTES_MAX, 1 << 30);
    let bytes_max = (account.budget().reservation_bytes_max() / 4).clamp(LIMITS.0, LIMITS.1);
    (room_bytes < bytes_max).then(|| room_bytes.saturating_mul(GROWTH).min(bytes_max))
}

/// The size of a page, as large as the host allows.
pub(super) fn page_bytes_max(config: &WatchConfig) -> usize {
    usize::try_from(config.page_bytes_max.clamp(1, 1 << 30)).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use godwit_budget::Budget;

    use super::*;

    #[test]
    fn the_room_for_a_revision_ends_at_a_sixteenth_of_the_memory() {
        for (memory, most) in [(64 << 20, 32 << 20), (1 << 30, 64 << 20), (64 << 30, 1 << 30)] {
            let account = Budget::new(memory, 0).open("", None);
            let rooms = std::iter::successors(Some(16_usize << 10), |room| more_room(&account, *room));
            assert_eq!(rooms.last(), Some(most));
        }
    }
}
