//! Single writes to one entity, its creation and its deletion.
//!
//! A write is one mutation that a shard executes only if it holds the entity's marker. The session remembers a miss
//! like any outcome, so no late copy can succeed once the client has turned to another slot.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::handle::Guess;
use super::transaction::{check_act, stored_act};
use super::{Entity, EntityError, EntityTransaction, TxEntity};
use crate::add::adding;
use crate::error::{End, Failure};
use crate::proto::action::Act;
use crate::proto::{Delete, EntityWrite, MutationResult, mutation, reply};
use crate::request::Operation;
use crate::txn::{Contender, Deadline, Retries, Terms};
use crate::{Action, ActionResult, Client, Expiry, KeyRange, seeded_bug};

impl Client {
    /// Begins the user of a restore's requests. Hosts with collections do not count them, so they move no entity or slot.
    #[doc(hidden)]
    pub const RESTORE_USER: &str = "godwit-restore";

    /// The user of an import's requests. As with a restore, later appends sort after the appended keys that it brings.
    #[doc(hidden)]
    pub const IMPORT_USER: &str = "godwit-import";

    /// The same for an import that can wait for memory. Hosts refuse it before other clients.
    #[doc(hidden)]
    pub const YIELDING_IMPORT_USER: &str = "godwit-import-yielding";

    /// A handle that is served where the restore with this id has closed the cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn of_restore(&self, id: u64) -> Self {
        self.with_user(&format!("{}/{id}", Self::RESTORE_USER))
    }

    /// Whether this is such a handle.
    pub(super) fn is_of_restore(&self) -> bool {
        let user = self.options.user_id.as_deref().unwrap_or_default();
        user.strip_prefix(Self::RESTORE_USER)
            .is_some_and(|id| id.starts_with('/'))
    }

    /// A handle that may write the stored keys of collections as they are. Anything but a restore would
    /// corrupt them, and hosts accept markers and locators only from a restore that is running.
    #[doc(hidden)]
    #[must_use]
    pub fn for_restore(&self) -> Self {
        let mut client = self.clone();
        client.entity_write = Some(Arc::default());
        client
    }
}

impl Entity {
    /// Sets a key.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), EntityError> {
        self.put_with_ttl(key, value, Expiry::Never).await
    }

    /// See [`Client::put_with_ttl`]. The entity outlives its keys.
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> Result<(), EntityError> {
        self.client.shared().counters.puts.add(1);
        let put = ttl.into().put(key.into(), value.into());
        self.execute(mutation::Op::Put(put), Bytes::new()).await.map(drop)
    }

    /// See [`Client::add`]. Returns the new value.
    pub async fn add(&self, key: impl Into<Bytes>, delta: i64) -> Result<i64, EntityError> {
        self.add_with_ttl(key, delta, Expiry::Never).await
    }

    /// See [`Client::add_with_ttl`].
    pub async fn add_with_ttl(
        &self,
        key: impl Into<Bytes>,
        delta: i64,
        ttl: impl Into<Expiry>,
    ) -> Result<i64, EntityError> {
        self.client.shared().counters.puts.add(1);
        let put = adding(key.into(), delta, ttl.into());
        let result = self.execute(mutation::Op::Put(put), Bytes::new()).await?;
        result
            .sum
            .ok_or_else(|| EntityError::Write(self.client.misanswered("an add").into()))
    }

    /// See [`Client::append`]. The order holds wherever the entity moves.
    pub async fn append(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Bytes, EntityError> {
        self.append_with_ttl(prefix, value, Expiry::Never).await
    }

    /// See [`Client::append_with_ttl`].
    pub async fn append_with_ttl(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> Result<Bytes, EntityError> {
        let append = EntityTransaction::new().then_in(self, Action::append_with_ttl(prefix, value, ttl));
        let outcome = self.client.transact_entities(append).await?;
        let key = outcome.appended_keys().first().cloned();
        key.ok_or_else(|| EntityError::Write(self.client.misanswered("an append").into()))
    }

    /// Removes a key; true if it existed.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<bool, EntityError> {
        self.client.shared().counters.deletes.add(1);
        let delete = Delete {
            key: key.into(),
            return_previous: false,
        };
        Ok(self
            .execute(mutation::Op::Delete(delete), Bytes::new())
            .await?
            .existed)
    }

    /// Removes all keys of a range at one instant, and returns their number, or `None` if the reply that had it was lost.
    pub async fn delete_range(&self, range: KeyRange) -> Result<Option<u64>, EntityError> {
        if range.check_order().is_ok() && !range.contains(&range.start) {
            return Ok(Some(0));
        }
        let deletion = EntityTransaction::new().then_in(self, Action::delete_range(range));
        let results = self.client.transact_entities(deletion).await?.results();
        Ok(match results.as_deref() {
            Some([ActionResult::RangeDeleted { keys }]) => Some(*keys),
            _ => None,
        })
    }

    /// Like [`Client::execute`], for a put or a delete.
    pub async fn execute(&self, op: mutation::Op, request_id: Bytes) -> Result<MutationResult, EntityError> {
        let act = match op {
            mutation::Op::Put(put) => Act::Put(put),
            mutation::Op::Delete(delete) => Act::Delete(delete),
            _ => {
                return Err(EntityError::invalid(
                    "a single write to an entity is a put or a delete",
                ));
            }
        };
        check_act(&act)?;
        let (deadline, guess) = (
            Deadline::new(&self.client),
            self.checked(self.guess().await?).await,
        );
        let write = Write {
            entity: self,
            deadline,
            guess,
            act,
            request_id,
        };
        let done = write.run().await;
        self.remember(guess, done.as_ref().ok().map(|(slot, _)| *slot));
        let (_, mut result) = done.map_err(|failure| self.client.write_failed(failure))?;
        if let Some(previous) = &mut result.previous {
            previous.key = super::layout::own_key(&previous.key);
        }
        Ok(result)
    }

    /// Creates the entity without keys; false if it exists already.
    pub async fn create(&self) -> Result<bool, EntityError> {
        self.create_once(Bytes::new()).await
    }

    /// The same with a request id, as in [`Client::execute`].
    pub async fn create_once(&self, request_id: Bytes) -> Result<bool, EntityError> {
        Ok(!self.change(TxEntity::create, request_id).await?)
    }

    /// Deletes the entity with its keys at one instant; false if it did not exist.
    pub async fn destroy(&self) -> Result<bool, EntityError> {
        self.destroy_once(Bytes::new()).await
    }

    /// The same with a request id, as in [`Client::execute`].
    pub async fn destroy_once(&self, request_id: Bytes) -> Result<bool, EntityError> {
        self.change(TxEntity::destroy, request_id).await
    }

    /// Returns whether the entity existed before.
    fn change(&self, change: fn(&TxEntity), request_id: Bytes) -> BoxFuture<'_, Result<bool, EntityError>> {
        Box::pin(async move {
            let mut retries = Retries::new(Deadline::new(&self.client), Contender::Queuing);
            let own = self.guess().await?.own;
            let changing = async {
                loop {
                    let attempt = retries.begin().await?;
                    let entity = TxEntity::find(&attempt, self, own).await?.0;
                    let succeeded = entity.exists();
                    change(&entity);
                    let terms = Terms {
                        succeeded,
                        ..entity.record(&request_id)
                    };
                    if let Some(done) = retries.commit(&attempt, terms).await? {
                        return Ok(done.succeeded);
                    }
                }
            };
            changing
                .await
                .map_err(|failure| self.client.write_failed(failure))
        })
    }
}

/// A put or delete under way.
struct Write<'a> {
    entity: &'a Entity,
    deadline: Deadline,
    guess: Guess,
    act: Act,
    request_id: Bytes,
}

impl Write<'_> {
    /// Also returns the slot that answered.
    async fn run(&self) -> Result<(u32, MutationResult), Failure> {
        for slot in self.guess.slots() {
            if let Some(result) = self.send_to(slot).await? {
                return Ok((slot, result));
            }
        }
        self.look_up_or_create().await
    }

    fn look_up_or_create(&self) -> BoxFuture<'_, Result<(u32, MutationResult), Failure>> {
        Box::pin(async move {
            let mut retries = Retries::new(self.deadline.clone(), Contender::Racing);
            loop {
                let attempt = retries.begin().await?;
                let entity = TxEntity::look_up(&attempt, self.entity, self.guess.own).await?;
                let slot = entity.marker.slot;
                if entity.exists() {
                    if let Some(result) = self.send_to(slot).await? {
                        return Ok((slot, result));
                    }
                    self.entity.check_stored(&self.deadline).await?;
                    continue;
                }
                entity.write(self.act.clone());
                match retries.commit(&attempt, entity.record(&self.request_id)).await? {
                    Some(done) if done.results.is_none() && !self.request_id.is_empty() => {
                        return Ok((slot, self.replay(slot).await?));
                    }
                    Some(_) => return Ok((slot, self.result_without_entity())),
                    None => {}
                }
            }
        })
    }

    /// `None`: the entity is not in this slot, and nothing was done.
    async fn send_to(&self, slot: u32) -> Result<Option<MutationResult>, Failure> {
        let marker = self.entity.marker(slot);
        let op = match stored_act(&marker, self.act.clone()) {
            Act::Put(put) => mutation::Op::Put(put),
            Act::Delete(delete) => mutation::Op::Delete(delete),
            other => unreachable!("`execute` admits no {other:?}"),
        };
        let mut mark = EntityWrite::default();
        if !self.request_id.is_empty() {
            mark.owner = marker.key.clone();
        }
        // Seeded bug B86: a write trusts the cached slot.
        if !(self.guess.cached == Some(slot) && seeded_bug::is_on("B86")) {
            mark.markers = vec![marker.key];
        }
        let deadline = self.deadline.marked(mark);
        match deadline
            .send_as(Operation::Mutation(op), self.request_id.clone())
            .await?
            .result
        {
            reply::Result::Mutation(result) => Ok(Some(result)),
            reply::Result::Step(_) => Ok(None),
            // A replay. A single write is a transaction only if it found no entity.
            reply::Result::Transaction(_) => Ok(Some(self.result_without_entity())),
            _ => Err(Failure::misanswered()),
        }
    }

    /// Fetches the result of a request that the slot is known to have executed.
    async fn replay(&self, slot: u32) -> Result<MutationResult, Failure> {
        let replayed = self.send_to(slot).await;
        let replayed = replayed.map_err(|failure| Failure {
            end: End::UnknownOutcome,
            ..failure
        })?;
        replayed.ok_or_else(Failure::misanswered)
    }

    fn result_without_entity(&self) -> MutationResult {
        let sum = match &self.act {
            Act::Put(put) => put.add,
            _ => None,
        };
        MutationResult {
            applied: true,
            sum,
            ..MutationResult::default()
        }
    }
}
