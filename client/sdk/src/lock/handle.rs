//! The calls on a named lock.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;

use super::contend::Contender;
use super::{Leader, LockError, LockGuard, Observer};
use crate::proto::{mutation, reply};
use crate::txn::{Deadline, recorded_outcome};
use crate::{Action, Client, Compare, MutationError, Property, ReadMode, Relation, Transaction, Tx, TxError};

const TTL_DEFAULT: Duration = Duration::from_secs(10);

/// A named lock, or the election of a leader. Waiters are served in order of arrival. It is not reentrant.
///
/// ```no_run
/// # use godwit_client::{Action, Transaction};
/// # async fn report(client: godwit_client::Client) -> Result<(), godwit_client::LockError> {
/// let held = client.lock("locks/report").acquire().await?;
/// let write = Transaction::new().when(held.fence()).then(Action::put("report", "done"));
/// let was_still_held = client.transact(write).await?.succeeded;
/// held.release().await
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Lock {
    pub(super) client: Client,
    pub(super) name: Bytes,
    pub(super) ttl: Duration,
    pub(super) value: Bytes,
}

impl Client {
    /// The lock whose key is `name`. Sends no request.
    #[must_use]
    pub fn lock(&self, name: impl Into<Bytes>) -> Lock {
        Lock {
            client: self.with_read_mode(ReadMode::Index),
            name: name.into(),
            ttl: TTL_DEFAULT,
            value: Bytes::new(),
        }
    }
}

impl Lock {
    /// How long the lock, or a place in its queue, outlives a crash: 10 s by default, and 1 s at least.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// What others see as [`Leader::value`] once the lock is acquired.
    #[must_use]
    pub fn with_value(self, value: impl Into<Bytes>) -> Self {
        let value = value.into();
        Self { value, ..self }
    }

    /// Waits for the lock. The client's deadline limits each request, not the wait. Dropping the future leaves the
    /// queue.
    pub async fn acquire(&self) -> Result<LockGuard, LockError> {
        self.hold(None).await?.ok_or(LockError::NotHeld)
    }

    /// Waits for at most `wait`; zero tries once. `None`: another client holds the lock, or is ahead.
    pub async fn try_acquire(&self, wait: Duration) -> Result<Option<LockGuard>, LockError> {
        self.hold(Some(wait)).await
    }

    /// Waits to become the leader: [`acquire`](Self::acquire) with a value.
    pub async fn campaign(&self, value: impl Into<Bytes>) -> Result<LockGuard, LockError> {
        self.clone().with_value(value).acquire().await
    }

    /// The current holder.
    pub async fn leader(&self) -> Result<Option<Leader>, LockError> {
        let found = self.client.get(self.name.clone()).await?;
        found.pair.map(Leader::of).transpose()
    }

    /// Follows the holder and its value.
    #[must_use]
    pub fn observe(&self) -> Observer {
        Observer::new(&self.client, self.name.clone())
    }

    async fn hold(&self, wait: Option<Duration>) -> Result<Option<LockGuard>, LockError> {
        let mut contender = Contender::new(self, None)?;
        let token = contender.acquire(wait).await?;
        Ok(token.map(|token| LockGuard::new(contender, token)))
    }
}

/// Calls for servers and tools, whose caller keeps the token.
impl Lock {
    /// Waits for the lock and returns its token, with which the caller must [`renew`](Self::renew) it.
    ///
    /// `id` is a random number for this acquisition. A call that repeats it within the time to live, from any
    /// client, gets the same place in the queue or the same token.
    pub async fn claim(
        &self,
        id: Option<NonZeroU64>,
        wait: Option<Duration>,
    ) -> Result<Option<u64>, LockError> {
        Ok(self.claim_timed(id, wait).await?.map(|(token, _)| token))
    }

    /// The same, and returns how long the lock lasts at least without a renewal.
    pub async fn claim_timed(
        &self,
        id: Option<NonZeroU64>,
        wait: Option<Duration>,
    ) -> Result<Option<(u64, Duration)>, LockError> {
        let mut contender = Contender::new(self, id)?;
        let token = contender.acquire(wait).await?;
        contender.revokes_on_drop &= token.is_none();
        Ok(token.map(|token| (token, contender.lease.left())))
    }

    /// Restarts the holder's time to live, or fails with [`LockError::NotHeld`].
    pub async fn renew(&self, token: u64) -> Result<(), LockError> {
        let lease = self.lease_of(token).await?.ok_or(LockError::NotHeld)?;
        match self.client.keep_lease(self.name.clone(), lease).await {
            Err(MutationError::NoLease { .. }) => Err(LockError::NotHeld),
            renewed => Ok(renewed?),
        }
    }

    /// Changes the holder's value, or fails with [`LockError::NotHeld`]. `request_id` is as in [`Client::execute`].
    pub async fn proclaim(&self, token: u64, value: Bytes, request_id: Bytes) -> Result<(), LockError> {
        let lease = self.lease_of(token).await?;
        let put = Action::put_leased(self.name.clone(), value, lease.unwrap_or(0));
        let is_held = self.if_held(token, lease, put, request_id).await?;
        is_held.then_some(()).ok_or(LockError::NotHeld)
    }

    /// Releases the lock if it is held with this token, and returns whether it was.
    pub async fn resign(&self, token: u64) -> Result<bool, LockError> {
        self.resign_once(token, Bytes::new()).await
    }

    /// The same with a request id, as in [`Client::execute`].
    pub async fn resign_once(&self, token: u64, request_id: Bytes) -> Result<bool, LockError> {
        let lease = self.lease_of(token).await?;
        let delete = Action::delete(self.name.clone());
        let was_held = self.if_held(token, lease, delete, request_id).await?;
        if let Some(lease) = lease.filter(|_| was_held) {
            // If this fails, the empty lease expires.
            drop(self.client.revoke_lease(self.name.clone(), lease).await);
        }
        Ok(was_held)
    }

    /// A key that ordinary data has overwritten is lost like any other.
    async fn lease_of(&self, token: u64) -> Result<Option<u64>, LockError> {
        let pair = self.client.get(self.name.clone()).await?.pair;
        Ok(pair
            .filter(|it| it.create_revision == token && it.lease != 0)
            .map(|it| it.lease))
    }

    /// Runs the action if the lock is held with this token and lease. Without a lease it is not held now, but an earlier
    /// attempt of the request may have found it so.
    pub(super) async fn if_held(
        &self,
        token: u64,
        lease: Option<u64>,
        action: Action,
        request_id: Bytes,
    ) -> Result<bool, LockError> {
        let Some(lease) = lease else {
            if request_id.is_empty() {
                return Ok(false);
            }
            let first = recorded_outcome(&Deadline::new(&self.client), request_id, &self.name).await;
            return Ok(first.map_err(MutationError::from)?.is_some_and(|it| it.succeeded));
        };
        let guarded = Transaction::new()
            .when(Compare::holds_lock(self.name.clone(), token))
            .when(Compare::lease(self.name.clone(), lease))
            .then(action);
        let guarded = mutation::Op::Transaction(guarded.into_proto());
        match self.client.execute(guarded, request_id).await {
            Ok((_, reply::Result::Transaction(done))) => Ok(done.succeeded),
            Ok(_) => Err(LockError::Write(self.client.misanswered("a transaction").into())),
            Err(MutationError::NoLease { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Compare {
    /// The lock must still be held with this fencing token.
    #[must_use]
    pub fn holds_lock(name: impl Into<Bytes>, token: u64) -> Self {
        // A free lock would be equal to 0.
        let relation = if token == 0 {
            Relation::Less
        } else {
            Relation::Equal
        };
        Self::new(name, relation, Property::CreateRevision(token))
    }
}

impl Tx {
    /// Aborts with [`LockError::NotHeld`] unless the lock is held with this fencing token when the transaction commits.
    pub async fn require_lock(&self, name: impl Into<Bytes>, token: u64) -> Result<(), TxError> {
        match self.get(name).await? {
            Some(pair) if pair.create_revision == token => Ok(()),
            _ => Err(TxError::abort(LockError::NotHeld)),
        }
    }
}
