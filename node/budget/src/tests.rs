use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use futures_util::FutureExt;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MIB: usize = 1 << 20;
const STAGE: Stage = Stage::Response;

#[derive(Default)]
struct FakeSocket {
    transferred: AtomicU64,
    is_closed: AtomicBool,
}

impl Socket for FakeSocket {
    fn transferred_bytes(&self) -> u64 {
        self.transferred.load(SeqCst)
    }

    fn disconnect(&self) -> bool {
        !self.is_closed.swap(true, SeqCst)
    }
}

/// With 140 MiB for [`STAGE`].
fn budget() -> Arc<Budget> {
    Budget::new(1_000 * MIB, usize::MAX)
}

fn connect(budget: &Arc<Budget>, tenant: &str) -> (Account, Arc<FakeSocket>) {
    let socket = Arc::new(FakeSocket::default());
    let weak = Arc::downgrade(&socket);
    (budget.open(tenant, Some(weak)), socket)
}

fn fill(account: &Account, bytes: usize) -> Vec<Reservation> {
    std::iter::from_fn(|| account.try_reserve(STAGE, bytes).ok()).collect()
}

#[test]
fn a_large_snapshot_holds_up_its_own_tenant_and_other_large_ones() {
    let budget = budget();
    let snapshot = |tenant, bytes| budget.open(tenant, None).try_reserve(Stage::Snapshot, bytes);
    let _slow = snapshot("ann", 100 * MIB).unwrap();
    assert!(snapshot("ann", MIB).is_err() && snapshot("bob", 100 * MIB).is_err());
    let others = ["a", "b", "c", "d", "e", "f", "g", "h"].map(|tenant| snapshot(tenant, 20 * MIB));
    assert_eq!(others.iter().filter(|room| room.is_ok()).count(), 7);
}

#[test]
fn a_connection_gets_a_third_a_tenant_half_and_small_requests_always_pass() {
    let budget = budget();
    let large = Vec::from_iter((0..50).map(|_| fill(&budget.open("ann", None), MIB)));
    assert_eq!((large[0].len(), budget.used_bytes(STAGE)), (47, 70 * MIB));
    let _small = Vec::from_iter((0..50).map(|_| fill(&budget.open("ann", None), SMALL_BYTES)));
    assert_eq!(fill(&budget.open("ann", None), SMALL_BYTES / 4).len(), 8);
    assert_eq!(fill(&budget.open("zoe", None), MIB).len(), 24);
}

#[test]
fn only_a_stalled_holder_of_contested_memory_is_evicted() {
    let budget = budget();
    let clients = ["ann", "ann", "ann", "zoe"].map(|tenant| connect(&budget, tenant));
    let [stalled, reading, waiting_for_host, other_tenant] = &clients;
    let _held = clients
        .each_ref()
        .map(|(account, _)| account.charge(STAGE, 24 * MIB));
    let _awaited = [stalled, reading, other_tenant].map(|(account, _)| account.await_client());
    let closed_after_a_round = || {
        stalled.1.transferred.fetch_add(1_000, SeqCst);
        reading.1.transferred.fetch_add(MIB as u64, SeqCst);
        budget.evict(Pressure::Budget);
        clients
            .each_ref()
            .map(|(_, socket)| socket.is_closed.load(SeqCst))
    };
    (0..10).for_each(|_| assert_eq!(closed_after_a_round(), [false; 4]));
    assert!(waiting_for_host.0.try_reserve(STAGE, MIB).is_err());
    assert_eq!(closed_after_a_round(), [true, false, false, false]);
    budget.evict(Pressure::Process);
    assert_eq!(closed_after_a_round(), [true, false, false, true]);
}

#[test]
fn charges_far_beyond_the_share_close_the_connection() {
    let (account, socket) = connect(&budget(), "ann");
    let charges = (0..1_000).map(|_| account.charge(STAGE, MIB));
    let held = Vec::from_iter(charges.take_while(|_| !socket.is_closed.load(SeqCst)));
    assert_eq!(held.len(), 70 + 250 + 1);
}

#[test]
fn random_use_stays_within_the_limit_serves_every_waiter_and_leaks_nothing() {
    for seed in 0..50 {
        let (mut random, budget) = (StdRng::seed_from_u64(seed), budget());
        let accounts = ["a", "a", "a", "b", "b", "c"].map(|tenant| budget.open(tenant, None));
        let (mut held, mut waiting) = (Vec::<Reservation>::new(), Vec::new());
        for step in 0..600 {
            let (at, bytes) = (
                random.random_range(0..1_000_usize),
                1_usize << random.random_range(12..=25),
            );
            match random.random_range(0..6) {
                _ if step >= 300 => held.clear(),
                0 if !held.is_empty() => drop(held.swap_remove(at % held.len())),
                1 if !waiting.is_empty() => drop(waiting.swap_remove(at % waiting.len())),
                2 => held
                    .iter_mut()
                    .take(1)
                    .for_each(|first| first.resize(first.bytes() / 2)),
                _ => waiting.push(accounts[at % accounts.len()].wait_for(STAGE, bytes).boxed()),
            }
            waiting.retain_mut(|waiter| waiter.now_or_never().map(|granted| held.push(granted)).is_none());
            let used = budget.used_bytes(STAGE);
            assert!(used < budget.limit_bytes(STAGE) + 32 * MIB, "seed {seed}");
            let reserved: usize = held.iter().map(Reservation::bytes).sum();
            assert_eq!(used + budget.used_bytes(Stage::Spare), reserved, "seed {seed}");
        }
        assert!(waiting.is_empty() && budget.shortages() > 0, "seed {seed}");
    }
}

#[test]
fn a_result_that_fills_the_pool_holds_up_no_ordinary_one() {
    let budget = budget();
    let _distant = budget.open("ann", None).try_reserve(STAGE, 150 * MIB).unwrap();
    let others = ["ann", "zoe"].map(|tenant| fill(&budget.open(tenant, None), MIB));
    assert_eq!(others.each_ref().map(Vec::len), [1, 1]);
    let _crowd = Vec::from_iter((0..50).map(|_| fill(&budget.open("zoe", None), MIB)));
    assert_eq!(budget.used_bytes(Stage::Spare), 10 * MIB);
}

#[test]
fn only_the_largest_holders_are_refused_and_claims_leak_nothing() {
    for seed in 0..50 {
        let (mut random, budget) = (StdRng::seed_from_u64(seed), budget());
        let limit = random.random_range(1..200_u64);
        let accounts = ["a", "b", "c", "d"].map(|tenant| budget.open(tenant, None));
        let mut claims = [const { Vec::new() }; 4];
        for _ in 0..1_000 {
            // The first tenant asks most often.
            let at = random.random_range(0..8_usize).saturating_sub(4);
            let (held, free) = (claims[at].len() as u64, limit - budget.watches());
            if random.random_range(0..4) == 0 {
                drop(claims[at].pop());
            } else if let Some(claim) = accounts[at].claim_watch(limit) {
                assert!(free > 0 && held * 8 < limit * 7, "seed {seed}");
                claims[at].push(claim);
            } else {
                assert!(held >= 7 * free, "seed {seed}");
                let mut larger = (0..4).filter(|other| claims[*other].len() as u64 >= held);
                let is_refused = |other: usize| accounts[other].claim_watch(limit).is_none();
                assert!(larger.all(is_refused), "seed {seed}");
            }
            let counted = Vec::from_iter(budget.usage().iter().map(|it| it.watches as usize));
            assert_eq!(counted, claims.each_ref().map(Vec::len), "seed {seed}");
        }
        drop(claims);
        assert_eq!(budget.watches(), 0, "seed {seed}");
    }
}

#[test]
fn a_holder_that_takes_its_room_is_just_at_its_share() {
    let mut random = StdRng::seed_from_u64(1);
    for resource in [Resource::Memory, Resource::Connections, Resource::Watches].repeat(1_000) {
        let (held, free) = (
            random.random_range(0..5_000_u64),
            random.random_range(0..5_000_u64),
        );
        let room = resource.room(held, free);
        let allows_after = |taken: u64| resource.allows(held + taken, free - taken);
        assert!(!allows_after(room), "{resource:?} {held} {free}");
        assert!(room == 0 || allows_after(room - 1), "{resource:?} {held} {free}");
    }
}

#[test]
fn a_connection_counts_once_and_as_long_as_its_account() {
    let budget = budget();
    let accounts = [(); 8].map(|()| budget.open("ann", None));
    let admitted = accounts.iter().filter(|account| account.claim_connection(1));
    assert_eq!(admitted.count(), 7);
    assert!(accounts[0].claim_connection(100) && accounts[0].claim_connection(0));
    let [first, .., last] = &accounts;
    assert!(first.has_connection() && !last.has_connection());
    assert_eq!(budget.usage()[0].connections, 7);
    let _open = budget.open("ann", None);
    drop(accounts);
    assert_eq!(budget.usage()[0].connections, 0);
}

#[test]
fn a_higher_limit_serves_the_waiters() {
    let budget = budget();
    let account = budget.open("ann", None);
    let _held = fill(&account, 20 * MIB);
    let mut waiter = account.wait_for(STAGE, 20 * MIB).boxed();
    assert!((&mut waiter).now_or_never().is_none());
    budget.resize(2_000 * MIB);
    assert!(waiter.now_or_never().is_some());
}
