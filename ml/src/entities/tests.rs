//! Learning from synthetic workloads in three regions.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const HOUR_MS: u64 = 3_600_000;
const EAGER: MoveRule = MoveRule::Weighted([80, 0, 0]);
const ALWAYS: std::ops::Range<u64> = 0..u64::MAX;

fn geography() -> Geography {
    Geography {
        round_trips_ms: vec![vec![0, 80, 150], vec![80, 0, 200], vec![150, 200, 0]],
        directory: 0,
    }
}

/// Of an entity in slot 0, with accesses 0.5 s apart.
fn visit(at_ms: u64, region: u8, accesses: u32) -> Visit {
    Visit {
        at_ms,
        duration_ms: (accesses - 1) * 500,
        accesses,
        region,
        slot: 0,
    }
}

/// Each user makes these visits, an hour apart.
fn workload(users: u64, visits: &[(u8, u32)]) -> Visits {
    Visits::of_all((0..users).flat_map(|user| {
        let timed = (0..).zip(visits);
        timed.map(move |(hour, (region, accesses))| (user, visit(hour * HOUR_MS + user, *region, *accesses)))
    }))
}

fn chosen(visits: &Visits, in_use: MoveRule) -> Choice {
    choose(visits, &geography(), &visits.recent(), in_use)
}

#[test]
fn sessions_teach_a_move_at_the_first_access_once_enough_users_show_it() {
    let few = chosen(&workload(99, &[(1, 10)]), MoveRule::Fixed);
    assert!(few.rule == MoveRule::Fixed && few.cheapest != few.rule, "{few:?}");
    let many = chosen(&workload(100, &[(1, 10)]), MoveRule::Fixed);
    assert_eq!(many.rule, EAGER);
    // One remote access and the lookup, instead of five and the lookup.
    assert_eq!((many.mean_ms, many.fixed_mean_ms), (16.0, 48.0));
}

#[test]
fn a_learned_rule_falls_back_once_enough_users_speak_against_it() {
    let strays = |users| workload(users, &[(1, 1), (0, 10), (2, 1), (0, 10)]);
    let rules = [0, 99, 100].map(|users| chosen(&strays(users), EAGER).rule);
    assert_eq!(rules, [EAGER, EAGER, MoveRule::Fixed]);
}

#[test]
fn single_accesses_teach_habits() {
    let mut visits = vec![(1, 1), (0, 1), (0, 1), (2, 1), (0, 1), (0, 1)];
    visits.extend([(2, 1); 40]);
    let choice = chosen(&workload(100, &visits), MoveRule::Fixed);
    assert!(
        matches!(choice.rule, MoveRule::Weighted([_, b, c]) if b + c > 0),
        "{choice:?}"
    );
    assert!(choice.mean_ms < choice.fixed_mean_ms / 3.0, "{choice:?}");
}

#[test]
fn a_job_moves_few_entities_and_does_not_unteach_sessions() {
    let job = (0..5_000).map(|user| (user, visit(user, 1, 1)));
    let moves = Visits::of_all(job.clone())
        .replay(Some(EAGER), &geography(), &ALWAYS)
        .moves;
    assert_eq!(moves, UNPROVEN_MAX as u64 / 2);
    // By then the job's moves no longer count towards the cap.
    let travelers = (5_000..5_300).map(|user| (user, visit(25 * HOUR_MS + user, 1 + user as u8 % 2, 10)));
    let choice = chosen(&Visits::of_all(job.chain(travelers)), EAGER);
    assert_eq!(choice.rule, EAGER);
}

#[test]
fn no_rule_beats_the_optimum() {
    for seed in 0..20 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let visits = Visits::of_all((0..300).map(|minute| {
            let (region, accesses) = (random.random_range(0..7), random.random_range(1..12));
            (
                random.random_range(0..5),
                visit(minute * 60_000, region % 3, accesses),
            )
        }));
        let least = visits.optimum(&geography(), &ALWAYS);
        for rule in MoveRule::menu().map(Some).chain([None]) {
            let score = visits.replay(rule, &geography(), &ALWAYS);
            assert_eq!(score.accesses, least.accesses);
            assert!(least.cost_ms() <= score.cost_ms(), "seed {seed}, {rule:?}");
        }
    }
}

#[test]
fn a_fifth_region_replaces_the_rarest_but_not_the_latest() {
    let mut record = Record::new(0);
    for (hour, region) in (0..).zip([1, 1, 1, 2, 2, 3, 4]) {
        record.note(region, 0, hour * HOUR_MS);
    }
    assert_eq!(record.habits.map(|habit| habit.region), [4, 3, 2, 1]);
}

#[test]
fn samples_are_bounded_and_join_into_whole_logs() {
    let mut hosts = [Sample::default(), Sample::default()];
    for user in 0..20_000_u64 {
        let hash = user.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        for (slot, visits_max) in [(0, 3_000), (1, usize::MAX)] {
            for access in 0..3 {
                let now_ms = user + 500 * (3 * u64::from(slot) + access);
                hosts[usize::from(slot)].note(hash, 1, slot, now_ms, visits_max);
            }
        }
    }
    assert_eq!(hosts.each_ref().map(|sample| sample.logs.len()), [3_000, 4_096]);
    let visits = Visits::of_samples(&hosts);
    assert_eq!(visits.replay(None, &geography(), &ALWAYS).accesses, 6 * 3_000);

    let [mut sample, _] = hosts;
    let (cutoff, recent) = (
        sample.cutoff,
        Vec::from_iter(sample.logs.keys().copied().take(1_200)),
    );
    for hash in recent {
        sample.note(hash, 1, 0, 1_000 * HOUR_MS, usize::MAX);
    }
    sample.expire(usize::MAX);
    assert_eq!((sample.logs.len(), sample.cutoff), (1_200, 2 * cutoff));
}
