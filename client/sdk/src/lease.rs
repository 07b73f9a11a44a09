//! Leases: keys that go when nobody keeps what they hang on.
//!
//! A lease is a shard's own. [`Lease`] is one id on as many shards as it is used on: it is granted on each before its first
//! key there, and kept on all of them. Its parts end one by one, each when its own shard has not heard of it for its length.
//! A shard that is split has the lease on both sides from then on, and each side counts for itself: so a lease is kept on
//! every shard that now holds a part of a range on which it was granted, and on all of that part: two that were merged tell
//! whether it had ended on one of them before.

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::join_all, stream::FuturesUnordered};

use crate::{
    client::{Client, misread},
    error::{End, Failure, MutationError, ReadError},
    granted::Granted,
    operation::{Expect, KeyRange, Swapped, Written},
    own_leases::Registration,
    proto::{self, CompareAndSet, GrantLease, KeepLease, KeyRun, Put, RevokeLease, mutation, reply},
    request::Operation,
    seam::within,
    watch::common,
};

/// What a shard knows of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseStatus {
    /// How long it lasts without being kept.
    pub ttl: Duration,
    /// How much of that is left at least, as far as the shard's home has measured.
    pub left: Duration,
    /// How many keys hang on it.
    pub keys_total: u64,
    /// Those, as many as the host tells.
    pub keys: Vec<Bytes>,
}

impl Client {
    /// A lease of `ttl` on every shard where it will be used. Nothing is asked of a host yet.
    #[must_use]
    pub fn lease(&self, ttl: Duration) -> Lease {
        let mut lease = Lease::with_id(self, self.shared().random_lease_id(), ttl);
        lease._registration = Some(self.shared().leases.register(lease.id, &lease.grants));
        lease
    }

    /// Makes a lease on the shard that holds `key`; false: there is one of this id.
    ///
    /// # Errors
    /// [`MutationError::Invalid`] for id 0, and for a length of less than a millisecond or more than a year.
    pub async fn grant_lease(
        &self,
        key: impl Into<Bytes>,
        lease: u64,
        ttl: Duration,
    ) -> Result<bool, MutationError> {
        self.grant_on(key.into(), None, lease, ttl).await
    }

    /// The same; with `on`, on those of the shard's keys alone.
    async fn grant_on(
        &self,
        key: Bytes,
        on: Option<KeyRun>,
        lease: u64,
        ttl: Duration,
    ) -> Result<bool, MutationError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let grant = GrantLease {
            key,
            lease,
            ttl_ms,
            on,
        };
        let (_, outcome) = self.mutate(mutation::Op::GrantLease(grant)).await?;
        Ok(outcome.applied)
    }

    /// Begins a lease's length anew, on the shard that holds `key`.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where it has ended.
    pub async fn keep_lease(&self, key: impl Into<Bytes>, lease: u64) -> Result<(), MutationError> {
        self.keep_part(key.into(), None, lease).await
    }

    /// The same; with `until`, [`MutationError::NoLease`] also where it has ended on a part of the shard's keys up to there.
    async fn keep_part(&self, key: Bytes, until: Option<Bytes>, lease: u64) -> Result<(), MutationError> {
        let keep = KeepLease { key, lease, until };
        self.mutate(mutation::Op::KeepLease(keep)).await.map(drop)
    }

    /// Ends a lease, on the shard that holds `key`, and deletes the keys that hang on it.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where it has ended.
    pub async fn revoke_lease(&self, key: impl Into<Bytes>, lease: u64) -> Result<Written, MutationError> {
        let key = key.into();
        self.write(mutation::Op::RevokeLease(RevokeLease { key, lease }))
            .await
    }

    /// What the shard that holds `key` knows of a lease; `None`: there is none of this id. Always asks the home: nobody else
    /// measures how much is left.
    pub async fn lease_status(
        &self,
        key: impl Into<Bytes>,
        lease: u64,
    ) -> Result<Option<LeaseStatus>, ReadError> {
        let asked = proto::LeaseStatus {
            key: key.into(),
            lease,
            anywhere: false,
        };
        Ok(self.ask_for_lease(asked).await?.map(|(_, status)| status))
    }

    /// The same wherever in that shard the lease lives, with a key at which it does. After a merge it may live on only a
    /// part of the shard's keys.
    pub async fn find_lease(
        &self,
        key: impl Into<Bytes>,
        lease: u64,
    ) -> Result<Option<(Bytes, LeaseStatus)>, ReadError> {
        let asked = proto::LeaseStatus {
            key: key.into(),
            lease,
            anywhere: true,
        };
        self.ask_for_lease(asked).await
    }

    async fn ask_for_lease(
        &self,
        asked: proto::LeaseStatus,
    ) -> Result<Option<(Bytes, LeaseStatus)>, ReadError> {
        match self.perform(Operation::LeaseStatus(asked)).await?.result {
            reply::Result::Lease(found) => Ok(found.exists.then(|| {
                let status = LeaseStatus {
                    ttl: Duration::from_millis(found.ttl_ms),
                    left: Duration::from_millis(found.left_ms),
                    keys_total: found.keys_total,
                    keys: found.keys,
                };
                (found.key, status)
            })),
            _ => Err(self.failed(misread()).into()),
        }
    }

    /// Sets a key that is to hang on a lease of its shard.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where that has ended.
    pub async fn put_leased(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: u64,
    ) -> Result<Written, MutationError> {
        let put = Put {
            key: key.into(),
            value: value.into(),
            return_previous: false,
            lease,
            ..Default::default()
        };
        self.grant_own(vec![(lease, put.key.clone())]).await?;
        self.set(put).await
    }

    /// Sets a key that is to hang on a lease of its shard, if it is as expected: how a lock is taken.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where the lease has ended.
    pub async fn compare_and_set_leased(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        new_value: impl Into<Bytes>,
        lease: u64,
    ) -> Result<Swapped, MutationError> {
        let swap = CompareAndSet {
            key: key.into(),
            expect: Some(expect.into()),
            new_value: new_value.into(),
            lease,
        };
        self.grant_own(vec![(lease, swap.key.clone())]).await?;
        self.swap(swap).await
    }
}

/// A lease over as many shards as it is used on.
///
/// It does nothing by itself: [`keep_alive`](Self::keep_alive) is to be polled, in a task of its own as a rule, for as long
/// as the keys are to stay. When it is dropped its keys go after its length; [`revoke`](Self::revoke) has them go at once.
#[derive(Debug)]
pub struct Lease {
    client: Client,
    id: u64,
    grants: Arc<Grants>,
    _registration: Option<Registration>,
}

/// What a lease shares with the writes that name its id.
#[derive(Debug)]
pub(crate) struct Grants {
    ttl: Duration,
    granted: Mutex<Granted>,
    /// Held while it is granted on a shard, by the shard's id: one that does not answer holds up no other.
    granting: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<()>>>>,
}

impl Lease {
    pub(crate) fn with_id(client: &Client, id: u64, ttl: Duration) -> Self {
        let grants = Grants {
            ttl,
            granted: Mutex::default(),
            granting: Mutex::default(),
        };
        Self::sharing(client, id, Arc::new(grants))
    }

    pub(crate) fn sharing(client: &Client, id: u64, grants: Arc<Grants>) -> Self {
        Self {
            client: client.clone(),
            id,
            grants,
            _registration: None,
        }
    }

    /// Its id, the same on all shards.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Sets a key that is to hang on it.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where it has ended on the key's shard.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Written, MutationError> {
        let key = key.into();
        self.grant(&key).await?;
        self.client.put_leased(key, value, self.id).await
    }

    /// Sets a key that is to hang on it, if the key is as expected.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where it has ended on the key's shard.
    pub async fn compare_and_set(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        new_value: impl Into<Bytes>,
    ) -> Result<Swapped, MutationError> {
        let key = key.into();
        self.grant(&key).await?;
        self.client
            .compare_and_set_leased(key, expect, new_value, self.id)
            .await
    }

    /// Begins its length anew on every shard where it is used.
    ///
    /// # Errors
    /// [`MutationError::NoLease`] where it has ended on one of them; it was begun anew on the others that could be asked.
    pub async fn keep(&self) -> Result<(), MutationError> {
        let mut kept = HashSet::new();
        let mut outcome = Ok(());
        loop {
            // What was kept may have shown that a shard was split meanwhile.
            let mut parts = self.parts();
            parts.retain(|part| kept.insert(part.clone()));
            if parts.is_empty() {
                return outcome;
            }
            let keeping = parts.into_iter().map(|part| self.keep_on(part));
            for answer in join_all(keeping).await {
                // That it has ended says more than that a shard could not be asked.
                outcome = match answer {
                    Err(MutationError::NoLease { .. }) => answer,
                    _ => outcome.and(answer),
                };
            }
        }
    }

    /// Keeps it, three times in its length, until it has ended somewhere, or may have: nobody has confirmed for as long as
    /// it lasts that it was kept there. Either is told as [`MutationError::NoLease`]; whether it lives on all the same,
    /// as it does where a shard was without a home meanwhile, [`keep`](Self::keep) finds out.
    ///
    /// What fails before that is tried again. Each shard is asked by itself: one that nobody leads for a while does not keep
    /// the others waiting.
    pub async fn keep_alive(&self) -> MutationError {
        let mut asked = FuturesUnordered::new();
        let mut waiting = HashSet::new();
        let clock = &self.client.config().clock;
        let mut turn = clock.sleep(self.left().saturating_sub(self.grants.ttl / 3 * 2));
        let mut end = clock.sleep(self.left());
        loop {
            tokio::select! {
                biased;
                Some((part, kept)) = asked.next() => {
                    waiting.remove(&part);
                    match kept {
                        Err(ended @ MutationError::NoLease { .. }) => return ended,
                        Err(error) => tracing::debug!(%error, ?part, lease = self.id, "a lease was not kept"),
                        Ok(()) => {}
                    }
                }
                () = &mut end => {
                    let left = self.left();
                    if left.is_zero() {
                        return self.unconfirmed();
                    }
                    end = clock.sleep(left);
                }
                () = &mut turn => {
                    turn = clock.sleep(self.grants.ttl / 3);
                    end = clock.sleep(self.left());
                    for part in self.parts() {
                        if waiting.insert(part.clone()) {
                            let keeping = self.keep_on(part.clone());
                            asked.push(keeping.map(move |kept| (part, kept)));
                        }
                    }
                }
            }
        }
    }

    /// Ends it everywhere, and deletes its keys. That it has ended already is no error.
    ///
    /// # Errors
    /// Where it could not be ended on one of its shards; it has ended on the others that could be asked.
    pub async fn revoke(self) -> Result<(), MutationError> {
        self.revoke_parts().await
    }

    pub(crate) async fn revoke_parts(&self) -> Result<(), MutationError> {
        let mut revoked = HashSet::new();
        let mut outcome = Ok(());
        loop {
            let mut parts = self.parts();
            parts.retain(|part| revoked.insert(part.clone()));
            if parts.is_empty() {
                return outcome;
            }
            let revoking = parts
                .into_iter()
                .map(|part| self.client.revoke_lease(part.start, self.id));
            for ended in join_all(revoking).await {
                outcome = match ended {
                    Ok(_) | Err(MutationError::NoLease { .. }) => outcome,
                    Err(error) => outcome.and(Err(error)),
                };
            }
        }
    }

    /// Makes sure that it was granted on the shard of a key.
    pub(crate) async fn grant(&self, key: &Bytes) -> Result<(), MutationError> {
        if self.granted().gap_at(key).is_none() {
            return Ok(());
        }
        let clock = &self.client.config().clock;
        let granting = self.granting_on(self.client.locate(key).shard_id);
        let turn = within(clock, self.client.deadline(), granting.lock()).await;
        let _one_at_a_time = turn.map_err(|_| self.not_granted())?;
        let before = self.client.locate(key).range;
        let gap = self.granted().gap_at(key);
        let Some(gap) = gap.and_then(|gap| common(&gap, &before)) else {
            return Ok(());
        };
        // Where it was granted before it may have ended since, and is not to come back.
        let on = Some(KeyRun {
            start: gap.start.clone(),
            end: gap.end.clone(),
        });
        let mut sent = clock.now();
        let is_new = self
            .client
            .grant_on(key.clone(), on, self.id, self.grants.ttl)
            .await?;
        // That there is one already is an earlier attempt's doing, for nobody else has this id. Like one that took long to
        // be granted, it may be near its end.
        if !is_new || clock.now().saturating_sub(sent) > self.grants.ttl / 3 {
            sent = clock.now();
            self.client.keep_lease(key.clone(), self.id).await?;
        }
        let after = self.client.locate(key).range;
        // The map may have been old: the shard that granted it holds at least what both say.
        if let Some(range) = common(&gap, &after) {
            self.granted().add(range, sent);
        }
        Ok(())
    }

    fn granting_on(&self, shard_id: u64) -> Arc<tokio::sync::Mutex<()>> {
        let mut granting = self
            .grants
            .granting
            .lock()
            .expect("no holder of this lock panics");
        Arc::clone(granting.entry(shard_id).or_default())
    }

    fn not_granted(&self) -> Failure {
        self.client.failed(Failure {
            end: End::Deadline,
            attempts: 0,
            cause: "the lease is being granted on this shard, which does not answer".to_owned(),
        })
    }

    async fn keep_on(&self, part: KeyRange) -> Result<(), MutationError> {
        let sent = self.client.config().clock.now();
        let (start, end) = (part.start.clone(), part.end.clone());
        self.client.keep_part(start, Some(end), self.id).await?;
        // The shard may have been split since the part was cut, and could tell of its own keys only.
        let shard = self.client.locate(&part.start).range;
        if let Some(kept) = common(&shard, &part) {
            self.granted().keep(&kept, sent);
        }
        Ok(())
    }

    /// How long it lasts yet wherever it is used, as far as that was confirmed.
    pub(crate) fn left(&self) -> Duration {
        let now = self.client.config().clock.now();
        let left = |kept: Duration| kept.saturating_add(self.grants.ttl).saturating_sub(now);
        self.granted().kept_last().map_or(self.grants.ttl, left)
    }

    fn unconfirmed(&self) -> MutationError {
        let message = format!(
            "lease {} may have ended: no renewal was confirmed for {:?}",
            self.id, self.grants.ttl
        );
        MutationError::NoLease { message }
    }

    /// Where it was granted, each range cut where a shard ends, as far as this client knows.
    fn parts(&self) -> Vec<KeyRange> {
        let ranges = self.granted().ranges().to_vec();
        ranges
            .iter()
            .flat_map(|range| self.client.parts_of(range))
            .collect()
    }

    fn granted(&self) -> MutexGuard<'_, Granted> {
        self.grants.granted.lock().expect("no holder of this lock panics")
    }
}
