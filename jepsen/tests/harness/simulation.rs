//! Simulated schedules: those of the committed seeds, and the proof that a seed stands for one run.

#![allow(clippy::unwrap_used)]

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use jepsen::native::{Clock, FaultControl, compile_faults};
use jepsen::simulate::{Campaign, Summary};

const JOBS: usize = 2;

fn campaign(seeds: Vec<u64>) -> Summary {
    all_hold(&schedules(seeds))
}

fn schedules(seeds: Vec<u64>) -> Campaign {
    Campaign {
        transactions: false,
        tenants: false,
        local_reads: false,
        flags: Vec::new(),
        program: env!("CARGO_BIN_EXE_jepsen").into(),
        seeds,
        faults: Vec::new(),
        jobs: JOBS,
        environment: Vec::new(),
    }
}

fn all_hold(campaign: &Campaign) -> Summary {
    let _shared = crate::CPUS.read();
    let mut wrong = Vec::new();
    let summary = campaign
        .run(|report, _| {
            if report.verdict != "ok" {
                wrong.push(report.clone());
            }
        })
        .unwrap();
    assert!(wrong.is_empty(), "{summary}{wrong:#?}");
    summary
}

#[test]
#[ignore = "long"]
fn schedules_of_the_committed_seeds_hold() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds.txt");
    let seeds = Campaign::seeds_of(&file).unwrap();
    let count = seeds.len() as u64;
    let summary = campaign(seeds);
    assert_eq!(summary.schedules, count);
    println!("{summary}");
}

#[test]
#[ignore = "long"]
fn schedules_of_transactions_hold() {
    let summary = all_hold(&Campaign {
        transactions: true,
        ..schedules(vec![1, 2, 3, 4])
    });
    for work in ["commits-over-shards", "cuts", "full-backups", "recoveries"] {
        assert!(summary.transactions[work] > 0, "{summary}");
    }
}

#[test]
fn schedules_with_automatic_splits_merges_and_moves_hold() {
    let summary = all_hold(&Campaign {
        tenants: true,
        faults: vec![jepsen::simulate::FaultClass::Crash],
        ..schedules(vec![1])
    });
    for change in ["splits", "merges", "moves"] {
        assert!(summary.automatic[change] > 0, "{summary}");
    }
}

#[test]
fn the_planner_moves_shards_beside_other_changes_of_placement() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/schedules/votes-shift.json");
    let summary = all_hold(&Campaign {
        flags: vec![format!("--script={script}")],
        ..schedules(vec![1])
    });
    assert!(summary.faults.contains_key("auto-move"), "{summary}");
}

#[test]
#[ignore = "long"]
fn schedules_with_a_repeatedly_wiped_machine_hold() {
    let summary = all_hold(&Campaign {
        faults: vec![jepsen::simulate::FaultClass::RepeatedWipe],
        ..schedules(vec![3])
    });
    assert!(summary.faults["repeated-wipe"] > 1, "{summary}");
}

#[test]
#[ignore = "long"]
fn schedules_with_broken_copies_hold() {
    // Few schedules break a copy, and any change of timing moves those to other seeds.
    let mut broken = 0;
    for seed in (5..25).step_by(2) {
        let summary = all_hold(&Campaign {
            faults: vec![jepsen::simulate::FaultClass::Partition],
            ..schedules(vec![seed, seed + 1])
        });
        broken += summary.faults.get("broken-copy").unwrap_or(&0);
        if broken > 1 {
            return;
        }
    }
    panic!("only {broken} copies broke");
}

#[test]
#[ignore = "long"]
fn schedules_with_reads_at_holders_hold() {
    // In seed 47, one part of a watch over merged shards receives the last write after the other part has ended.
    for (transactions, seeds) in [(false, vec![1, 47]), (true, vec![1])] {
        let summary = all_hold(&Campaign {
            local_reads: true,
            transactions,
            ..schedules(seeds)
        });
        assert!(summary.holder_reads > Some(0), "{summary}");
    }
}

#[test]
#[ignore = "long"]
fn schedules_of_entities_hold() {
    let summary = all_hold(&Campaign {
        flags: vec!["--entities".to_owned()],
        ..schedules(vec![1, 2])
    });
    for event in [
        "registers-cas",
        "transfers-commits",
        "retries-json-replays",
        "large-moves",
        "watch-events",
    ] {
        assert!(
            summary.transactions.contains_key(&format!("entity-{event}")),
            "{summary}"
        );
    }
}

#[test]
fn a_schedule_learns_a_rule_that_moves_at_the_first_access_and_then_has_faults() {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/schedules/entities-learn-a-rule.json"
    );
    let summary = all_hold(&Campaign {
        flags: vec![format!("--script={script}")],
        ..schedules(vec![1])
    });
    for event in ["rule-learned", "first-access-moves"] {
        assert!(
            summary
                .transactions
                .contains_key(&format!("entity-learning-{event}")),
            "{summary}"
        );
    }
}

/// A script is `invalid` unless all that it requires has happened.
fn scripted_schedule_holds(test: &str) {
    let flags = vec![format!(
        "--script={}/schedules/{}.json",
        env!("CARGO_MANIFEST_DIR"),
        test.replace('_', "-")
    )];
    let summary = all_hold(&Campaign {
        flags,
        ..schedules(vec![1])
    });
    assert_eq!(summary.coverage.runs["health"], 1, "{summary}");
}

/// A test for each of these files in `schedules`.
macro_rules! scripted {
    ($($name:ident,)*) => {$(
        #[test]
        #[ignore = "long"]
        fn $name() {
            scripted_schedule_holds(stringify!($name));
        }
    )*};
}

scripted! {
    leases_across_splits_and_merges,
    backup_after_a_missed_split,
    applications,
    counts_span_splits,
    appends_keep_their_order,
    entities_in_a_disaster,
    entities_take_their_shards,
    drains_end_with_the_faults,
    a_feed_outlasts_lost_regions,
    deleted_values_are_erased,
    confined_keys_stay,
    wrong_logs_are_refused,
    wrong_logs_spare_hosts_abroad,
    lost_hosts_are_kept,
    a_restore_is_interrupted,
    feeds_follow_a_restore,
    a_greedy_tenant_is_sliced,
    lowered_limits_spare_stored_keys,
    reads_fail,
}

#[test]
fn the_commit_protocol_keeps_its_invariants() {
    let _shared = crate::CPUS.read();
    for seed in 1..=20 {
        let counts = jepsen::search::search(seed).unwrap_or_else(|broken| panic!("seed {seed}: {broken:#}"));
        assert!(
            counts.contains_key("commits-over-shards"),
            "seed {seed}: {counts:?}"
        );
    }
}

/// The beginning of what a schedule says, down to every state of every replica. The rest is not compared.
fn trace(seed: u64, environment: &[(&str, OsString)]) -> Vec<u8> {
    let mut schedule = Command::new(env!("CARGO_BIN_EXE_jepsen"))
        .envs(environment.iter().cloned())
        .args(["simulate", "--json", "--seed", &seed.to_string()])
        // openraft's own lines show the machine's clock.
        .env("RUST_LOG", "info,openraft=off,jepsen::states=trace")
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(schedule.stderr.as_mut().unwrap()).split(b'\n');
    let states = Vec::from_iter(lines.take(LINES).map(Result::unwrap)).join(&b'\n');
    schedule.kill().unwrap();
    schedule.wait().unwrap();
    states
}

/// The lines that are compared: the forming of the cluster and its first seconds under faults.
const LINES: usize = 2_000;

/// h2 forgets a reset stream after one second of the machine's clock, which would make a trace depend on the machine's
/// load. So that clock runs a thousand times slower here.
#[test]
#[ignore = "long"]
fn a_seed_gives_the_same_trace_in_two_processes() {
    let directory = tempfile::tempdir().unwrap();
    let library = compile_faults(directory.path()).unwrap();
    let faults = FaultControl::open(&directory.path().join("faults")).unwrap();
    faults.set_monotonic_clock(Clock::Rate { ppm: -999_000 }).unwrap();
    let environment = faults.environment(&library, directory.path());
    let trace = |seed| trace(seed, &environment);
    for seed in [11, 12, 13] {
        let states = trace(seed);
        assert!(
            states.len() > 100_000,
            "seed {seed}: a trace of {} bytes",
            states.len()
        );
        let again = trace(seed);
        assert!(states == again, "seed {seed} has two traces");
    }
    assert!(trace(11) != trace(12), "two seeds have one trace");
    assert!(faults.counters().unwrap().clock_bent > 0);
}

#[test]
fn a_host_whose_link_loses_full_packets_is_blamed_and_loses_its_homes() {
    let summary = all_hold(&Campaign {
        faults: vec![jepsen::simulate::FaultClass::SmallMtu],
        ..schedules(vec![1])
    });
    assert!(summary.to_string().contains("small-mtu/homes-left"), "{summary}");
}

#[test]
fn a_schedule_with_a_stalled_disk_holds() {
    let summary = all_hold(&Campaign {
        transactions: true,
        faults: vec![jepsen::simulate::FaultClass::StalledDisk],
        ..schedules(vec![1])
    });
    assert!(summary.to_string().contains("stalled-disk"), "{summary}");
}
