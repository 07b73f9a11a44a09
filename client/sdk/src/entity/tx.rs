//! Entities within one attempt of a transaction.
//!
//! The attempt reads an entity's marker, or its locator if it does not exist. So the commit conflicts with any move,
//! creation or deletion since.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::handle::check_key;
use super::layout::{self, Locator, Marker, State, TOMBSTONE_TTL};
use super::transaction::{check_act, stored_act};
use super::{Entity, EntityError, Pair};
use crate::error::Failure;
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::{Delete, DeleteRange};
use crate::setback::Refusal;
use crate::txn::{Attempt, Terms};
use crate::{Client, Expiry, KeyRange, PendingKey, Tx, TxError};

/// An entity within a [`Tx`], whose methods these mirror. A put, add or append creates it.
///
/// # Panics
/// Like the `Tx`, it ends with the transaction's function.
#[derive(Debug, Clone)]
pub struct TxEntity {
    attempt: Arc<Attempt>,
    pub(super) marker: Marker,
    locator_key: Bytes,
}

/// What an attempt knows of entities.
#[derive(Debug, Default)]
pub(crate) struct Visited(Mutex<Visits>);

#[derive(Debug, Default)]
struct Visits {
    /// By locator key. All handles of an entity share this, or two could create it in different slots.
    places: BTreeMap<Bytes, Place>,
    /// Of a plain write into a collection.
    refusal: Option<Failure>,
}

#[derive(Debug, Clone, Copy)]
struct Place {
    slot: u32,
    /// After the buffered writes.
    exists: bool,
}

impl Tx {
    /// Finds an entity, which need not exist, for use in this attempt.
    pub async fn entity(&self, entity: &Entity) -> Result<TxEntity, TxError> {
        let entity = entity.through(&self.0.deadline.caller());
        let own = entity.guess().await?.own;
        Ok(self
            .0
            .function
            .read(TxEntity::open(&self.0, &entity, own))
            .await?)
    }
}

impl TxEntity {
    /// Whether the entity exists, given this attempt's writes.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.attempt.function.step_or_panic(|| Ok(()));
        self.is_present()
    }

    /// Reads a key.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<Pair>, TxError> {
        let key = self.stored(key.into())?;
        let stored = self
            .attempt
            .function
            .read(self.attempt.stored(key.clone()))
            .await?;
        Ok(self
            .attempt
            .visible(&key, stored)
            .map(|pair| Pair::of(self.marker.slot, pair)))
    }

    /// Reads up to `limit` pairs of a range, in key order.
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<Pair>, TxError> {
        let range = self.marker.stored_range(&range.start, &range.end);
        let pairs = self
            .attempt
            .scan_for_function(range, Order::Ascending, limit)
            .await?;
        Ok(pairs
            .into_iter()
            .map(|pair| Pair::of(self.marker.slot, pair))
            .collect())
    }

    /// Sets a key. Fails if it is empty.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), TxError> {
        self.put_with_ttl(key, value, Expiry::Never)
    }

    /// Sets a key that expires.
    pub fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> Result<(), TxError> {
        let act = Act::Put(ttl.into().put(key.into(), value.into()));
        self.write_checked(act)
    }

    /// Adds to a key's number, and returns the new value.
    pub async fn add(&self, key: impl Into<Bytes>, delta: i64) -> Result<i64, TxError> {
        let key = self.stored(key.into())?;
        let Attempt { function, .. } = &*self.attempt;
        let stored = function.read(self.attempt.stored(key.clone())).await?;
        Ok(function.step(|| self.attempt.add(key, stored, delta).inspect(|_| self.create()))?)
    }

    /// Stores a value under a key that sorts after all earlier appends to `prefix`. Fails if that is empty.
    pub fn append(&self, prefix: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<PendingKey, TxError> {
        self.append_with_ttl(prefix, value, Expiry::Never)
    }

    /// The same for a key that expires.
    pub fn append_with_ttl(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> Result<PendingKey, TxError> {
        let mut put = ttl.into().put(prefix.into(), value.into()).into_append();
        put.check_prefix()?;
        put.key = self.marker.stored(&put.key);
        let pending = PendingKey::behind(self.marker.stored(b"").len());
        self.attempt.function.step(|| {
            self.create();
            self.attempt.append(put, pending.clone());
            Ok(())
        })?;
        Ok(pending)
    }

    /// Removes a key.
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<(), TxError> {
        let act = Act::Delete(Delete {
            key: key.into(),
            return_previous: false,
        });
        self.write_checked(act)
    }

    /// Removes all keys of a range.
    pub fn delete_range(&self, range: KeyRange) {
        self.attempt.function.step_or_panic(|| {
            range.check_order()?;
            let KeyRange { start, end } = range;
            self.write(Act::DeleteRange(DeleteRange { start, end }));
            Ok(())
        });
    }

    /// Deletes the entity with its keys.
    pub fn destroy(&self) {
        self.attempt.function.step_or_panic(|| {
            self.remove();
            Ok(())
        });
    }

    fn write_checked(&self, act: Act) -> Result<(), TxError> {
        check_act(&act)?;
        Ok(self.attempt.function.step(|| {
            self.write(act);
            Ok(())
        })?)
    }

    pub(super) fn is_present(&self) -> bool {
        self.attempt.entities.lock().places[&self.locator_key].exists
    }

    pub(super) fn remove(&self) {
        if self.is_present() {
            let KeyRange { start, mut end } = self.marker.whole();
            // Seeded bug B96: a destroyed entity leaves keys behind.
            if crate::seeded_bug::is_on("B96") {
                end = self.marker.stored(&[0x80]);
            }
            self.attempt.write(Act::DeleteRange(DeleteRange { start, end }));
            self.write_locator(State::Deleted);
        }
    }

    /// Finds the entity for the use of its keys. Nobody could read what is written to one that is listed without its marker.
    pub(super) fn open<'f>(
        attempt: &'f Arc<Attempt>,
        entity: &'f Entity,
        own: u32,
    ) -> BoxFuture<'f, Result<Self, Failure>> {
        Box::pin(async move {
            let (found, lacks_marker) = Self::find(attempt, entity, own).await?;
            if lacks_marker {
                entity.check_stored(&attempt.deadline).await?;
            }
            Ok(found)
        })
    }

    /// Finds the entity, at its likeliest slot first, and tells whether its locator has led to no marker.
    pub(super) fn find<'f>(
        attempt: &'f Arc<Attempt>,
        entity: &'f Entity,
        own: u32,
    ) -> BoxFuture<'f, Result<(Self, bool), Failure>> {
        Box::pin(async move {
            let known = attempt.entities.lock().places.get(&entity.locator_key()).copied();
            if let Some(place) = known {
                return Ok((Self::at(attempt, entity, place), false));
            }
            let guess = entity.checked(entity.guess_from(own)).await;
            let marker = attempt.stored(entity.marker(guess.best()).key).await;
            if marker.inspect_err(|_| entity.remember(guess, None))?.is_some() {
                let place = Place {
                    slot: guess.best(),
                    exists: true,
                };
                return Ok((Self::at(attempt, entity, place), false));
            }
            let found = Self::look_up(attempt, entity, own).await?;
            entity.remember(guess, found.is_present().then_some(found.marker.slot));
            // A move relies on its lock on the marker to keep new request ids out of the slot.
            let lacks_marker =
                found.is_present() && attempt.stored(found.marker.key.clone()).await?.is_none();
            Ok((found, lacks_marker))
        })
    }

    /// Reads only the locator. An entity with a tombstone is created again in that slot, which has its request ids.
    pub(super) async fn look_up(attempt: &Arc<Attempt>, entity: &Entity, own: u32) -> Result<Self, Failure> {
        let locator = attempt
            .stored(entity.locator_key())
            .await?
            .as_ref()
            .and_then(Locator::decode);
        let place = Place {
            slot: locator.map_or(own, |locator| locator.slot),
            exists: locator.is_some_and(|locator| locator.state != State::Deleted),
        };
        Ok(Self::at(attempt, entity, place))
    }

    pub(super) fn create(&self) {
        if !self.is_present() {
            self.attempt
                .write(Act::Put(Expiry::Never.put(self.marker.key.clone(), Bytes::new())));
            self.write_locator(State::Free);
        }
    }

    pub(super) fn write(&self, act: Act) {
        if matches!(act, Act::Put(_)) {
            self.create();
        }
        if self.is_present() {
            self.attempt.write(stored_act(&self.marker, act));
        }
    }

    /// The terms under which this entity's slot remembers the request. Call it after all writes: if the entity
    /// does not exist then, a tombstone leads retries to the slot.
    pub(super) fn record(&self, request_id: &Bytes) -> Terms {
        if request_id.is_empty() {
            return Terms::default();
        }
        if !self.is_present() {
            self.write_locator(State::Deleted);
        }
        Terms::owned_by(&self.marker.key, request_id.clone())
    }

    /// Takes the entity's place as given, unless the attempt knows one. The caller adds the reads that show it.
    pub(super) fn assume(attempt: &Arc<Attempt>, entity: &Entity, slot: u32, exists: bool) -> Self {
        Self::at(attempt, entity, Place { slot, exists })
    }

    fn at(attempt: &Arc<Attempt>, entity: &Entity, place: Place) -> Self {
        let locator_key = entity.locator_key();
        let slot = attempt
            .entities
            .lock()
            .places
            .entry(locator_key.clone())
            .or_insert(place)
            .slot;
        Self {
            attempt: Arc::clone(attempt),
            marker: entity.marker(slot),
            locator_key,
        }
    }

    fn stored(&self, key: Bytes) -> Result<Bytes, EntityError> {
        check_key(&key).map(|()| self.marker.stored(&key))
    }

    fn write_locator(&self, state: State) {
        let (key, slot, exists) = (&self.locator_key, self.marker.slot, state != State::Deleted);
        let expiry = if exists {
            Expiry::Never
        } else {
            Expiry::After(TOMBSTONE_TTL)
        };
        self.attempt.write(Act::Put(
            expiry.put(key.clone(), Locator::new(slot, state).encode()),
        ));
        self.attempt
            .entities
            .lock()
            .places
            .insert(key.clone(), Place { slot, exists });
    }
}

impl Visited {
    pub(crate) fn is_empty(&self) -> bool {
        self.lock().places.is_empty()
    }

    /// The whole entity that a stored key lies in, if the attempt has visited that.
    pub(crate) fn around(&self, key: &[u8]) -> Option<KeyRange> {
        let layout::StoredKey {
            collection,
            id,
            kind: layout::KeyKind::Data { slot, .. },
        } = layout::parse(key)?
        else {
            return None;
        };
        let is_visited = self
            .lock()
            .places
            .contains_key(&layout::locator_key(collection, id));
        is_visited.then(|| Marker::new(collection, slot, id).whole())
    }

    pub(crate) fn note_plain_write(&self, client: &Client, first_key: &[u8]) {
        if let Err(refusal) = check_plain_write(client, first_key) {
            self.lock().refusal = Some(refusal);
        }
    }

    /// Without entities the writes carry no mark, and the hosts judge them.
    pub(crate) fn check_plain_writes(&self) -> Result<(), Failure> {
        let refusal = self.lock().refusal.take();
        refusal.filter(|_| !self.is_empty()).map_or(Ok(()), Err)
    }

    fn lock(&self) -> MutexGuard<'_, Visits> {
        self.0.lock().expect("no panic under this lock")
    }
}

/// Beside an entity's writes, a host cannot recognize a plain one that has the same form.
pub(super) fn check_plain_write(client: &Client, first_key: &[u8]) -> Result<(), Failure> {
    let Some(route) = layout::parse(first_key).and_then(|key| client.cluster.directory.find(key.collection))
    else {
        return Ok(());
    };
    let cause = format!(
        "keys under {}/ belong to a collection: write them through an entity",
        route.name
    );
    Err(Failure::refused(Refusal::Invalid, cause))
}
