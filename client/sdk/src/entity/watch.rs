//! Watching an entity's whole state.
//!
//! The watch reads the entity at one revision, and follows that [stay](super::stay). Then it starts again, also after
//! a move, which gives every pair another token.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};

use super::staged::size_of;
use super::stay::{Stay, Step};
use super::{Entity, EntityError, Page, Pair};
use crate::proto::Scan;
use crate::txn::Deadline;
use crate::{KeyRange, ReadError};

const STATE_BYTES_MAX: usize = 48 << 20;
/// A shard measures only so many keys of a range.
const MEASURED_KEYS_MAX: u64 = 1 << 16;

/// What a watch of an entity delivers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntityUpdate {
    /// All keys, replacing whatever was delivered before. It comes first, and after the entity was moved, created or
    /// deleted or the watch fell behind. It may include changes that were not delivered singly.
    State(Vec<Pair>),
    /// The changes of one or more whole transactions, in order.
    Changes(Vec<Change>),
}

/// A change of an entity's key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// The key was set.
    Put(Pair),
    /// The key was deleted, or has expired.
    Delete(Bytes),
}

/// A watched entity. Dropping it ends the watch.
pub struct EntityWatch(BoxStream<'static, Result<Option<EntityUpdate>, EntityError>>);

struct Watcher {
    entity: Entity,
    /// `None`: the state must be read first.
    stay: Option<Stay>,
    /// The caller knows that the state comes next.
    has_lapsed: bool,
}

impl Entity {
    /// Watches an entity of at most 48 MiB, which need not exist. [`changes`](Self::changes) has no such limit.
    pub async fn watch(&self) -> Result<EntityWatch, EntityError> {
        // A stale read could deliver a state from before earlier updates.
        let entity = self.through(&Deadline::new(&self.client).caller());
        let mut watcher = Watcher {
            entity,
            stay: None,
            has_lapsed: true,
        };
        let first = watcher.next().await?;
        let rest = stream::unfold(watcher, |mut watcher| async {
            Some((watcher.next().await, watcher))
        });
        Ok(EntityWatch(stream::iter([Ok(first)]).chain(rest).boxed()))
    }

    /// About the memory of the state with which a watch would begin now. It reads no values.
    pub async fn state_bytes(&self) -> Result<usize, EntityError> {
        let entity = self.passive();
        let count = Scan {
            count_only: true,
            ..Scan::default()
        };
        // Any key will do to find the slot.
        let (at, _) = entity.scan_like(&KeyRange::of("k"..="k"), count).await?;
        let Some(slot) = at.slot else { return Ok(0) };
        let measured = size_of(&entity.client, &entity.marker(slot)).await;
        let (size, _) = measured.map_err(|failure| entity.client.read_failed(failure))?;
        let bytes = match size.keys < MEASURED_KEYS_MAX {
            true => size.bytes.min(STATE_BYTES_MAX as u64) as usize,
            false => STATE_BYTES_MAX,
        };
        Ok(bytes + size.keys as usize * std::mem::size_of::<Pair>())
    }
}

impl EntityWatch {
    /// Waits for the next update; giving up waiting loses nothing. After an error it starts again with the state.
    pub async fn next(&mut self) -> Result<EntityUpdate, EntityError> {
        loop {
            if let Some(update) = self.next_or_lapse().await? {
                return Ok(update);
            }
        }
    }

    /// Like [`next`](Self::next), but returns `None` before it reads the state again, so that the caller can make room.
    pub async fn next_or_lapse(&mut self) -> Result<Option<EntityUpdate>, EntityError> {
        self.0.next().await.expect("the stream is endless")
    }
}

impl std::fmt::Debug for EntityWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EntityWatch").finish_non_exhaustive()
    }
}

impl Watcher {
    /// `None`: the stay has ended, and the next call reads the state.
    async fn next(&mut self) -> Result<Option<EntityUpdate>, EntityError> {
        if std::mem::take(&mut self.has_lapsed) {
            return Ok(Some(EntityUpdate::State(self.restart().await?)));
        }
        while let Some(mut stay) = self.stay.take() {
            let Step::Changes(changes, _) = stay.next().await? else {
                break;
            };
            self.stay = Some(stay);
            if !changes.is_empty() {
                return Ok(Some(EntityUpdate::Changes(changes)));
            }
        }
        self.has_lapsed = true;
        Ok(None)
    }

    fn restart(&mut self) -> BoxFuture<'_, Result<Vec<Pair>, EntityError>> {
        Box::pin(async move {
            let entity = &self.entity;
            let page = entity.scan(KeyRange::all(), 0).await?;
            let position = page.resume_token.position;
            let pairs = complete(entity, page).await?;
            self.stay = Stay::open(entity, &KeyRange::all(), position).await?;
            Ok(pairs)
        })
    }
}

/// Reads the rest of the entity at the revision of its first page.
async fn complete(
    entity: &Entity,
    Page {
        mut pairs,
        next,
        token,
        ..
    }: Page,
) -> Result<Vec<Pair>, ReadError> {
    let Some(next) = next else { return Ok(pairs) };
    let rest = entity.marker(token.slot).stored_range(&next, b"");
    let mut rest = entity.client.scan_at(rest, usize::MAX, token.revision)?;
    let size = |pair: &Pair| pair.key.len() + pair.value.len();
    let mut bytes: usize = pairs.iter().map(size).sum();
    while let Some(stored) = rest.next().await? {
        let pair = Pair::of(token.slot, stored);
        bytes += size(&pair);
        if bytes > STATE_BYTES_MAX {
            let message = format!("a watched entity may have {STATE_BYTES_MAX} bytes");
            return Err(ReadError::TooLarge { message });
        }
        pairs.push(pair);
    }
    Ok(pairs)
}
