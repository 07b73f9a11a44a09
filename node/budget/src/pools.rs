//! The pools, their queues, and eviction.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use tokio::sync::oneshot;

use super::account::{Account, Holder, Reservation, SMALL_BYTES, Socket};
use super::shares::{Resource, Usage};
use super::turns::{PastSteps, Turns};
use crate::lock;

/// How often [`Budget::evict`] is to be called.
pub const EVICTION_INTERVAL: Duration = Duration::from_millis(500);
/// Assumed for a host without a memory limit.
const MEMORY_BYTES_DEFAULT: usize = 16 << 30;
/// Calls and uploads cannot wait, so their pools grow by this factor while the process has memory to spare.
const AMPLE_FACTOR: usize = 3;
const AMPLE_BELOW_PERCENT: usize = 40;

/// What memory is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The state of open calls and watches.
    Call,
    /// gRPC and JSON requests, from their first byte to their response.
    Upload,
    /// Long frames of the SDK's streams, until they are decoded.
    Frame,
    /// Requests in the queues of shards and keyspaces.
    Request,
    /// Results and events of the native protocol, and those for other hosts.
    Reply,
    /// Results and events of the other services.
    Response,
    /// The key lists of snapshots in etcd's format. In another pool they would hold up reads for minutes.
    Snapshot,
    /// Events of collections' watches that wait for other shards, as long as an outage lasts.
    Reorder,
    /// Small reservations whose own stage is full.
    Spare,
}

impl Stage {
    /// Every stage.
    pub const ALL: [Self; 9] = [
        Self::Call,
        Self::Upload,
        Self::Frame,
        Self::Request,
        Self::Reply,
        Self::Response,
        Self::Snapshot,
        Self::Reorder,
        Self::Spare,
    ];

    /// Of the host's memory. Together they make 65.
    fn percent(self) -> usize {
        match self {
            Self::Call => 9,
            Self::Upload => 20,
            Self::Frame => 2,
            Self::Request => 5,
            Self::Reply => 8,
            Self::Response => 14,
            Self::Reorder => 3,
            Self::Snapshot | Self::Spare => 2,
        }
    }
}

/// Which stalled connections to evict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pressure {
    /// Those that hold memory which others lack.
    Budget,
    /// All, because the process is near its limit.
    Process,
}

/// What an account, a tenant or the whole host holds.
#[derive(Debug, Default)]
pub(super) struct Held {
    /// The cost of a tenant's turns so far.
    pub(super) work: AtomicU64,
    pub(super) past: PastSteps,
    by_stage: [AtomicUsize; Stage::ALL.len()],
    /// By [`Resource`].
    kept: [AtomicU64; 3],
}

impl Held {
    pub(super) fn kept(&self, resource: Resource) -> &AtomicU64 {
        &self.kept[resource as usize]
    }

    pub(super) fn counter(&self, stage: Stage) -> &AtomicUsize {
        &self.by_stage[stage as usize]
    }

    pub(super) fn bytes(&self, stage: Stage) -> usize {
        self.counter(stage).load(SeqCst)
    }
}

/// The memory that a host's clients share.
#[derive(Default)]
pub struct Budget {
    pub(super) turns: Turns,
    /// 0: no limit.
    memory_bytes: AtomicUsize,
    request_bytes_max: usize,
    is_ample: AtomicBool,
    pools: [Pool; Stage::ALL.len()],
    pub(super) held: Held,
    tenants: Mutex<BTreeMap<String, Weak<Held>>>,
    accounts: Mutex<Vec<Weak<Holder>>>,
    shortages: AtomicU64,
    pub(super) evictions: AtomicU64,
}

#[derive(Default)]
struct Pool {
    queue: Mutex<Queue>,
    has_waiters: AtomicBool,
    /// Since the last round of evictions.
    was_short: AtomicBool,
}

#[derive(Default)]
struct Queue {
    waiters: VecDeque<Waiter>,
    next: Choice,
}

/// Which waiter is served. They alternate, so that nobody starves and a flood delays others only briefly.
#[derive(Default)]
enum Choice {
    #[default]
    Oldest,
    Newest,
    BestReader,
}

pub(super) struct Waiter {
    pub(super) account: Account,
    pub(super) stage: Stage,
    pub(super) bytes: usize,
    pub(super) granted: oneshot::Sender<Reservation>,
}

impl Budget {
    /// For a host that may use `memory_bytes`, or any amount if that is 0. One tenant's share of
    /// [`Stage::Request`] is at most `in_flight_bytes`.
    pub fn new(memory_bytes: usize, in_flight_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            memory_bytes: memory_bytes.into(),
            request_bytes_max: in_flight_bytes.saturating_mul(2),
            ..Self::default()
        })
    }

    /// The host's memory limit; 0 if it has none.
    pub fn memory_bytes(&self) -> usize {
        self.memory_bytes.load(SeqCst)
    }

    /// Takes a new memory limit, or 0 for none. A lower one revokes no reservation.
    pub fn resize(&self, memory_bytes: usize) {
        self.memory_bytes.store(memory_bytes, SeqCst);
        Stage::ALL.into_iter().for_each(|stage| self.grant(stage));
    }

    fn assumed_bytes(&self) -> usize {
        match self.memory_bytes() {
            0 => MEMORY_BYTES_DEFAULT,
            bytes => bytes,
        }
    }

    /// Opens an account for a user or a keyspace. One without a socket is never evicted.
    pub fn open(self: &Arc<Self>, tenant: &str, socket: Option<Weak<dyn Socket>>) -> Account {
        let mut tenants = lock(&self.tenants);
        let known = tenants.entry(tenant.to_owned()).or_default();
        let held = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&held);
        let account = Account::new(self.clone(), held, socket);
        lock(&self.accounts).push(Arc::downgrade(&account.0));
        account
    }

    /// The size of a pool.
    pub fn limit_bytes(&self, stage: Stage) -> usize {
        let is_raised = matches!(stage, Stage::Call | Stage::Upload) && self.is_ample.load(SeqCst);
        let bytes = self.assumed_bytes().div_ceil(100) * stage.percent();
        match stage {
            Stage::Request => bytes.min(self.request_bytes_max),
            _ if is_raised => bytes * AMPLE_FACTOR,
            _ => bytes,
        }
    }

    /// Takes a sample of the memory that the process uses.
    pub fn note_usage(&self, bytes: usize) {
        self.is_ample
            .store(bytes < self.assumed_bytes() / 100 * AMPLE_BELOW_PERCENT, SeqCst);
    }

    /// What is reserved in a pool.
    pub fn used_bytes(&self, stage: Stage) -> usize {
        self.held.bytes(stage)
    }

    /// The number of all tenants' watches.
    pub fn watches(&self) -> u64 {
        self.held.kept(Resource::Watches).load(SeqCst)
    }

    /// What each tenant with an open account takes, in the order of their names.
    pub fn usage(&self) -> Vec<Usage> {
        let tenants = lock(&self.tenants);
        let open = tenants
            .iter()
            .filter_map(|(name, held)| Some((name, held.upgrade()?)));
        open.map(|(name, held)| Usage {
            tenant: name.clone(),
            stored_bytes: held.kept(Resource::Memory).load(SeqCst),
            reserved_bytes: Stage::ALL.into_iter().map(|stage| held.bytes(stage) as u64).sum(),
            connections: held.kept(Resource::Connections).load(SeqCst),
            watches: held.kept(Resource::Watches).load(SeqCst),
            work: held.work.load(SeqCst),
        })
        .collect()
    }

    /// The most that building one response may take.
    pub fn reservation_bytes_max(&self) -> usize {
        self.assumed_bytes() / 4
    }

    /// How often a reservation could not be made at once.
    pub fn shortages(&self) -> u64 {
        self.shortages.load(SeqCst)
    }

    /// How many connections were closed for the memory that they held.
    pub fn evictions(&self) -> u64 {
        self.evictions.load(SeqCst)
    }

    /// Closes stalled connections, and forgets the accounts and waiters that are gone.
    pub fn evict(&self, pressure: Pressure) {
        let contested = Vec::from_iter(Stage::ALL.into_iter().filter(|stage| {
            let pool = &self.pools[*stage as usize];
            let mut queue = lock(&pool.queue);
            queue.waiters.retain(|waiter| !waiter.granted.is_closed());
            pool.was_short.swap(false, SeqCst) || !queue.waiters.is_empty()
        }));
        lock(&self.tenants).retain(|_, held| held.strong_count() > 0);
        let mut accounts = Vec::new();
        lock(&self.accounts)
            .retain(|known| known.upgrade().map(|open| accounts.push(Account(open))).is_some());
        // All are judged before the first eviction frees memory.
        accounts.retain(|account| {
            account.check_stalled()
                && (pressure == Pressure::Process || contested.iter().any(|stage| account.crowds(*stage)))
        });
        accounts.iter().for_each(Account::evict);
    }

    /// Records that work was delayed or refused, which allows evictions.
    pub fn note_shortage(&self, stage: Stage) {
        self.shortages.fetch_add(1, SeqCst);
        self.pools[stage as usize].was_short.store(true, SeqCst);
    }

    pub(super) fn enqueue(&self, waiter: Waiter) {
        let stage = if waiter.bytes <= SMALL_BYTES {
            Stage::Spare
        } else {
            waiter.stage
        };
        let pool = &self.pools[stage as usize];
        let mut queue = lock(&pool.queue);
        queue.waiters.push_back(waiter);
        pool.has_waiters.store(true, SeqCst);
        drop(queue);
        // Memory may have been released since the waiter found none.
        self.grant(stage);
    }

    /// Serves the waiters of a pool that have room now.
    pub(super) fn grant(&self, stage: Stage) {
        let pool = &self.pools[stage as usize];
        if !pool.has_waiters.load(SeqCst) {
            return;
        }
        let mut queue = lock(&pool.queue);
        let grants = Vec::from_iter(std::iter::from_fn(|| queue.next_grant()));
        pool.has_waiters.store(!queue.waiters.is_empty(), SeqCst);
        // A reservation that nobody takes any more comes back here.
        drop(queue);
        for (waiter, reservation) in grants {
            drop(waiter.granted.send(reservation));
        }
    }
}

impl Queue {
    fn next_grant(&mut self) -> Option<(Waiter, Reservation)> {
        let admit = |(at, waiter): (usize, &Waiter)| {
            let pool = waiter.account.pool_for(waiter.stage, waiter.bytes)?;
            (!waiter.granted.is_closed()).then_some((at, pool))
        };
        let mut admitted = self.waiters.iter().enumerate().filter_map(admit);
        let ((at, pool), next) = match self.next {
            Choice::Oldest => (admitted.next()?, Choice::Newest),
            Choice::Newest => (admitted.next_back()?, Choice::BestReader),
            Choice::BestReader => (
                admitted.max_by_key(|(at, _)| self.waiters[*at].account.record())?,
                Choice::Oldest,
            ),
        };
        self.next = next;
        let waiter = self.waiters.remove(at)?;
        let reservation = waiter.account.take(waiter.stage, pool, waiter.bytes);
        Some((waiter, reservation))
    }
}
