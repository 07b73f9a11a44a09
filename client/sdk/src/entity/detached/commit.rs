//! The commit of a detached transaction: one attempt, which answers at once if it conflicts.
//!
//! What must hold: once a commit with a request id has answered that it failed, no copy of that request takes effect,
//! since the caller runs its function again. A copy may have committed already, or be under way at another host. So
//! the failure is first recorded under the id in the anchor's shard, which decides between the two.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all, try_join, try_join_all};
use tokio::task::coop::consume_budget;

use super::{Detached, Write, check_entity_count};
use crate::KeyRange;
use crate::append::{self, appends_of, as_append};
use crate::entity::layout::own_key;
use crate::entity::{Entity, EntityError, TxEntity};
use crate::error::{End, Failure};
use crate::proto::action::Act;
use crate::proto::{Action, KeyValue, Transaction};
use crate::txn::{
    Attempt, Committed, Proof, RangeMap, Retries, SPANS_MAX, Terms, Ticket, anchor_in, between, written_by,
};

/// The requests that check the first proofs, to name the stale ones. Each proof takes one for each of its
/// shards.
const STALE_CHECKS_MAX: usize = 2_048;

/// What a function has read and written.
#[derive(Debug, Default)]
pub struct Commit {
    /// Of all its reads.
    pub proofs: Vec<Bytes>,
    /// Without any, the commit only validates the reads.
    pub writes: Vec<Write>,
    /// The names and fencing tokens of the locks that must be held.
    pub locks: Vec<(Bytes, u64)>,
    /// As in [`Client::execute`](crate::Client::execute).
    pub request_id: Bytes,
}

/// The outcome of a commit.
#[derive(Debug)]
pub enum Verdict {
    /// It took effect.
    Committed {
        /// The key of each append, in their order; empty if a later write has deleted it.
        appended_keys: Vec<Bytes>,
    },
    /// It had no effect, and the function must run again.
    Conflict {
        /// The indexes of the proofs that are known to be stale.
        stale: Vec<usize>,
        /// For the next attempt.
        ticket: Bytes,
    },
    /// It had no effect, since the lock with this index is lost.
    LockLost(usize),
}

struct Committing<'a> {
    call: &'a Detached,
    commit: &'a Commit,
    proofs: Vec<Proof>,
    /// By name, each with the client's own slot in its collection.
    entities: BTreeMap<String, (Entity, u32)>,
    /// Those of the commit's writes that take effect, by their index.
    writes: BTreeMap<usize, &'a Write>,
    /// The write whose shard keeps the request id.
    anchor: Option<&'a Write>,
}

type Opened<'a> = BTreeMap<&'a str, TxEntity>;

impl Detached {
    /// Applies the writes if the proofs still hold and the locks are held.
    pub fn commit<'f>(&'f self, commit: &'f Commit) -> BoxFuture<'f, Result<Verdict, EntityError>> {
        Box::pin(async move {
            let (client, mut room) = (&self.deadline.client, SPANS_MAX);
            client.shared().counters.transactions.add(1);
            commit.writes.iter().try_for_each(Write::check)?;
            let proofs = commit.proofs.iter();
            let proofs = proofs.map(|proof| Proof::from_bytes(client, proof, &mut room));
            let proofs: Result<Vec<_>, _> = proofs.collect();
            let proofs = proofs.map_err(|failure| client.write_failed(failure))?;
            let mut entities = BTreeMap::new();
            let visited = proofs
                .iter()
                .filter_map(|proof| Some(&proof.visit.as_ref()?.entity));
            for name in Vec::from_iter(visited.chain(commit.writes.iter().map(|write| &write.entity))) {
                if !name.is_empty() && !entities.contains_key(name) {
                    entities.insert(name.clone(), self.entity(name).await?);
                    check_entity_count(entities.len()).map_err(|failure| client.write_failed(failure))?;
                }
            }
            let writes = without_deleted_appends(&commit.writes);
            let first_append = writes.values().copied().find(|write| is_append(write));
            let anchor = first_append.or(writes.values().copied().next());
            let committing = Committing {
                call: self,
                commit,
                proofs,
                entities,
                writes,
                anchor: anchor.filter(|_| !commit.request_id.is_empty()),
            };
            let verdict = committing.run().await;
            verdict.map_err(|failure| client.write_failed(failure))
        })
    }
}

impl Committing<'_> {
    async fn run(&self) -> Result<Verdict, Failure> {
        let Detached { deadline, ticket } = self.call;
        let (mut retries, left) = (ticket.resume(deadline), deadline.left());
        let attempt = Proof::join(&self.proofs, deadline, ticket);
        let refusal = match self.attempt(&attempt, &mut retries).await {
            Ok(Ok(verdict)) => return Ok(verdict),
            Ok(Err(lost_lock)) => lost_lock.map(|index| Ok(Verdict::LockLost(index))),
            // Reads and prepares do not know the request id, and may refuse the retry of a commit that took effect.
            Err(failure) if matches!(failure.end, End::Refused(_)) => Some(Err(failure)),
            Err(failure) => return Err(failure),
        };
        let took = left.saturating_sub(deadline.left());
        let named = if refusal.is_some() { 0 } else { self.named_proofs() };
        let checks = Vec::from_iter(
            self.proofs
                .iter()
                .take(named)
                .map(|proof| proof.is_stale(deadline)),
        );
        let recording = self.record_failure(retries.aside());
        match (join(recording, join_all(checks)).await, refusal) {
            ((Ok(Some(earlier)), _), _) => Ok(earlier),
            (_, Some(Err(refusal))) => Err(refusal),
            ((Err(failure), _), _) => Err(failure),
            (_, Some(lock_lost)) => lock_lost,
            ((_, stale), None) => {
                deadline.client.shared().counters.retries.add(1);
                Ok(Verdict::Conflict {
                    stale: Vec::from_iter((0..stale.len()).filter(|index| stale[*index])),
                    ticket: ticket.after(retries, &attempt, took).to_bytes(&deadline.client),
                })
            }
        }
    }

    /// How many proofs are checked after a conflict.
    fn named_proofs(&self) -> usize {
        let mut requests = 0;
        let fits = |proof: &&Proof| {
            let is_within = requests < STALE_CHECKS_MAX;
            requests += proof.requests_max(&self.call.deadline.client).max(1);
            is_within
        };
        self.proofs.iter().take_while(fits).count()
    }

    /// The inner error means that this copy had no effect, and names the lock that is lost, if any.
    async fn attempt(
        &self,
        attempt: &Arc<Attempt>,
        retries: &mut Retries,
    ) -> Result<Result<Verdict, Option<usize>>, Failure> {
        for visit in self.proofs.iter().filter_map(|proof| proof.visit.as_ref()) {
            if let Some((entity, _)) = self.entities.get(&visit.entity) {
                TxEntity::assume(attempt, entity, visit.slot, visit.exists);
            }
        }
        let locks = self.commit.locks.iter();
        let locks = Vec::from_iter(locks.map(|(name, token)| is_held(attempt, name, *token)));
        let (opened, held) = try_join(self.open(attempt, |_| true), try_join_all(locks)).await?;
        let stored = self.stored(&opened)?;
        for (write, action) in self.writes.values().zip(&stored) {
            consume_budget().await;
            if let Some(act) = action.act.clone() {
                write.apply(attempt, opened.get(write.entity.as_str()), act)?;
            }
        }
        attempt.entities.check_plain_writes()?;
        if held.iter().any(|held| *held != Some(true)) {
            return Ok(Err(held.iter().position(|held| *held == Some(false))));
        }
        let terms = Terms {
            succeeded: true,
            ..self.terms(&opened)
        };
        match retries.commit(attempt, terms).await? {
            Some(done) if done.succeeded => Ok(Ok(self.committed(done, &stored).await?)),
            _ => Ok(Err(None)),
        }
    }

    /// Returns the outcome of an earlier copy, if that took effect.
    async fn record_failure(&self, mut retries: Retries) -> Result<Option<Verdict>, Failure> {
        let Some(anchor) = self.anchor else {
            return Ok(None);
        };
        let is_anchor = |proof: &&Proof| proof.visit.as_ref().is_some_and(|it| it.entity == anchor.entity);
        let mut known = self.proofs.iter().find(is_anchor);
        loop {
            let attempt = retries.begin().await?;
            // Unless the entity has moved, this saves a round trip.
            if let Some(proof) = known.take()
                && let (Some(visit), Some((entity, _))) = (&proof.visit, self.entities.get(&anchor.entity))
            {
                proof.note_place(&attempt);
                TxEntity::assume(&attempt, entity, visit.slot, visit.exists);
            }
            let opened = self.open(&attempt, |name| name == anchor.entity).await?;
            match retries.commit(&attempt, self.terms(&opened)).await? {
                Some(done) if done.succeeded => return self.replayed(done).await.map(Some),
                Some(_) => return Ok(None),
                None => {}
            }
        }
    }

    /// The receipts of appends lie where their entities are now.
    async fn replayed(&self, done: Committed) -> Result<Verdict, Failure> {
        let attempt = Ticket::default().attempt(&self.call.deadline, false);
        let stored = self.stored(&self.open(&attempt, |_| true).await?)?;
        self.committed(done, &stored).await
    }

    async fn committed(&self, mut done: Committed, stored: &[Action]) -> Result<Verdict, Failure> {
        let appends = Vec::from_iter(appends_of(stored).cloned());
        let mut keys = done.take_keys(&self.call.deadline, appends).await?.into_iter();
        let mut appended_keys = Vec::new();
        for (index, write) in self.commit.writes.iter().enumerate() {
            if is_append(write) {
                let key = self.writes.get(&index).and_then(|_| keys.next());
                let own = |key: Bytes| {
                    if write.entity.is_empty() {
                        key
                    } else {
                        own_key(&key)
                    }
                };
                appended_keys.push(key.map(own).unwrap_or_default());
            }
        }
        Ok(Verdict::Committed { appended_keys })
    }

    async fn open(
        &self,
        attempt: &Arc<Attempt>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Opened<'_>, Failure> {
        let (mut names, mut opening) = (Vec::new(), Vec::new());
        for (name, (entity, own)) in &self.entities {
            if is_wanted(name) {
                names.push(name.as_str());
                opening.push(TxEntity::open(attempt, entity, *own));
            }
        }
        Ok(names.into_iter().zip(try_join_all(opening).await?).collect())
    }

    /// Each write on stored keys.
    fn stored(&self, opened: &Opened<'_>) -> Result<Vec<Action>, Failure> {
        let action = |write: &Write| Action {
            act: write.stored(opened.get(write.entity.as_str())),
        };
        let mut stored = Transaction {
            then: self.writes.values().copied().map(action).collect(),
            ..Transaction::default()
        };
        append::prepare(&mut stored, &self.commit.request_id)?;
        Ok(stored.then)
    }

    /// Call it after all writes.
    fn terms(&self, opened: &Opened<'_>) -> Terms {
        let (Some(anchor), id) = (self.anchor, &self.commit.request_id) else {
            return Terms::default();
        };
        if let Some(entity) = opened.get(anchor.entity.as_str()) {
            return entity.record(id);
        }
        let written = anchor.act.as_ref().and_then(written_by);
        Terms {
            request: written.map(|range| (id.clone(), anchor_in(&range))),
            ..Terms::default()
        }
    }
}

fn is_append(write: &Write) -> bool {
    write.act.as_ref().and_then(as_append).is_some()
}

fn without_deleted_appends(writes: &[Write]) -> BTreeMap<usize, &Write> {
    let (mut kept, mut deleted) = (BTreeMap::new(), BTreeMap::<&str, RangeMap<()>>::new());
    for (index, write) in writes.iter().enumerate().rev() {
        let later = deleted.entry(write.entity.as_str()).or_default();
        match &write.act {
            None => later.insert(KeyRange::all(), ()),
            Some(Act::DeleteRange(keys)) => later.insert(between(&keys.start, &keys.end), ()),
            Some(Act::Put(put)) if put.append.is_some() && later.at(&put.key).is_some() => continue,
            Some(_) => {}
        }
        kept.insert(index, write);
    }
    kept
}

/// `None`: it is held, but the attempt has read an outdated holder.
async fn is_held(attempt: &Attempt, name: &Bytes, token: u64) -> Result<Option<bool>, Failure> {
    if token_of(attempt.stored(name.clone()).await?) == Some(token) {
        return Ok(Some(true));
    }
    let holder = token_of(attempt.deadline.get(name.clone(), None).await?.pair);
    Ok((holder != Some(token)).then_some(false))
}

/// Ordinary data that replaces a lock keeps its create revision, but not its lease.
fn token_of(pair: Option<KeyValue>) -> Option<u64> {
    pair.filter(|it| it.lease != 0).map(|it| it.create_revision)
}
