//! The mover's decisions, for users who all begin in region 0.

use std::collections::BTreeMap;

use client::entity::Moved;
use client::proto::{CollectionRoute, SlotRoute};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::absence::FAILOVER_HOLD_MS;
use super::table::{
    Collection, IDLE_MS, MOVING_MAX, Now, QUEUED_MAX, RETRY_MS, Source, Stored, Table, Verdict,
};
use super::tracker::source;

const RESIDENT: usize = usize::MAX;
const GENERATION_ENTRIES: usize = 10_000;
const HOST: placement::HostId = placement::HostId(1);

struct World {
    table: Table,
    now_ms: u64,
    slots: BTreeMap<String, u32>,
    refusal: Option<Moved>,
    attempts: usize,
}

impl Default for World {
    fn default() -> Self {
        let mut table = Table::default();
        table.generation_entries = GENERATION_ENTRIES;
        table
            .collections
            .insert("users".to_owned(), Collection::default());
        Self {
            table,
            now_ms: 0,
            slots: BTreeMap::new(),
            refusal: None,
            attempts: 0,
        }
    }
}

impl World {
    /// With a rule that moves at the first access.
    fn eager() -> Self {
        let mut world = Self::default();
        let users = world.table.collections.get_mut("users").unwrap();
        users.choice.weights = Some([80, 0, 0]);
        users
            .unproven
            .extend((0..3).map(|to| (to, (50, Default::default()))));
        world
    }

    fn now(&self) -> Now {
        Now {
            uptime_ms: self.now_ms,
            workload_ms: self.now_ms,
        }
    }

    fn record(&mut self, user: usize, region: u32, after_ms: u64) {
        self.now_ms += after_ms;
        let slot = self.slot(user);
        let source = if slot == region {
            Source::Native
        } else {
            Source::Slot(region)
        };
        self.table
            .record(stored(&user.to_string(), slot), source, self.now());
    }

    fn access(&mut self, user: usize, region: u32, after_ms: u64) {
        self.record(user, region, after_ms);
        self.run_moves();
    }

    fn run_moves(&mut self) {
        for (_, proof) in std::mem::take(&mut self.table.proofs) {
            self.table.receive(HOST, &proof, self.now_ms);
        }
        while let Some((next, notice)) = self.table.start(self.now_ms) {
            self.table.receive(HOST, &notice, self.now_ms);
            self.attempts += 1;
            self.table
                .finish(&next, self.refusal.or(Some(Moved::Done)), self.now_ms);
            if self.refusal.is_none() {
                self.slots.insert(next.id, next.to);
            }
        }
    }

    /// One access a second by user 0.
    fn visit(&mut self, region: u32, accesses: usize) {
        (0..accesses).for_each(|_| self.access(0, region, 1_000));
    }

    /// Keeps all regions active, so that nothing looks like a failover.
    fn serve_residents(&mut self) {
        for slot in 0..3 {
            self.table
                .record(stored("resident", slot), Source::Native, self.now());
        }
    }

    fn slot(&self, user: usize) -> u32 {
        self.slots.get(&user.to_string()).copied().unwrap_or(0)
    }

    fn verdict(&self) -> Verdict {
        self.table.verdict(stored("0", self.slot(0)), self.now_ms)
    }
}

fn stored(id: &str, slot: u32) -> Stored<'_> {
    Stored {
        collection: "users",
        slot,
        id,
    }
}

#[test]
fn a_traveller_is_followed_at_the_fifth_access_however_long_the_past() {
    let mut world = World::default();
    world.visit(0, 1_000);
    world.visit(1, 4);
    let reason = world.table.reason(stored("0", 0), world.now_ms);
    assert_eq!(
        reason,
        "it moves once another region leads by 5 accesses over at least 2 s"
    );
    world.visit(1, 1);
    assert_eq!((world.slot(0), world.verdict()), (1, Verdict::Settled));
    let arrival = world.table.arrival(stored("0", 1)).unwrap();
    assert_eq!(
        (arrival.from, arrival.accesses, arrival.at_ms),
        (0, 5, world.now_ms)
    );
    world.visit(0, 5);
    assert_eq!(world.slot(0), 0);
}

#[test]
fn one_busy_traveller_is_no_failover() {
    let mut world = World::default();
    (0..150).for_each(|_| world.access(0, 1, 20));
    assert_eq!(world.slot(0), 1);
}

#[test]
fn one_entity_that_stays_is_no_failover_wherever_it_is_used() {
    let mut world = World {
        refusal: Some(Moved::Pinned),
        ..World::default()
    };
    (0..100).for_each(|turn| world.visit(1 + turn % 2, 20));
    assert_eq!(world.table.failover_ms("users", 0), None);
}

#[test]
fn a_failover_of_users_who_come_one_by_one_moves_only_the_first_eight() {
    let mut world = World::default();
    for user in 0..200 {
        (0..6).for_each(|_| world.access(user, 1, 500));
    }
    assert_eq!(world.attempts, 8);
    assert!(world.table.failover_ms("users", 0).is_some());
}

#[test]
fn a_job_that_comes_to_each_user_once_is_no_failover() {
    for accesses in [1, 4] {
        let mut world = World::default();
        for user in 0..2_000 {
            (0..accesses).for_each(|_| world.access(user, 1, 100));
        }
        assert_eq!((world.attempts, world.table.failover_ms("users", 0)), (0, None));
        // Nor does it hold back a traveller.
        world.visit(2, 10);
        assert_eq!(world.slot(0), 2);
    }
}

#[test]
fn stray_accesses_move_nothing() {
    let mut world = World::default();
    for _ in 0..100 {
        world.visit(1, 1);
        world.visit(0, 1);
    }
    assert_eq!((world.attempts, world.verdict()), (0, Verdict::Settled));
}

#[test]
fn repeated_scans_and_batch_jobs_move_nothing() {
    for (accesses, gap_ms) in [(1, 1), (10, 200)] {
        let mut world = World::default();
        for _ in 0..10 {
            for user in 0..50 {
                (0..accesses).for_each(|_| world.access(user, 1, gap_ms));
                world.serve_residents();
            }
            world.now_ms += IDLE_MS;
        }
        assert_eq!(world.attempts, 0, "{accesses} accesses each");
    }
}

#[test]
fn a_transaction_counts_once() {
    let mut world = World::default();
    for _ in 0..4 {
        world.visit(1, 1);
        (0..20).for_each(|_| world.access(0, 1, 0));
    }
    assert_eq!(world.table.lead(stored("0", 0)), Some((1, 4)));
}

#[test]
fn an_entity_that_two_regions_share_comes_to_rest() {
    for seed in 0..30 {
        let (mut world, mut random) = (World::default(), StdRng::seed_from_u64(seed));
        (0..2_000).for_each(|_| world.visit(random.random_range(0..2), 1));
        assert!(world.attempts <= 2, "seed {seed}: {}", world.attempts);
    }
    let mut world = World::default();
    (0..10).for_each(|turn| world.visit(turn % 2, 30));
    let early = world.attempts;
    (0..100).for_each(|turn| world.visit(turn % 2, 30));
    assert_eq!(world.attempts, early);
}

#[test]
fn a_failover_moves_no_entity_until_its_hold_ends() {
    let (mut world, mut random) = (World::default(), StdRng::seed_from_u64(1));
    for _ in 0..10_000 {
        match random.random_ratio(1, 50) {
            true => world.access(RESIDENT, 0, 5),
            false => world.access(random.random_range(0..200), 1, 5),
        }
    }
    assert_eq!((world.attempts, world.verdict()), (0, Verdict::Failover));
    world.access(0, 1, FAILOVER_HOLD_MS);
    assert_eq!(world.slot(0), 1);
}

#[test]
fn most_of_a_slot_may_leave_while_its_region_is_active() {
    let mut world = World::default();
    for user in (0..90).cycle().take(5 * 90) {
        world.access(user, user as u32 % 3, 10);
    }
    assert!((0..90).all(|user| world.slot(user) == user as u32 % 3));
}

#[test]
fn a_pause_also_stops_queued_moves() {
    let mut world = World::default();
    (0..5).for_each(|_| world.record(0, 1, 1_000));
    assert!(world.table.has_queued());
    world.table.is_paused = true;
    world.visit(1, 20);
    assert_eq!((world.attempts, world.verdict()), (0, Verdict::Paused));
    world.table.is_paused = false;
    world.visit(1, 1);
    assert_eq!(world.slot(0), 1);
}

#[test]
fn a_pinned_or_too_large_entity_is_explained_and_rarely_tried() {
    for (refusal, verdict) in [
        (Moved::Pinned, Verdict::Pinned),
        (Moved::TooLarge, Verdict::TooLarge),
    ] {
        let mut world = World {
            refusal: Some(refusal),
            ..World::default()
        };
        world.visit(1, 50);
        assert_eq!((world.attempts, world.verdict()), (1, verdict));
        world.refusal = None;
        world.access(0, 1, RETRY_MS);
        assert_eq!(world.slot(0), 1);
    }
}

#[test]
fn the_queue_the_moves_in_progress_and_the_table_are_bounded() {
    let mut world = World::default();
    for user in (0..5_000).cycle().take(5 * 5_000) {
        world.record(user, 1, 1);
        world.record(RESIDENT, 0, 0);
    }
    let started = Vec::from_iter(std::iter::from_fn(|| world.table.start(world.now_ms)));
    assert_eq!(started.len(), MOVING_MAX);
    world.table.finish(&started[0].0, None, world.now_ms);
    world.run_moves();
    assert_eq!(world.attempts, QUEUED_MAX - MOVING_MAX);

    assert!(world.table.lead(stored("4999", 0)).is_some());
    (5_000..=3 * GENERATION_ENTRIES).for_each(|user| world.record(user, 1, 0));
    assert_eq!(world.table.lead(stored("4999", 0)), None);
}

#[test]
fn only_an_open_slot_that_is_led_nearer_attracts() {
    let slots =
        [("a", "a"), ("b", "b"), ("away", "b"), ("closed", "closed")].map(|(region, home)| SlotRoute {
            region: region.to_owned(),
            home_region: home.to_owned(),
            closed: region == "closed",
        });
    let route = CollectionRoute {
        name: "users".to_owned(),
        slots: slots.into(),
        own_shards: Vec::new(),
    };
    let sources = ["a", "b", "away", "closed"].map(|origin| source(&route, 0, origin, "a"));
    assert_eq!(
        sources,
        [Source::Native, Source::Slot(1), Source::Other, Source::Other]
    );
    assert_eq!(source(&route, 2, "b", "b"), Source::Other);
    assert_eq!(source(&route, 3, "b", "b"), Source::Slot(1));
}

#[test]
fn all_users_of_a_closed_slot_leave_although_its_region_is_silent() {
    for (is_closed, expected) in [(false, 0), (true, 20)] {
        let mut world = World::default();
        for user in (0..20).cycle().take(200) {
            if is_closed {
                world.table.forget_absence(stored("any", 0));
            }
            world.access(user, 1, 50);
        }
        assert_eq!((0..20).filter(|user| world.slot(*user) == 1).count(), expected);
    }
}

#[test]
fn under_an_eager_rule_a_job_moves_few_entities_and_travelers_still_move() {
    let mut world = World::eager();
    for user in 1..2_000 {
        (0..2).for_each(|_| world.access(user, 1, 100));
        world.serve_residents();
    }
    assert_eq!(world.attempts, 50);
    world.visit(1, 1);
    assert_eq!(world.verdict(), Verdict::Capped);
    world.visit(1, 1);
    assert_eq!(world.slot(0), 1);
    world.visit(2, 1);
    assert_eq!(world.slot(0), 2);
}

#[test]
fn an_entity_that_is_used_again_makes_room_for_the_next() {
    let mut world = World::eager();
    for user in 0..500 {
        world.access(user, 1, 10);
        assert_eq!(world.slot(user), 1, "user {user}");
        (0..2).for_each(|_| world.access(user, 1, 500));
        world.serve_residents();
    }
    let sample = &world.table.collections["users"].sample;
    assert_eq!((sample.logs.len(), sample.accesses), (500, 1_500));
}

#[test]
fn under_an_eager_rule_a_failover_is_still_detected() {
    let mut world = World::eager();
    (0..200)
        .cycle()
        .take(1_000)
        .for_each(|user| world.access(user, 1, 5));
    assert_eq!(world.attempts, 40);
    assert!(world.table.failover_ms("users", 0).is_some());
}
