//! What one connection holds.

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::pools::{Budget, Held, Stage, Waiter};
use super::shares::{Claim, Resource};

/// The largest reservation that may use the spare pool. Each account may hold twice this there even if it is full.
pub const SMALL_BYTES: usize = 32 << 10;
/// A result of this size needs no reservation: that of its request covers it.
pub const NEGLIGIBLE_BYTES: usize = 1 << 10;
const WAIT_MAX: Duration = Duration::from_secs(30);
/// A connection is slow if it would need more than this many eviction intervals to transfer what it holds.
const TRANSFER_INTERVALS_MAX: u64 = 64;
/// It is stalled once it was slow in this many consecutive intervals.
const SLOW_INTERVALS_MAX: u64 = 4;

/// A client's connection.
pub trait Socket: Send + Sync {
    /// Bytes read and written so far.
    fn transferred_bytes(&self) -> u64;
    /// Closes it, which must release its reservations. Returns whether it was open.
    fn disconnect(&self) -> bool;
}

/// There was no memory for a request. It had no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this client's share of the host's memory is in use; try again")]
pub struct Exhausted;

/// One connection's use of the budget, for one tenant.
#[derive(Clone)]
pub struct Account(pub(super) Arc<Holder>);

pub(super) struct Holder {
    budget: Arc<Budget>,
    pub(super) tenant: Arc<Held>,
    pub(super) held: Held,
    socket: Option<Weak<dyn Socket>>,
    connection: OnceLock<Claim>,
    awaited: AtomicUsize,
    /// As of the last round of evictions.
    transferred_bytes: AtomicU64,
    slow_intervals: AtomicU64,
}

/// Bytes of the budget, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    account: Account,
    stage: Stage,
    /// `stage`, or the spare pool.
    pool: Stage,
    bytes: usize,
}

/// While it exists, the host waits for the client to read or send. Only then can the client be stalled.
#[must_use]
pub struct AwaitingClient(Account);

impl Account {
    pub(super) fn new(budget: Arc<Budget>, tenant: Arc<Held>, socket: Option<Weak<dyn Socket>>) -> Self {
        Self(Arc::new(Holder {
            budget,
            tenant,
            held: Held::default(),
            socket,
            connection: OnceLock::new(),
            awaited: 0.into(),
            transferred_bytes: 0.into(),
            slow_intervals: 0.into(),
        }))
    }

    /// The budget that it draws on.
    pub fn budget(&self) -> &Budget {
        &self.0.budget
    }

    /// What it holds in a pool.
    pub fn held_bytes(&self, stage: Stage) -> usize {
        self.0.held.bytes(stage)
    }

    /// Whether it has other handles or any reservation.
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Whether a reservation of any size would succeed.
    pub fn has_room(&self, stage: Stage) -> bool {
        self.has_room_without(stage, 0)
    }

    /// Reserves without waiting.
    pub fn try_reserve(&self, stage: Stage, bytes: usize) -> Result<Reservation, Exhausted> {
        let Some(pool) = self.pool_for(stage, bytes) else {
            self.0.budget.note_shortage(stage);
            return Err(Exhausted);
        };
        Ok(self.take(stage, pool, bytes))
    }

    /// Reserves within 30 seconds. The caller must hold nothing of `stage` meanwhile. Cancel safe.
    pub async fn reserve(&self, stage: Stage, bytes: usize) -> Result<Reservation, Exhausted> {
        match self.pool_for(stage, bytes) {
            Some(pool) => Ok(self.take(stage, pool, bytes)),
            None => Box::pin(tokio::time::timeout(WAIT_MAX, self.wait_for(stage, bytes)))
                .await
                .or(Err(Exhausted)),
        }
    }

    /// Like [`Self::reserve`], without a time limit.
    pub async fn wait_for(&self, stage: Stage, bytes: usize) -> Reservation {
        if let Ok(reservation) = self.try_reserve(stage, bytes) {
            return reservation;
        }
        let (granted, grant) = oneshot::channel();
        self.0.budget.enqueue(Waiter {
            account: self.clone(),
            stage,
            bytes,
            granted,
        });
        grant.await.expect("a waiter stays queued while it listens")
    }

    /// Counts memory that is in use already, such as the result of a write. If the tenant is far beyond its
    /// share, the connection is closed.
    pub fn charge(&self, stage: Stage, bytes: usize) -> Reservation {
        let pool = self.pool_for(stage, bytes);
        if pool.is_none() && self.is_overdrawn(stage) {
            self.evict();
        }
        self.take(stage, pool.unwrap_or(stage), bytes)
    }

    /// Whether the tenant holds more than reservations alone can add up to.
    pub fn is_overdrawn(&self, stage: Stage) -> bool {
        let budget = self.budget();
        self.0.tenant.bytes(stage) > budget.limit_bytes(stage) / 2 + budget.reservation_bytes_max()
    }

    /// Runs a read whose size is unknown. A result without room is dropped, and read again once there is room.
    pub async fn fetch<T, E: From<Exhausted>, F: Future<Output = Result<T, E>>>(
        &self,
        stage: Stage,
        read: impl Fn() -> F,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<(T, Reservation), E> {
        let mut reserved = None;
        loop {
            let result = read().await?;
            let bytes = bytes_of(&result);
            if let Some(mut reservation) = reserved.or_else(|| self.try_reserve(stage, bytes).ok()) {
                reservation.resize(bytes);
                return Ok((result, reservation));
            }
            drop(result);
            reserved = Some(self.reserve(stage, bytes).await?);
        }
    }

    /// Counts a watch, unless the tenant has its share of the host's `watches_max`.
    pub fn claim_watch(&self, watches_max: u64) -> Option<Claim> {
        self.claim(Resource::Watches, |others| watches_max.saturating_sub(others))
    }

    /// Counts its connection for as long as the account lasts, unless the tenant has its share. `free` is how many
    /// connections the host would have left without this one.
    pub fn claim_connection(&self, free: u64) -> bool {
        if let Some(claim) = self.claim(Resource::Connections, |_| free) {
            self.0.connection.get_or_init(|| claim);
        }
        self.has_connection()
    }

    /// Whether [`Self::claim_connection`] has succeeded.
    pub fn has_connection(&self) -> bool {
        self.0.connection.get().is_some()
    }

    /// Records what the tenant's replicas keep in memory, for [`Budget::usage`].
    pub fn note_stored(&self, bytes: u64) {
        self.0.tenant.kept(Resource::Memory).store(bytes, SeqCst);
    }

    fn claim(&self, resource: Resource, free: impl FnOnce(u64) -> u64) -> Option<Claim> {
        Claim::new(self.0.budget.clone(), self.0.tenant.clone(), resource, free)
    }

    /// See [`AwaitingClient`].
    pub fn await_client(&self) -> AwaitingClient {
        self.0.awaited.fetch_add(1, SeqCst);
        AwaitingClient(self.clone())
    }

    fn levels(&self) -> [&Held; 3] {
        [&self.0.held, &self.0.tenant, &self.0.budget.held]
    }

    fn has_room_without(&self, pool: Stage, own_bytes: usize) -> bool {
        let [own, tenant, all] = self.levels().map(|held| held.bytes(pool) - own_bytes);
        // Uploads cannot wait, so one connection may have its tenant's whole share.
        let own = if pool == Stage::Upload { 0 } else { own };
        own + tenant + all < self.0.budget.limit_bytes(pool)
    }

    /// Threads that ask at the same moment may each get the last room.
    pub(super) fn pool_for(&self, stage: Stage, bytes: usize) -> Option<Stage> {
        if self.has_room(stage) || stage == Stage::Snapshot && self.may_overtake(bytes) {
            return Some(stage);
        }
        let is_spared = bytes <= SMALL_BYTES
            && (self.held_bytes(Stage::Spare) + bytes <= 2 * SMALL_BYTES || self.has_room(Stage::Spare));
        (is_spared || self.may_pass_large_results(stage, bytes)).then_some(Stage::Spare)
    }

    /// A few large results fill their pool for as long as a distant client reads. Meanwhile each other connection gets
    /// one ordinary result at a time, from half of the spare pool.
    fn may_pass_large_results(&self, stage: Stage, bytes: usize) -> bool {
        let budget = self.budget();
        matches!(stage, Stage::Response | Stage::Reply)
            && self.held_bytes(stage) + self.held_bytes(Stage::Spare) <= 2 * SMALL_BYTES
            && budget.held.bytes(Stage::Spare) + bytes <= budget.limit_bytes(Stage::Spare) / 2
    }

    /// One large snapshot fills its pool for as long as its client likes. A tenant's only snapshot goes ahead of it,
    /// if the pool alone would hold that one.
    fn may_overtake(&self, bytes: usize) -> bool {
        let [_, tenant, all] = self.levels().map(|held| held.bytes(Stage::Snapshot));
        let limit = self.0.budget.limit_bytes(Stage::Snapshot);
        tenant == 0 && bytes <= limit && all + bytes <= self.0.budget.reservation_bytes_max()
    }

    pub(super) fn take(&self, stage: Stage, pool: Stage, bytes: usize) -> Reservation {
        let mut reservation = Reservation {
            account: self.clone(),
            stage,
            pool,
            bytes: 0,
        };
        reservation.set(bytes);
        reservation
    }

    /// Whether it holds part of a pool in which even a new connection of its tenant has no room.
    pub(super) fn crowds(&self, pool: Stage) -> bool {
        let [own, tenant, all] = self.levels().map(|held| held.bytes(pool));
        own > 0 && tenant + all >= self.0.budget.limit_bytes(pool)
    }

    /// The bytes that it has transferred, unless it is behind with reading or sending.
    pub(super) fn record(&self) -> Option<u64> {
        (self.0.awaited.load(SeqCst) == 0).then(|| self.0.transferred_bytes.load(SeqCst))
    }

    /// To be called once in each eviction interval.
    pub(super) fn check_stalled(&self) -> bool {
        let Some(socket) = self.socket() else { return false };
        let total = socket.transferred_bytes();
        let recent = total - self.0.transferred_bytes.swap(total, SeqCst);
        let held: usize = Stage::ALL.into_iter().map(|stage| self.held_bytes(stage)).sum();
        let transferable = held.saturating_sub(self.held_bytes(Stage::Call)) as u64;
        if self.0.awaited.load(SeqCst) == 0 || recent * TRANSFER_INTERVALS_MAX > transferable {
            self.0.slow_intervals.store(0, SeqCst);
            return false;
        }
        self.0.slow_intervals.fetch_add(1, SeqCst) + 1 >= SLOW_INTERVALS_MAX
    }

    pub(super) fn evict(&self) {
        if self.socket().is_some_and(|socket| socket.disconnect()) {
            self.0.budget.evictions.fetch_add(1, SeqCst);
        }
    }

    fn socket(&self) -> Option<Arc<dyn Socket>> {
        self.0.socket.as_ref()?.upgrade()
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.held.fmt(f)
    }
}

impl Reservation {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Corrects an estimate, whether there is room or not.
    pub fn resize(&mut self, bytes: usize) {
        match self.pool == Stage::Spare && bytes > SMALL_BYTES.max(self.bytes + self.bytes / 2) {
            true => *self = self.account.take(self.stage, self.stage, bytes),
            false => self.set(bytes),
        }
    }

    /// Grows if there would be room without it, so that of many growing reservations the largest completes.
    pub fn try_grow(&mut self, bytes: usize) -> Result<(), Exhausted> {
        match self.pool == self.stage && self.account.has_room_without(self.pool, self.bytes) {
            true => self.set(self.bytes + bytes),
            false => *self = self.account.try_reserve(self.stage, self.bytes + bytes)?,
        }
        Ok(())
    }

    /// Takes the size of `bytes`, and lasts as long as any part of them.
    pub fn attach(mut self, bytes: Bytes) -> Bytes {
        self.resize(bytes.len());
        with_guard(bytes, self)
    }

    fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if bytes == before {
            return;
        }
        for held in self.account.levels() {
            held.counter(self.pool)
                .fetch_add(bytes.wrapping_sub(before), SeqCst);
        }
        if bytes < before {
            self.account.0.budget.grant(Stage::Spare);
            self.account.0.budget.grant(self.stage);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Drop for AwaitingClient {
    fn drop(&mut self) {
        self.0.0.awaited.fetch_sub(1, SeqCst);
    }
}

/// Keeps `guard` for as long as any part of `bytes`.
pub fn with_guard(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G>(Bytes, G);

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Guarded(bytes, guard))
}
