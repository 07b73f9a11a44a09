//! Permits for Raft entries, so that a host which is short of CPU makes fewer and larger ones.
//!
//! An entry costs about ten times what a put in it does. Without permits it is sealed at once and then waits in
//! run queues, where no later put can join it. With them the same wait comes before the sealing.
//!
//! - The limit applies only while the host's workers are busy. Otherwise it would waste idle cores.
//! - It is a share of the shards that have writes, not a number. The wait is thus a few commits long however
//!   slow the disk is, and a lone write never waits.
//! - A permit lapses, so that a shard without a quorum does not hold up the others.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use raft::{Executor, Workers};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::sync::lock;

/// One in this many of the shards with writes has an entry in flight.
const SHARDS_PER_PERMIT: usize = 3;
const WORKER_PERMITS_MIN: usize = 2;
/// Workers count as busy from this share of a sample's time.
const BUSY_PERCENT: u32 = 50;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
const LAPSE: Duration = Duration::from_millis(50);
/// After this a shard goes ahead without a permit.
const WAIT_MAX: Duration = Duration::from_millis(100);

/// A host's permits, granted first come, first served.
#[derive(Default)]
pub(super) struct EntryPermits(Mutex<State>);

/// A permit, or a place in the queue for one.
pub(crate) struct EntryPermit<'a> {
    permits: &'a EntryPermits,
    ticket: u64,
}

#[derive(Default)]
struct State {
    last_ticket: u64,
    /// When each permit lapses. Later tickets lapse later.
    held: BTreeMap<u64, Instant>,
    waiting: BTreeMap<u64, Waiter>,
    sampled_at: Option<Instant>,
    workers: Workers,
    is_busy: bool,
}

struct Waiter {
    /// The limit at its arrival. The current one shrinks as a burst drains, which would delay the last shards.
    limit: usize,
    /// Dropped to grant the permit.
    _wake: oneshot::Sender<()>,
}

impl EntryPermits {
    pub(super) async fn acquire(&self, executor: &dyn Executor) -> EntryPermit<'_> {
        let (ticket, wait) = lock(&self.0).join(executor, Instant::now());
        let permit = EntryPermit {
            permits: self,
            ticket,
        };
        if let Some(granted) = wait
            && tokio::time::timeout(WAIT_MAX, granted).await.is_err()
        {
            lock(&self.0).leave(ticket);
        }
        permit
    }
}

impl Drop for EntryPermit<'_> {
    fn drop(&mut self) {
        lock(&self.permits.0).leave(self.ticket);
    }
}

impl State {
    fn join(&mut self, executor: &dyn Executor, now: Instant) -> (u64, Option<oneshot::Receiver<()>>) {
        self.sample(executor, now);
        self.last_ticket += 1;
        let (ticket, limit, (_wake, granted)) = (self.last_ticket, self.limit(), oneshot::channel());
        self.waiting.insert(ticket, Waiter { limit, _wake });
        self.grant(now);
        (ticket, self.waiting.contains_key(&ticket).then_some(granted))
    }

    fn leave(&mut self, ticket: u64) {
        self.held.remove(&ticket);
        self.waiting.remove(&ticket);
        if !self.waiting.is_empty() {
            self.grant(Instant::now());
        }
    }

    fn grant(&mut self, now: Instant) {
        while let Some(oldest) = self.held.first_entry()
            && *oldest.get() <= now
        {
            oldest.remove();
        }
        let limit = self.limit();
        while let Some(next) = self.waiting.first_entry()
            && self.held.len() < limit.max(next.get().limit)
        {
            self.held.insert(next.remove_entry().0, now + LAPSE);
        }
    }

    fn limit(&self) -> usize {
        if !self.is_busy {
            return usize::MAX;
        }
        let share = (self.held.len() + self.waiting.len()).div_ceil(SHARDS_PER_PERMIT);
        share.max(WORKER_PERMITS_MIN * self.workers.count)
    }

    fn sample(&mut self, executor: &dyn Executor, now: Instant) {
        let elapsed = self.sampled_at.map(|at| now - at);
        if elapsed.is_none_or(|elapsed| elapsed >= SAMPLE_INTERVAL)
            && let Some(workers) = executor.workers()
        {
            let busy = workers.busy.saturating_sub(self.workers.busy) / workers.count.max(1) as u32;
            self.is_busy = elapsed.is_some_and(|elapsed| busy * 100 >= elapsed * BUSY_PERCENT);
            (self.sampled_at, self.workers) = (Some(now), workers);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use rand::{RngExt, SeedableRng, rngs::SmallRng};
    use tokio::time::{sleep, timeout};

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// A host with one worker, which is busy until a given time.
    struct Machine {
        permits: EntryPermits,
        started: Instant,
        busy_for: Duration,
    }

    impl Executor for Machine {
        fn execute(&self, job: Box<dyn FnOnce() + Send>) {
            job();
        }

        fn workers(&self) -> Option<Workers> {
            let busy = self.started.elapsed().min(self.busy_for);
            Some(Workers { count: 1, busy })
        }
    }

    impl Machine {
        async fn busy_for(busy_for: Duration) -> Self {
            let machine = Self {
                permits: EntryPermits::default(),
                started: Instant::now(),
                busy_for,
            };
            machine.write(SAMPLE_INTERVAL).await;
            machine
        }

        /// Returns the wait for the permit.
        async fn write(&self, commit: Duration) -> Duration {
            let began = Instant::now();
            let _permit = self.permits.acquire(self).await;
            let waited = began.elapsed();
            sleep(commit).await;
            waited
        }

        /// Writes to that many shards at once, and returns the longest wait.
        async fn burst(&self, shards: usize, commit: Duration) -> Duration {
            let waits = join_all((0..shards).map(|_| self.write(commit))).await;
            assert!(waits.is_sorted(), "first come, first served");
            waits[shards - 1]
        }
    }

    #[tokio::test(start_paused = true)]
    async fn writes_wait_only_among_others_and_while_the_workers_are_busy() {
        let machine = Machine::busy_for(1_000 * MS).await;
        assert_eq!(machine.burst(WORKER_PERMITS_MIN, MS).await, Duration::ZERO);
        assert!(machine.burst(90, MS).await > Duration::ZERO);
        sleep(10_000 * MS).await;
        assert_eq!(machine.burst(90, MS).await, Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn with_a_slow_disk_the_wait_does_not_grow_with_the_shards() {
        let (machine, sync) = (Machine::busy_for(Duration::MAX).await, 20 * MS);
        for shards in [90, 4_096] {
            let waited = machine.burst(shards, sync).await;
            assert!(
                waited <= sync * SHARDS_PER_PERMIT as u32 && waited < WAIT_MAX,
                "{shards}: {waited:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn shards_without_a_quorum_delay_a_healthy_one_once() {
        let machine = Machine::busy_for(Duration::MAX).await;
        let healthy = async {
            sleep(MS).await;
            let mut waited = Duration::ZERO;
            for _ in 0..1_000 {
                waited += machine.write(MS).await;
            }
            waited
        };
        let (_, waited) = tokio::join!(machine.burst(90, 10_000 * MS), healthy);
        assert!(waited <= 2 * WAIT_MAX, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn waits_are_bounded_and_cancelled_writes_leave_nothing() {
        let (machine, mut random) = (&Machine::busy_for(500 * MS).await, SmallRng::seed_from_u64(1));
        let writes = (0..2_000).map(|_| {
            let [start, commit, patience] =
                [1_000_u32, 150, 300].map(|most| MS * random.random_range(0..most));
            async move {
                sleep(start).await;
                timeout(patience, machine.write(commit)).await
            }
        });
        let longest = join_all(writes).await.into_iter().flatten().max().unwrap();
        assert!((MS..=WAIT_MAX).contains(&longest), "{longest:?}");
        let state = lock(&machine.permits.0);
        assert!(state.held.is_empty() && state.waiting.is_empty());
    }
}
