//! Moving and pinning an entity.
//!
//! A move is one transaction over the source, the target and the locator. Its anchor is the new marker, so the source
//! is locked before the commit and can record no further request id. The commit carries the ids that it has.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::try_join_all;

use super::layout::{Locator, Marker, State, own_key};
use super::{Entity, EntityError};
use crate::client::misread;
use crate::error::{End, Failure};
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::{DeleteRange, EntityWrite, KeyValue, Put, ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::setback::Refusal;
use crate::txn::{Attempt, Budget, Contender, Retries, Terms, bytes_of, single};
use crate::{Expiry, KeyRange, seeded_bug};

/// A shard takes 128 writes, and may also get the marker, the locator and the deletion of the source.
const KEYS_MAX: usize = 125;
const BYTES_MAX: usize = 1 << 20;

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
    /// It stays, because it has more than 125 keys, 1 MiB, or 16,384 request ids from the last five minutes.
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
                "the entity is too large to move; the limits are 125 keys, 1 MiB, \
                 and 16,384 writes with a request id in five minutes"
            }
        })
    }
}

/// `None` leaves that part as it is.
#[derive(Clone, Copy, Default)]
struct Move {
    /// The entity must be in this slot, and not pinned.
    from: Option<u32>,
    to: Option<u32>,
    state: Option<State>,
}

impl Entity {
    /// Moves the entity to a region. A pinned one is then pinned there; any other may follow its accesses again.
    pub async fn move_to(&self, region: &str) -> Result<Moved, EntityError> {
        let to = Some(self.slot_in(region).await?);
        self.relocate(Move {
            to,
            ..Move::default()
        })
        .await
    }

    /// Keeps the entity in a region, or with `None` where it is.
    pub async fn pin(&self, region: Option<&str>) -> Result<Moved, EntityError> {
        let to = match region {
            Some(region) => Some(self.slot_in(region).await?),
            None => None,
        };
        self.relocate(Move {
            from: None,
            to,
            state: Some(State::Pinned),
        })
        .await
    }

    /// Lets the entity follow its accesses again.
    pub async fn unpin(&self) -> Result<Moved, EntityError> {
        self.relocate(Move {
            state: Some(State::Free),
            ..Move::default()
        })
        .await
    }

    /// Moves the entity as the cluster does: only out of slot `from`, and not if it is pinned.
    pub async fn move_between(&self, from: u32, to: u32) -> Result<Moved, EntityError> {
        let route = self.client.known_collection(self.collection()).await?;
        if route.slots.get(to as usize).is_none_or(|slot| slot.closed) {
            return Err(EntityError::invalid(format!(
                "the collection has no open slot {to}"
            )));
        }
        self.relocate(Move {
            from: Some(from),
            to: Some(to),
            state: None,
        })
        .await
    }

    async fn slot_in(&self, region: &str) -> Result<u32, EntityError> {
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
            let guess = self.guess().await?;
            match self.commit_move(wanted).await {
                Ok(Moved::Done) => {
                    self.remember(guess, wanted.to);
                    Ok(Moved::Done)
                }
                Err(failure) if failure.end == End::Refused(Refusal::TooLarge) => Ok(Moved::TooLarge),
                other => other.map_err(|failure| self.client.write_failed(failure)),
            }
        })
    }

    async fn commit_move(&self, wanted: Move) -> Result<Moved, Failure> {
        let mut retries = Retries::new(Budget::new(&self.client), Contender::Queuing);
        loop {
            let attempt = retries.begin().await?;
            let (moved, terms) = self.stage(&attempt, wanted).await?;
            if retries.commit(&attempt, terms).await?.is_some() {
                return Ok(moved);
            }
        }
    }

    /// Buffers the writes of a move.
    async fn stage(&self, attempt: &Attempt, wanted: Move) -> Result<(Moved, Terms), Failure> {
        let old = attempt
            .stored(self.locator_key())
            .await?
            .as_ref()
            .and_then(Locator::live);
        let Some(old) = old.filter(|old| wanted.from.is_none_or(|from| from == old.slot)) else {
            return Ok((Moved::Absent, Terms::default()));
        };
        if wanted.from.is_some() && old.state == State::Pinned {
            return Ok((Moved::Pinned, Terms::default()));
        }
        let new = Locator {
            slot: wanted.to.unwrap_or(old.slot),
            state: wanted.state.unwrap_or(old.state),
        };
        if new != old {
            attempt.write(Act::Put(Expiry::Never.put(self.locator_key(), new.encode())));
        }
        if new.slot == old.slot {
            return Ok((
                Moved::AlreadyThere,
                Terms {
                    mark: Some(EntityWrite::default()),
                    ..Terms::default()
                },
            ));
        }
        let (source, target) = (self.marker(old.slot), self.marker(new.slot));
        copy(attempt, &source, &target).await?;
        let KeyRange { start, end } = source.whole();
        attempt.write(Act::DeleteRange(DeleteRange { start, end }));
        let terms = Terms {
            // Seeded bug B89: a move leaves the request ids behind.
            moved_from: Some(source.stored_range(b"", b"")).filter(|_| !seeded_bug::is_on("B89")),
            ..Terms::owned_by(&target.key, Bytes::new())
        };
        Ok((Moved::Done, terms))
    }
}

async fn copy(attempt: &Attempt, source: &Marker, target: &Marker) -> Result<(), Failure> {
    let keys = source.stored_range(b"", b"");
    let pairs = attempt
        .scan(keys, Order::Ascending, KEYS_MAX + 1, BYTES_MAX)
        .await?;
    if pairs.len() > KEYS_MAX || pairs.iter().map(bytes_of).sum::<usize>() > BYTES_MAX {
        return Err(Failure::refused(
            Refusal::TooLarge,
            "the entity does not fit one transaction",
        ));
    }
    attempt.write(Act::Put(Expiry::Never.put(target.key.clone(), Bytes::new())));
    let calls = Vec::from_iter(pairs.iter().map(|pair| ttl_left_ms(&attempt.budget, pair)));
    let ttls_ms = try_join_all(calls).await?;
    for (pair, ttl_ms) in pairs.into_iter().zip(ttls_ms) {
        let put = pair.expiry().put(target.stored(&own_key(&pair.key)), pair.value);
        attempt.write(Act::Put(Put { ttl_ms, ..put }));
    }
    Ok(())
}

/// What the source's home has measured, or 0. The expiry time alone would depend on wall clocks.
/// If the key has changed since it was read, the move does not commit.
async fn ttl_left_ms(budget: &Budget, pair: &KeyValue) -> Result<u64, Failure> {
    if pair.expiry() == Expiry::Never {
        return Ok(0);
    }
    let KeyRange { start, end } = single(&pair.key);
    let request = Operation::Validate(Validate {
        spans: vec![ReadSpan {
            start,
            end,
            revision: pair.mod_revision,
        }],
        with_ttl: true,
        ..Validate::default()
    });
    match budget.send(request).await?.result {
        reply::Result::Validate(result) => Ok(result.ttl_ms),
        _ => Err(misread()),
    }
}

/// The budget for a move's commit, with the request ids of its source. Call it only once the source is prepared.
/// If the source is in the anchor's shard instead, its ids are there already.
pub(crate) async fn carry_request_ids(
    budget: &Budget,
    KeyRange { start, end }: KeyRange,
) -> Result<Budget, Failure> {
    let export = Operation::Validate(Validate {
        spans: vec![ReadSpan {
            start,
            end,
            revision: 0,
        }],
        with_request_ids: true,
        ..Validate::default()
    });
    let reply::Result::RequestIds(request_ids) = budget.send(export).await?.result else {
        return Err(misread());
    };
    let mark = budget.client.entity_write.as_deref().cloned().unwrap_or_default();
    Ok(budget.marked(EntityWrite { request_ids, ..mark }))
}
