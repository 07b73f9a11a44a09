//! The host's one queue for work on blocking threads, fair between tenants.
//!
//! A [`Turn`] is the right to run one step. The next goes to the tenant with the lowest virtual time, which is the cost
//! of its steps. A tenant that was idle starts at the present minimum, so it cannot save up. A tenant's accounts take
//! turns in rotation, so its shards' entries do not queue behind all requests of its clients. A tenant
//! that others have passed too often goes first, whatever its virtual time, so every wait is bounded.
//!
//! - **Long steps** use a processor. A tenant runs as many as the runtime has threads, and all tenants one more. A step
//!   is expected to be long if its caller says so, or if its account's last one was.
//! - **Short steps** mostly wait for a disk, and have slots of their own, shared by a dynamic threshold.
//!
//! No tenant gets all slots of a kind, so one with a slow disk holds up no other.
//!
//! What must hold: the holder of a turn waits for no client, no memory and no other turn. A future in a
//! response is polled only while its client reads, so [`Account::in_turn`] waits in a task of its own.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_blocking};

use super::account::{Account, SMALL_BYTES};
use super::pools::{Held, Stage};
use crate::lock;

/// A lone tenant gets half of them.
const SHORT_SLOTS: usize = 32;
/// A waiting tenant is passed so many times for each tenant in the queue. With steps of one size, it is once.
const PASSES_MAX: usize = 4;
/// A quarter of a slice.
const LONG_COST_MIN: u64 = 256 << 10;
/// A conversion costs so many times its message's size, since a short pair counts as much as a key of a slice.
const CONVERSION_COST: u64 = 8;

/// The right to run one step, until it is finished or dropped.
#[derive(Debug)]
#[must_use]
pub struct Turn {
    account: Account,
    pool: Pool,
    /// `None` if the step did not run.
    cost: Option<u64>,
}

/// A turn that was granted, or will be.
#[derive(Debug)]
#[must_use]
pub struct Ticket(Result<Turn, oneshot::Receiver<Turn>>);

/// What the queue remembers while nothing waits or runs.
#[derive(Debug, Default)]
pub(super) struct PastSteps {
    /// Of a tenant.
    virtual_time: AtomicU64,
    /// Of an account.
    was_long: AtomicBool,
}

pub(super) struct Turns(Mutex<Queue>);

struct Queue {
    /// The long steps that one tenant may run.
    long_max: usize,
    /// Those with a step that waits or runs.
    tenants: Vec<Tenant>,
    running: Running,
    /// The lowest virtual time among them. It never goes back.
    clock: u64,
}

struct Tenant {
    held: Arc<Held>,
    running: Running,
    /// The slots that it could have had, and that others got, since its own last one.
    passed: Running,
    /// In the order in which they are served. None is empty.
    lines: VecDeque<Line>,
}

/// The waiting steps of one account.
struct Line {
    account: Account,
    waiters: VecDeque<Waiter>,
}

struct Waiter {
    granted: oneshot::Sender<Turn>,
    /// `None` if the account's last step decides.
    pool: Option<Pool>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pool {
    Short,
    Long,
}

/// Steps by [`Pool`].
type Running = [usize; 2];

impl Account {
    /// Runs the future that `step` makes, which has to await its ticket first, and then at once finish the turn or hand it
    /// to another thread. It goes on whether or not the caller is polled, and ends if the caller is dropped.
    pub async fn in_turn<F>(&self, step: impl FnOnce(Ticket) -> F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        Self::redeem(self.ticket(), step).await
    }

    async fn redeem<F>(ticket: Ticket, step: impl FnOnce(Ticket) -> F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        if ticket.0.is_ok() {
            return step(ticket).await;
        }
        let mut task = JoinSet::new();
        task.spawn(step(ticket));
        let failure = match task.join_next().await.expect("the set has a task") {
            Ok(output) => return output,
            Err(failure) => failure,
        };
        if failure.is_panic() {
            std::panic::resume_unwind(failure.into_panic());
        }
        // The runtime is shutting down.
        std::future::pending().await
    }

    /// Takes a turn for work that is done already.
    pub async fn pay(&self, cost: u64) {
        self.in_turn(move |ticket| async move { ticket.turn().await.finish(cost) })
            .await;
    }

    fn ticket(&self) -> Ticket {
        self.ticket_for(None)
    }

    fn ticket_for(&self, pool: Option<Pool>) -> Ticket {
        let (sender, mut granted) = oneshot::channel();
        let waiter = Waiter {
            granted: sender,
            pool,
        };
        self.budget().turns.change(|queue| queue.push(self, waiter));
        let turn = granted.try_recv().ok();
        Ticket(turn.ok_or(granted))
    }

    /// Gives a response another form. Unless it is small, that is one long step on a blocking thread.
    /// `None` if that thread was interrupted.
    pub async fn convert<T: Send + 'static>(
        &self,
        message: Bytes,
        convert: impl FnOnce(Bytes) -> T + Send + 'static,
    ) -> Option<T> {
        if message.len() <= SMALL_BYTES {
            return Some(convert(message));
        }
        let cost = CONVERSION_COST * message.len() as u64;
        let room = self.take(Stage::Response, Stage::Response, message.len());
        let converting = Self::redeem(self.ticket_for(Some(Pool::Long)), move |ticket| async move {
            let turn = ticket.turn().await;
            let step = spawn_blocking(move || {
                let converted = convert(message);
                turn.finish(cost);
                (converted, room)
            });
            step.await
        });
        let (converted, _room) = converting.await.ok()?;
        Some(converted)
    }

    /// The cost of all of the tenant's steps so far.
    pub fn work(&self) -> u64 {
        self.0.tenant.work.load(Relaxed)
    }
}

impl Ticket {
    /// Waits for the tenant's turn. Cancel safe.
    pub async fn turn(self) -> Turn {
        match self.0 {
            Ok(turn) => turn,
            Err(granted) => granted.await.expect("a waiter stays queued while it listens"),
        }
    }
}

impl Turn {
    /// Charges the step to its tenant, and frees the slot.
    pub fn finish(mut self, cost: u64) {
        self.cost = Some(cost);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let holder = &self.account.0;
        self.account.budget().turns.change(|queue| {
            if let Some(cost) = self.cost {
                holder.tenant.work.fetch_add(cost, Relaxed);
                holder.tenant.past.virtual_time.fetch_add(cost, Relaxed);
                holder.held.past.was_long.store(cost >= LONG_COST_MIN, Relaxed);
            }
            queue.running[self.pool as usize] -= 1;
            queue.tenant(&holder.tenant).running[self.pool as usize] -= 1;
        });
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self(Mutex::new(Queue {
            long_max: Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers()),
            tenants: Vec::new(),
            running: Running::default(),
            clock: 0,
        }))
    }
}

impl Turns {
    /// Changes the queue, and starts the steps that then have a slot.
    fn change(&self, change: impl FnOnce(&mut Queue)) {
        let mut queue = lock(&self.0);
        change(&mut queue);
        let grants = Vec::from_iter(std::iter::from_fn(|| queue.next_grant()));
        queue.retire_idle();
        // A turn that nobody takes any more comes back here.
        drop(queue);
        for (waiter, turn) in grants {
            drop(waiter.send(turn));
        }
    }
}

impl Queue {
    fn push(&mut self, account: &Account, waiter: Waiter) {
        let lines = &mut self.tenant(&account.0.tenant).lines;
        let own = lines
            .iter()
            .position(|line| Arc::ptr_eq(&line.account.0, &account.0));
        match own {
            Some(at) => lines[at].waiters.push_back(waiter),
            None => lines.push_back(Line {
                account: account.clone(),
                waiters: VecDeque::from([waiter]),
            }),
        }
    }

    fn tenant(&mut self, held: &Arc<Held>) -> &mut Tenant {
        let known = self.tenants.iter().position(|it| Arc::ptr_eq(&it.held, held));
        let at = known.unwrap_or(self.tenants.len());
        if known.is_none() {
            held.past.virtual_time.fetch_max(self.clock, Relaxed);
            self.tenants.push(Tenant {
                held: held.clone(),
                running: Running::default(),
                passed: Running::default(),
                lines: VecDeque::new(),
            });
        }
        &mut self.tenants[at]
    }

    fn next_grant(&mut self) -> Option<(oneshot::Sender<Turn>, Turn)> {
        loop {
            let (at, line, pool) = self.choose()?;
            let tenant = &mut self.tenants[at];
            let mut served = tenant.lines.remove(line)?;
            let (waiter, account) = (served.waiters.pop_front()?.granted, served.account.clone());
            let is_canceled = waiter.is_closed();
            if !served.waiters.is_empty() {
                // A canceled step does not cost its account the place. The next may need another pool.
                let place = if is_canceled { line } else { tenant.lines.len() };
                tenant.lines.insert(place, served);
            }
            if !is_canceled {
                self.note_passed(at, pool);
                self.tenants[at].running[pool as usize] += 1;
                self.running[pool as usize] += 1;
                let cost = None;
                return Some((waiter, Turn { account, pool, cost }));
            }
        }
    }

    /// The positions of the next tenant and of its line, among those that have a slot.
    fn choose(&self) -> Option<(usize, usize, Pool)> {
        let admitted = self.tenants.iter().enumerate().filter_map(|(at, tenant)| {
            let mut pools = tenant.lines.iter().map(Line::pool).enumerate();
            let (line, pool) = pools.find(|(_, pool)| self.has_slot(tenant, *pool))?;
            Some((at, line, pool))
        });
        admitted.min_by_key(|(at, _, pool)| {
            let tenant = &self.tenants[*at];
            let overdue = tenant.passed[*pool as usize].saturating_sub(PASSES_MAX * self.tenants.len());
            (Reverse(overdue), tenant.virtual_time())
        })
    }

    fn note_passed(&mut self, chosen: usize, pool: Pool) {
        for at in 0..self.tenants.len() {
            let tenant = &self.tenants[at];
            let waits = self.has_slot(tenant, pool) && tenant.lines.iter().any(|line| line.pool() == pool);
            self.tenants[at].passed[pool as usize] += usize::from(waits);
        }
        self.tenants[chosen].passed[pool as usize] = 0;
    }

    fn has_slot(&self, tenant: &Tenant, pool: Pool) -> bool {
        let (own, all) = (tenant.running[pool as usize], self.running[pool as usize]);
        match pool {
            Pool::Short => own + all < SHORT_SLOTS,
            Pool::Long => own < self.long_max && all <= self.long_max,
        }
    }

    fn retire_idle(&mut self) {
        let lowest = self.tenants.iter().map(Tenant::virtual_time).min();
        self.clock = self.clock.max(lowest.unwrap_or(0));
        self.tenants
            .retain(|tenant| tenant.running != [0, 0] || !tenant.lines.is_empty());
    }
}

impl Tenant {
    fn virtual_time(&self) -> u64 {
        self.held.past.virtual_time.load(Relaxed)
    }
}

impl Line {
    fn pool(&self) -> Pool {
        match self.waiters.front().and_then(|waiter| waiter.pool) {
            Some(pool) => pool,
            None if self.account.0.held.past.was_long.load(Relaxed) => Pool::Long,
            None => Pool::Short,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::BoxFuture;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::Budget;

    const SLICE_COST: u64 = 1 << 20;

    fn budget() -> Arc<Budget> {
        Budget::new(0, usize::MAX)
    }

    /// An account whose next step counts as long.
    fn busy(budget: &Arc<Budget>, tenant: &str) -> Account {
        let account = budget.open(tenant, None);
        account.ticket().turn().now_or_never().unwrap().finish(SLICE_COST);
        account
    }

    struct Job {
        account: Account,
        waiting: BoxFuture<'static, Turn>,
        turn: Option<Turn>,
    }

    impl Job {
        fn new(account: &Account) -> Self {
            let mut job = Self {
                account: account.clone(),
                waiting: account.ticket().turn().boxed(),
                turn: None,
            };
            job.runs();
            job
        }

        fn runs(&mut self) -> bool {
            if self.turn.is_none() {
                self.turn = (&mut self.waiting).now_or_never();
            }
            self.turn.is_some()
        }

        fn step(&mut self, cost: u64) {
            self.turn.take().unwrap().finish(cost);
            *self = Self::new(&self.account);
        }
    }

    fn running(jobs: &mut [Job]) -> Vec<usize> {
        Vec::from_iter((0..jobs.len()).filter(|at| jobs[*at].runs()))
    }

    /// All running steps end in each round, in a random order.
    fn run(jobs: &mut [Job], rounds: usize, rng: &mut StdRng) {
        for _ in 0..rounds {
            let mut running = running(jobs);
            assert_eq!(running.len(), 2, "one runtime thread allows two long steps");
            while !running.is_empty() {
                let at = running.swap_remove(rng.random_range(0..running.len()));
                jobs[at].step(rng.random_range(SLICE_COST / 2..=SLICE_COST));
            }
        }
    }

    #[test]
    fn tenants_get_equal_work_whatever_their_jobs_and_an_idle_one_saves_nothing_up() {
        for seed in 0..10 {
            let (budget, mut rng) = (budget(), StdRng::seed_from_u64(seed));
            let accounts = ["a", "b", "c", "d", "late"].map(|tenant| busy(&budget, tenant));
            let mut jobs = Vec::new();
            for account in &accounts[..4] {
                jobs.extend((0..rng.random_range(1..30)).map(|_| Job::new(account)));
            }
            run(&mut jobs, 200, &mut rng);
            let before = accounts.each_ref().map(Account::work);
            jobs.extend((0..10).map(|_| Job::new(&accounts[4])));
            run(&mut jobs, 200, &mut rng);
            let gained = Vec::from_iter((0..5).map(|at| accounts[at].work() - before[at]));
            let spread = gained.iter().max().unwrap() - gained.iter().min().unwrap();
            assert!(spread <= 8 * SLICE_COST, "seed {seed}: {gained:?}");
        }
    }

    #[test]
    fn neither_long_jobs_nor_a_stuck_tenant_hold_up_another() {
        let budget = budget();
        let (scanning, getting) = (busy(&budget, "stuck"), budget.open("stuck", None));
        let others = Vec::from_iter((0..8).map(|tenant| busy(&budget, &tenant.to_string())));
        let mut stuck = Vec::from_iter((0..50).flat_map(|_| [Job::new(&scanning), Job::new(&getting)]));
        assert_eq!(running(&mut stuck).len(), 1 + SHORT_SLOTS / 2);
        let mut long = Vec::from_iter(others.iter().map(Job::new));
        assert_eq!(running(&mut long), [0]);
        assert!(Job::new(&budget.open("quiet", None)).runs());
    }

    #[test]
    fn a_tenant_with_costly_short_steps_still_gets_long_slots() {
        let budget = budget();
        let [first, second, shard] = ["b", "c", "a"].map(|tenant| busy(&budget, tenant));
        let mut long = [&first, &first, &second, &second].map(Job::new);
        let (mut entry, mut gets) = (Job::new(&shard), Job::new(&budget.open("a", None)));
        let mut slices = 0;
        for _ in 0..10 * (3 * PASSES_MAX + 2) {
            for _ in 0..16 {
                assert!(gets.runs());
                gets.step(LONG_COST_MIN - 1);
            }
            let at = running(&mut long)[0];
            long[at].step(SLICE_COST);
            if entry.runs() {
                entry.step(SLICE_COST);
                slices += 1;
            }
        }
        assert!(slices >= 10, "{slices}");
    }

    #[test]
    fn an_account_waits_for_one_step_of_each_other_account_of_its_tenant() {
        let budget = budget();
        let (client, shard) = (busy(&budget, "a"), busy(&budget, "a"));
        let mut lists = Vec::from_iter((0..100).map(|_| Job::new(&client)));
        let mut entry = Job::new(&shard);
        for at in [0, 1] {
            assert_eq!(running(&mut lists), [at]);
            lists[at].step(SLICE_COST);
        }
        assert!(entry.runs());
    }

    #[tokio::test]
    async fn a_long_conversion_waits_for_its_turn_and_leaves_the_runtime() {
        let (account, here) = (busy(&budget(), "a"), std::thread::current().id());
        let convert =
            |bytes: usize| account.convert(vec![0_u8; bytes].into(), |_| std::thread::current().id());
        let (turn, before) = (account.ticket().turn().await, account.work());
        assert_eq!(convert(SMALL_BYTES).await.unwrap(), here);
        let mut long = std::pin::pin!(convert(SMALL_BYTES + 1));
        while lock(&account.budget().turns.0).tenants[0].lines.is_empty() {
            assert!(long.as_mut().now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        assert_eq!(account.held_bytes(Stage::Response), SMALL_BYTES + 1);
        drop(turn);
        assert_ne!(long.await.unwrap(), here);
        assert!(account.work() > before && account.held_bytes(Stage::Response) == 0);
    }

    #[test]
    fn a_waiting_long_step_stays_long_after_a_short_one_of_its_account() {
        let account = budget().open("a", None);
        let mut get = Job::new(&account);
        let running = account
            .ticket_for(Some(Pool::Long))
            .turn()
            .now_or_never()
            .unwrap();
        let mut waiting = account.ticket_for(Some(Pool::Long)).turn().boxed();
        get.turn.take().unwrap().finish(1);
        assert!((&mut waiting).now_or_never().is_none());
        drop(running);
        assert_eq!(waiting.now_or_never().unwrap().pool, Pool::Long);
    }

    #[tokio::test]
    async fn a_caller_that_is_not_polled_keeps_no_turn() {
        let account = busy(&budget(), "a");
        let step = || account.pay(SLICE_COST);
        let (first, before) = (account.ticket().turn().await, account.work());
        let (mut unread, mut dropped) = (Box::pin(step()), Box::pin(step()));
        assert!(unread.as_mut().now_or_never().is_none() && dropped.as_mut().now_or_never().is_none());
        let mut entry = Job::new(&account);
        drop((dropped, first));
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert!(entry.runs());
        assert_eq!(account.work(), before + SLICE_COST);
        unread.await;
    }

    #[test]
    fn canceled_steps_cost_nothing_and_leave_nothing_behind() {
        for seed in 0..20 {
            let (budget, mut rng) = (budget(), StdRng::seed_from_u64(seed));
            let accounts = ["a", "a", "b", "c"].map(|tenant| busy(&budget, tenant));
            let before = accounts.each_ref().map(Account::work);
            let mut jobs = Vec::from_iter((0..40).map(|_| Job::new(&accounts[rng.random_range(0..4)])));
            while !jobs.is_empty() {
                assert!(!running(&mut jobs).is_empty(), "seed {seed}");
                // The second is dropped before it has seen the turn that the first may pass to it.
                for _ in 0..2 {
                    jobs.swap_remove(rng.random_range(0..jobs.len()));
                }
            }
            let queue = lock(&budget.turns.0);
            assert_eq!((queue.tenants.len(), queue.running), (0, [0, 0]), "seed {seed}");
            assert_eq!(accounts.each_ref().map(Account::work), before);
        }
    }
}
