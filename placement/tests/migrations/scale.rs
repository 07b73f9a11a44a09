//! The controller's work on 100 hosts in 15 zones, judged by counts and bytes. For the times at full size:
//! `SCALE_SHARDS=100000 cargo test --release -p placement --test migrations scale:: -- --nocapture`.

use placement::planner::{Mode, PPM, ShardForecast, affinity_entries, quorum};
use placement::{Command, HostId, HostState, Work, backlog, encode_state};

use crate::fleet::Fleet;
use crate::following::zone;

const HOSTS: u64 = 100;
const ZONES: u64 = 15;

#[allow(clippy::disallowed_methods, reason = "times are printed, and never judged")]
fn timed<T>(name: &str, work: impl FnOnce() -> T) -> T {
    let start = std::time::Instant::now();
    let done = work();
    println!("{name}: {:.1?}", start.elapsed());
    done
}

#[test]
fn entries_state_and_queues_do_not_grow_with_shards_times_hosts() {
    let shards =
        std::env::var("SCALE_SHARDS").map_or(2_000, |text| text.parse().expect("SCALE_SHARDS is a number"));
    let mut fleet = Fleet::new(HOSTS - 10, ZONES, shards, 512 << 20);
    let ids = Vec::from_iter(fleet.rates.keys().copied());
    let shares = (1..=ZONES)
        .map(|number| (zone(number), PPM / ZONES as u32))
        .collect();
    let expected = ShardForecast {
        reads_milli: 6_000_000,
        shares,
        ..ShardForecast::default()
    };
    fleet.forecast.shards = ids.iter().map(|id| (*id, expected.clone())).collect();
    fleet.phases.observe(&fleet.forecast, 168);
    fleet.mode = Mode::HomesAndReplicas;
    fleet.poll();
    timed("reaction and relief", || fleet.poll());
    let copy = timed("copy of the state", || fleet.copy());
    for entry in timed("scores", || {
        affinity_entries(&copy.view, &fleet.forecast, &ids, fleet.state.window(), 0)
    }) {
        fleet.apply(entry);
    }
    assert!(ids.iter().all(|id| fleet.state.affinity(*id).is_some()));
    let plan = timed("plan", || {
        fleet.judge(copy, |input, memory| quorum::plan(input, memory))
    });
    fleet.propose(&plan.proposals, "test");

    fleet.join(10);
    timed("balance after ten hosts join", || fleet.rebalance());
    assert!(fleet.state.active_migrations().any(|active| active.kind.copies()));
    let (host, now_ms) = (HostId(50), fleet.now_ms);
    fleet.apply(Command::SetHostState {
        host,
        state: HostState::Down,
        now_ms,
    });
    fleet.apply(Command::DeclareDead { host, now_ms });
    fleet.drain(51);
    let left = timed("backlog", || {
        backlog(&fleet.state, &fleet.readings, Work::default())
    });
    assert_eq!(left[0].1.moves, u64::from(fleet.state.replica_counts()[&host]));
    for _ in 0..3 {
        timed("repair of one host and drain of another", || fleet.repair());
        timed("one step of every migration", || fleet.step());
    }

    let per_shard = timed("checkpoint", || encode_state(&fleet.state)).unwrap().len() / ids.len();
    let (entry, active) = (fleet.entry_bytes_max, fleet.active_max);
    println!(
        "{shards} shards: {per_shard} bytes each; largest entry {entry} bytes; {active} migrations at once"
    );
    assert!(per_shard < 1_500 && entry < 256 << 10 && active as u64 <= 6 * HOSTS);
}
