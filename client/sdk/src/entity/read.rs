//! Reads of one entity. A slot answers only if it holds the entity's marker; otherwise the locator says where to ask.

use bytes::Bytes;
use futures_util::future::{Either, select};

use super::handle::{Guess, check_key};
use super::layout::{Locator, Marker, own_key};
use super::resume_token::Position;
use super::{Entity, EntityError, ResumeToken, Token};
use crate::client::misread;
use crate::error::{End, Failure};
use crate::paging::Order;
use crate::proto::{Get, KeyValue, Scan, ScanResult, reply};
use crate::request::Operation;
use crate::retry::Backoff;
use crate::txn::Deadline;
use crate::{Client, KeyRange, seeded_bug};

/// A key of an entity.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pair {
    /// The key within the entity.
    pub key: Bytes,
    /// Its value.
    pub value: Bytes,
    /// The Unix time at which it expires; 0: never.
    pub expires_at_ms: u64,
    /// For [`when_token`](super::EntityTransaction::when_token).
    pub token: Token,
}

/// Keys of an entity, read at one instant.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    /// In the order of the scan.
    pub pairs: Vec<Pair>,
    /// The start of the next page, or in reverse its end; `None` after the last.
    pub next: Option<Bytes>,
    /// For [`when_unchanged`](super::EntityTransaction::when_unchanged).
    pub token: Token,
    /// For [`Entity::changes`]: those that the page lacks.
    pub resume_token: ResumeToken,
}

/// A slot's answer, and the state that it was read from.
type Found = Option<(Token, reply::Result)>;
/// The same or, if the entity does not exist, the locator's revision at which that was so.
type Located = Result<(Token, reply::Result), u64>;

impl Pair {
    pub(super) fn of(slot: u32, stored: KeyValue) -> Self {
        Self {
            key: own_key(&stored.key),
            value: stored.value,
            expires_at_ms: stored.expires_at_ms,
            token: Token {
                slot,
                revision: stored.mod_revision,
            },
        }
    }
}

impl Entity {
    /// Reads a key; `None` if it or the entity does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Pair>, EntityError> {
        let key = key.into();
        check_key(&key)?;
        self.client.shared().counters.gets.add(1);
        let get = |marker: Marker| {
            Operation::Get(Get {
                key: marker.stored(&key),
                revision: 0,
            })
        };
        match self.read(get).await? {
            Ok((at, reply::Result::Get(found))) => Ok(found.pair.map(|pair| Pair::of(at.slot, pair))),
            Ok(_) => Err(self.client.read_failed(misread())),
            Err(_) => Ok(None),
        }
    }

    /// The present position, found as by any read.
    pub(super) async fn looked_up(&self) -> Result<Position, EntityError> {
        let get = |marker: Marker| {
            Operation::Get(Get {
                key: marker.key,
                revision: 0,
            })
        };
        Ok(position_of(&self.read(get).await?))
    }

    /// Reads one page of up to `limit` pairs in key order; 0: the host's limit.
    pub async fn scan(&self, range: KeyRange, limit: u32) -> Result<Page, EntityError> {
        self.page(&range, limit, Order::Ascending).await
    }

    /// The same from the last key to the first.
    pub async fn scan_reverse(&self, range: KeyRange, limit: u32) -> Result<Page, EntityError> {
        self.page(&range, limit, Order::Descending).await
    }

    /// The number of keys in a range.
    pub async fn count(&self, mut range: KeyRange) -> Result<u64, EntityError> {
        let mut count = 0;
        loop {
            let (_, page) = self
                .scan_like(
                    &range,
                    Scan {
                        count_only: true,
                        ..Scan::default()
                    },
                )
                .await?;
            count += page.count;
            if page.next.is_empty() {
                return Ok(count);
            }
            range.start = own_key(&page.next);
        }
    }

    async fn page(&self, range: &KeyRange, limit: u32, order: Order) -> Result<Page, EntityError> {
        let reverse = order == Order::Descending;
        let (at, page) = self
            .scan_like(
                range,
                Scan {
                    limit,
                    reverse,
                    ..Scan::default()
                },
            )
            .await?;
        let revision = at.revision;
        let token = at.slot.map_or(Token::EMPTY, |slot| Token { slot, revision });
        Ok(Page {
            resume_token: self.token_at(at),
            pairs: page
                .pairs
                .into_iter()
                .map(|pair| Pair::of(token.slot, pair))
                .collect(),
            next: Some(own_key(&page.next)).filter(|next| !next.is_empty()),
            token,
        })
    }

    pub(super) async fn scan_like(
        &self,
        range: &KeyRange,
        template: Scan,
    ) -> Result<(Position, ScanResult), EntityError> {
        range
            .check_order()
            .map_err(|failure| self.client.read_failed(failure))?;
        if !range.contains(&range.start) {
            return Ok((position_of(&Err(0)), ScanResult::default()));
        }
        self.client.shared().counters.scan_pages.add(1);
        let scan = |marker: Marker| {
            let KeyRange { start, end } = marker.stored_range(&range.start, &range.end);
            Operation::Scan(Scan {
                start,
                end,
                ..template.clone()
            })
        };
        let found = self.read(scan).await?;
        match (position_of(&found), found) {
            (at, Ok((_, reply::Result::Scan(page)))) => Ok((at, page)),
            (_, Ok(_)) => Err(self.client.read_failed(misread())),
            (at, Err(_)) => Ok((at, ScanResult::default())),
        }
    }

    async fn read(&self, operation: impl Fn(Marker) -> Operation) -> Result<Located, EntityError> {
        let (deadline, guess) = (
            Deadline::new(&self.client),
            self.checked(self.guess().await?).await,
        );
        let found = match self
            .read_at(&self.client, Some(guess), guess.best(), &operation)
            .await
        {
            Ok(None) => Box::pin(self.search(&deadline, guess, &operation)).await,
            Ok(Some(found)) => Ok(Ok(found)),
            Err(failure) => Err(failure),
        };
        self.remember(guess, found.iter().flatten().next().map(|(at, _)| at.slot));
        found.map_err(|failure| self.client.read_failed(failure))
    }

    /// Continues after the best guess was wrong.
    async fn search(
        &self,
        deadline: &Deadline,
        guess: Guess,
        operation: &impl Fn(Marker) -> Operation,
    ) -> Result<Located, Failure> {
        let (mut backoff, mut attempts) = (Backoff::new(self.client.shared()), 0);
        // A replica that lags behind a move would give the same answer again, so retries avoid it.
        let reader = |attempts| match attempts {
            0 => self.client.with_deadline(deadline.left()),
            _ => deadline.caller(),
        };
        if guess.cached.is_some()
            && let Some(found) = self
                .read_at(&reader(0), Some(guess), guess.own, operation)
                .await?
        {
            return Ok(Ok(found));
        }
        while !deadline.left().is_zero() {
            let (listed, revision) = self.listed_slot(&reader(attempts), attempts == 0).await?;
            let Some(slot) = listed else {
                return Ok(Err(revision));
            };
            if let Some(found) = self.read_at(&reader(attempts), None, slot, operation).await? {
                return Ok(Ok(found));
            }
            attempts += 1;
            // The first miss may have followed a hint.
            if attempts > 1 {
                self.check_stored(deadline).await?;
            }
            deadline.sleep(backoff.next().min(deadline.left())).await;
        }
        let cause = "the entity was not in the slot that its locator named".to_owned();
        Err(Failure {
            end: End::Deadline,
            attempts,
            cause,
        })
    }

    /// The slot that the locator names, and the revision read. Only its absence must be confirmed, so a hint need not wait for the quorum.
    async fn listed_slot(&self, client: &Client, takes_hint: bool) -> Result<(Option<u32>, u64), Failure> {
        let read = async |client: Client| {
            let get = Operation::Get(Get {
                key: self.locator_key(),
                revision: 0,
            });
            let answer = client.call(get).run().await?;
            let reply::Result::Get(stored) = answer.result else {
                return Err(misread());
            };
            let locator = stored.pair.as_ref().and_then(Locator::live);
            Ok((locator.map(|it| it.slot), answer.revision))
        };
        let confirmed = Box::pin(read(client.clone()));
        if !takes_hint || client.is_unconfirmed {
            return confirmed.await;
        }
        match select(confirmed, Box::pin(read(client.with_unconfirmed_reads()))).await {
            Either::Right((Ok((None, _)) | Err(_), confirmed)) => confirmed.await,
            Either::Left((slot, _)) | Either::Right((slot, _)) => slot,
        }
    }

    /// `None`: the entity is not in this slot. After a guess, that answer may be stale.
    async fn read_at(
        &self,
        client: &Client,
        guess: Option<Guess>,
        slot: u32,
        operation: &impl Fn(Marker) -> Operation,
    ) -> Result<Found, Failure> {
        let mut call = client.call(operation(self.marker(slot)));
        // Seeded bug B87: a read trusts the cached slot.
        call.is_in_entity = !(guess.is_some_and(|it| it.cached == Some(slot)) && seeded_bug::is_on("B87"));
        call.is_guess = guess.is_some();
        let answer = call.run().await?;
        Ok(match answer.result {
            reply::Result::Step(_) => None,
            result => Some((
                Token {
                    slot,
                    revision: answer.revision,
                },
                result,
            )),
        })
    }
}

fn position_of(found: &Located) -> Position {
    let (slot, revision) = match found {
        Ok((at, _)) => (Some(at.slot), at.revision),
        Err(revision) => (None, *revision),
    };
    Position { slot, revision }
}
