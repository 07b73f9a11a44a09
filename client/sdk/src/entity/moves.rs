//! Moving and pinning an entity.
//!
//! A move is one transaction over the source, the target and the locator. Its anchor is the new marker, so the source
//! is locked before the commit and can record no further request id. The commit carries the ids that it has.
//!
//! An entity that cannot be copied [moves with a shard of its own](super::own_shard), and only its locator changes.
//!
//! A move's own request id is recorded at the new marker, and travels on like any other. So a retry asks the slot in
//! which the entity is by then, and does not undo a later move or pin.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::carry::Carrier;
use super::layout::{Locator, State};
use super::staged::{is_movable, size_of, too_large};
use super::{Entity, EntityError};
use crate::error::{End, Failure};
use crate::proto::EntityWrite;
use crate::proto::action::Act;
use crate::txn::{Attempt, Deadline, Terms, recorded_outcome};
use crate::{Expiry, seeded_bug};

/// The result of a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moved {
    /// The entity has moved.
    Done,
    /// It needed no move, and is pinned or unpinned as asked.
    AlreadyThere,
    /// It does not exist, or is not in the expected slot.
    Absent,
    /// It stays, because it is pinned.
    Pinned,
    /// It stays, because it is too large or too busy for a copy and cannot get a shard of its own: its
    /// collection or the caller has its share of them, the collection is confined, or the cluster version is
    /// below 9.
    TooLarge,
}

impl std::fmt::Display for Moved {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Done => "the entity has moved",
            Self::AlreadyThere => "the entity is already there",
            Self::Absent => "there is no such entity",
            Self::Pinned => "the entity is pinned",
            Self::TooLarge => {
                "the entity is too large to move by a copy, and cannot get a shard of its own: too many \
                 entities have one (see `godwit collection list`), its collection is confined to \
                 regions, or the upgrade is unfinished"
            }
        })
    }
}

/// `None` leaves that part as it is.
#[derive(Default)]
struct Move {
    /// The entity must be in this slot's region, and not pinned.
    from: Option<u32>,
    to: Option<u32>,
    state: Option<State>,
    request_id: Bytes,
    /// `from` and `to` are the slots that hold the keys, so only a copy will do.
    is_of_keys: bool,
}

/// How an entity gets to another region.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Means {
    Copy,
    OwnShard,
}

/// The outcome of a move, and the new locator if the entity's own shard must be where that says.
type Outcome = (Moved, Option<Locator>);

impl Entity {
    /// Moves the entity to a region. A pinned one is then pinned there; any other may follow its accesses again.
    ///
    /// A large entity is copied first, at up to 8 MiB a second. The deadline then applies to each request of the copy.
    /// One that is too large or too busy for that moves with a shard of its own. The call waits for that shard for half
    /// of the deadline at most, and the cluster finishes the move.
    pub async fn move_to(&self, region: &str) -> Result<Moved, EntityError> {
        self.move_once(region, Bytes::new()).await
    }

    /// The same with a request id, as in [`Client::execute`](crate::Client::execute).
    pub async fn move_once(&self, region: &str, request_id: Bytes) -> Result<Moved, EntityError> {
        let to = Some(self.slot_in(region).await?);
        self.relocate(Move {
            to,
            request_id,
            ..Move::default()
        })
        .await
    }

    /// Keeps the entity in a region, or with `None` where it is.
    pub async fn pin(&self, region: Option<&str>) -> Result<Moved, EntityError> {
        self.pin_once(region, Bytes::new()).await
    }

    /// The same with a request id.
    pub async fn pin_once(&self, region: Option<&str>, request_id: Bytes) -> Result<Moved, EntityError> {
        let to = match region {
            Some(region) => Some(self.slot_in(region).await?),
            None => None,
        };
        self.relocate(Move {
            from: None,
            to,
            state: Some(State::Pinned),
            request_id,
            is_of_keys: false,
        })
        .await
    }

    /// Lets the entity follow its accesses again.
    pub async fn unpin(&self) -> Result<Moved, EntityError> {
        self.unpin_once(Bytes::new()).await
    }

    /// The same with a request id.
    pub async fn unpin_once(&self, request_id: Bytes) -> Result<Moved, EntityError> {
        self.relocate(Move {
            state: Some(State::Free),
            request_id,
            ..Move::default()
        })
        .await
    }

    /// Moves the entity as the cluster does: only out of the region of slot `from`, and not if it is pinned.
    pub async fn move_between(&self, from: u32, to: u32) -> Result<Moved, EntityError> {
        self.check_open(to).await?;
        self.relocate(Move {
            from: Some(from),
            to: Some(to),
            ..Move::default()
        })
        .await
    }

    /// The same for a restore, which needs the keys themselves in slot `to`.
    #[doc(hidden)]
    pub async fn copy_between(&self, from: u32, to: u32) -> Result<Moved, EntityError> {
        self.check_open(to).await?;
        self.relocate(Move {
            from: Some(from),
            to: Some(to),
            is_of_keys: true,
            ..Move::default()
        })
        .await
    }

    /// A handle whose moves copy no more keys than this, so that tests need no large entity.
    #[doc(hidden)]
    #[must_use]
    pub fn copying_at_most(&self, keys: u64) -> Self {
        let mut entity = self.clone();
        entity.copied_keys_max = Some(keys);
        entity
    }

    async fn check_open(&self, to: u32) -> Result<(), EntityError> {
        let route = self.client.known_collection(self.collection()).await?;
        if route.slots.get(to as usize).is_none_or(|slot| slot.closed) {
            return Err(EntityError::invalid(format!(
                "the collection has no open slot {to}"
            )));
        }
        Ok(())
    }

    /// Whether the entity, if it is in this slot, has too many keys or bytes for a copy.
    pub async fn is_too_large(&self, slot: u32) -> Result<bool, EntityError> {
        let measured = size_of(&self.client, &self.marker(slot)).await;
        let (size, _) = measured.map_err(|failure| self.client.read_failed(failure))?;
        Ok(!is_movable(&size))
    }

    pub(super) async fn slot_in(&self, region: &str) -> Result<u32, EntityError> {
        if self
            .client
            .known_collection(self.collection())
            .await?
            .slot_of(region)
            .is_none()
        {
            self.client.refresh_map().await?;
        }
        let route = self.client.known_collection(self.collection()).await?;
        route.slot_of(region).ok_or_else(|| EntityError::UnknownRegion {
            region: region.to_owned(),
        })
    }

    fn relocate(&self, wanted: Move) -> BoxFuture<'_, Result<Moved, EntityError>> {
        Box::pin(async move {
            let (guess, passive) = (self.guess().await?, self.passive());
            let patience = Deadline::new(&passive.client.with_deadline(self.client.deadline() / 2));
            let is_uncopyable = |failure: &Failure| failure.end == End::Uncopyable;
            let mut outcome = passive.commit_move(&wanted, Means::Copy).await;
            if outcome.as_ref().is_err_and(is_uncopyable) && !wanted.is_of_keys {
                outcome = passive.commit_move(&wanted, Means::OwnShard).await;
            }
            match outcome {
                Ok((moved, Some(listed))) => {
                    self.remember(guess, Some(listed.slot));
                    passive.await_shard(&patience, listed).await;
                    Ok(moved)
                }
                Ok((Moved::Done, None)) => {
                    self.remember(guess, wanted.to);
                    Ok(Moved::Done)
                }
                Ok((moved, None)) => Ok(moved),
                Err(failure) if is_uncopyable(&failure) => Ok(Moved::TooLarge),
                Err(failure) => Err(self.client.write_failed(failure)),
            }
        })
    }

    fn commit_move<'f>(&'f self, wanted: &'f Move, means: Means) -> BoxFuture<'f, Result<Outcome, Failure>> {
        Box::pin(async move {
            let mut carrier = Carrier::new(&self.client);
            loop {
                let attempt = carrier.retries.begin().await?;
                if let Some((outcome, terms)) = self.buffer(&mut carrier, &attempt, wanted, means).await?
                    && carrier.commit(&attempt, terms).await?
                {
                    return Ok(outcome);
                }
            }
        })
    }

    /// Buffers the writes of a move. `None`: another attempt must follow.
    async fn buffer(
        &self,
        carrier: &mut Carrier,
        attempt: &Attempt,
        wanted: &Move,
        means: Means,
    ) -> Result<Option<(Outcome, Terms)>, Failure> {
        let (stored, id) = (attempt.stored(self.locator_key()).await?, &wanted.request_id);
        if let Some(Locator { slot, .. }) = stored
            .as_ref()
            .and_then(Locator::decode)
            .filter(|_| !id.is_empty())
        {
            let marker = self.marker(slot).key;
            // A concurrent move locks the marker to keep new request ids out of the slot.
            attempt.stored(marker.clone()).await?;
            let deadline = attempt
                .deadline
                .marked(Terms::owned_by(&marker, id.clone()).mark.unwrap_or_default());
            if let Some(first) = recorded_outcome(&deadline, id.clone(), &marker).await? {
                let moved = if first.succeeded {
                    Moved::Done
                } else {
                    Moved::AlreadyThere
                };
                return Ok(Some(((moved, None), Terms::default())));
            }
        }
        let Some(old) = stored.as_ref().and_then(Locator::live) else {
            return Ok(Some(((Moved::Absent, None), Terms::default())));
        };
        // The mover may have come here because the shard is not where the locator says.
        let stays = |moved| Some(((moved, old.away.and(Some(old))), Terms::default()));
        let place = if wanted.is_of_keys {
            old.slot
        } else {
            old.region_slot()
        };
        if wanted.from.is_some_and(|from| from != place) {
            return Ok(stays(Moved::Absent));
        }
        if wanted.from.is_some() && old.state == State::Pinned {
            return Ok(stays(Moved::Pinned));
        }
        let (slot, away) = match wanted.to.filter(|to| *to != place) {
            None => (old.slot, old.away),
            Some(to) if to == old.slot || means == Means::Copy => (to, None),
            Some(to) => (old.slot, Some(to)),
        };
        let state = wanted.state.unwrap_or(old.state);
        let new = Locator { slot, away, state };
        if new.away.is_some() && new.away != old.away {
            self.reserve_shard(&attempt.deadline, slot).await?;
        }
        if new != old {
            attempt.write(Act::Put(Expiry::Never.put(self.locator_key(), new.encode())));
        }
        if new.slot == old.slot {
            let terms = match id.is_empty() {
                true => Terms {
                    mark: Some(EntityWrite::default()),
                    ..Terms::default()
                },
                false => Terms::owned_by(&self.marker(old.slot).key, id.clone()),
            };
            let succeeded = new.away != old.away;
            let moved = if succeeded {
                Moved::Done
            } else {
                Moved::AlreadyThere
            };
            let listed = old.away.or(new.away).and(Some(new));
            return Ok(Some(((moved, listed), Terms { succeeded, ..terms })));
        }
        if let Some(keys_max) = self.copied_keys_max
            && size_of(&self.client, &self.marker(old.slot)).await?.0.keys > keys_max
        {
            return Err(too_large());
        }
        let (source, target) = (self.marker(old.slot), self.marker(new.slot));
        // Seeded bug B89: a move leaves the request ids behind.
        let moved_from = (!seeded_bug::is_on("B89")).then(|| source.stored_range(b"", b""));
        let terms = carrier.carry(attempt, &source, &target).await?;
        let recorded = |terms| Terms {
            request: Some((id.clone(), target.key.clone())),
            succeeded: true,
            moved_from,
            ..terms
        };
        Ok(terms.map(|terms| ((Moved::Done, None), recorded(terms))))
    }
}
