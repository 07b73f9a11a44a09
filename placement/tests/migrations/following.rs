//! The planner, the state machine and the migrations together: shards follow their clients, and come to rest.

use placement::planner::quorum::{self, Goals, Phases, QuorumInput};
use placement::planner::{
    Forecast, MoveKind, PPM, PlacementView, PlanCosts, PlanInput, PlanMemory, PlanOptions, RttMatrix,
    ShardForecast,
};
use placement::{Command, HostId, NewHost, RulesChange, ShardId, Survival, Zone};

use crate::cluster::{Cluster, new_host};
use crate::geo::{prefix, survive, voters};

struct Balanced {
    cluster: Cluster,
    memory: PlanMemory,
    phases: Phases,
    shard_bytes: u64,
}

fn zone(number: u64) -> Zone {
    Zone(format!("z{number}"))
}

fn distances() -> RttMatrix {
    let micros = |a: u64, b: u64| {
        if a == b {
            200
        } else {
            1_500 + 40_000 * a.div_ceil(2).abs_diff(b.div_ceil(2)) as u32
        }
    };
    (1..=6)
        .flat_map(|a| (1..=6).map(move |b| (zone(a), zone(b), micros(a, b))))
        .collect()
}

impl Balanced {
    fn new(mut cluster: Cluster, rules: impl IntoIterator<Item = RulesChange>) -> Self {
        for change in rules {
            cluster.change_rules(change).expect("valid rules");
        }
        cluster.settle();
        Self {
            cluster,
            memory: PlanMemory::default(),
            phases: Phases::default(),
            shard_bytes: 1_000,
        }
    }

    /// Plans and carries out windows of writes from some zones; returns the moves. The log must accept them all.
    fn run(&mut self, windows: u32, writes: impl Fn(ShardId) -> Vec<(u64, u32)>) -> Vec<MoveKind> {
        (0..windows).flat_map(|_| self.window(&writes)).collect()
    }

    fn window(&mut self, writes: impl Fn(ShardId) -> Vec<(u64, u32)>) -> Vec<MoveKind> {
        let (state, now_ms) = (&self.cluster.placement, self.cluster.now_ms);
        let expected = |shard: ShardId| {
            let total: u32 = writes(shard).iter().map(|(_, count)| count).sum();
            let shares = writes(shard)
                .into_iter()
                .map(|(from, count)| (zone(from), PPM / total * count))
                .collect();
            (
                shard,
                ShardForecast {
                    writes_milli: u64::from(total) * 1_000,
                    shares,
                    ..ShardForecast::default()
                },
            )
        };
        let window = state.window();
        let forecast = Forecast {
            window,
            model: String::new(),
            shards: state.data_shards().map(|shard| expected(shard.id)).collect(),
        };
        let options = PlanOptions {
            horizon_windows: 8,
            fair_share_max_ppm: None,
            ..PlanOptions::default()
        };
        self.phases.observe(&forecast, options.horizon_windows);
        let bytes = state
            .data_shards()
            .map(|shard| (shard.id, self.shard_bytes))
            .collect();
        let plan = PlanInput {
            placement: &PlacementView::of(state.hosts(), state.shards(), state.active_migrations(), &bytes),
            forecast: &forecast,
            replica_forecast: None,
            rtt: &distances(),
            rules: state.rules(),
            limits: state.limits(),
            costs: &PlanCosts::default(),
            options: &options,
        };
        let plan = quorum::plan(
            &QuorumInput {
                plan,
                goals: &Goals::of(state),
                phases: &self.phases,
            },
            &self.memory,
        );
        for planned in &plan.proposals {
            let response = self.cluster.apply(Command::Propose(planned.proposal(
                "test",
                window,
                now_ms,
                u64::MAX,
            )));
            response
                .into_result()
                .unwrap_or_else(|refusal| panic!("{}: {refusal}", planned.text));
        }
        if !plan.proposals.is_empty() {
            self.cluster.settle();
        }
        self.cluster.apply(Command::CloseWindow { window, now_ms });
        self.memory = plan.memory;
        plan.proposals.iter().map(|planned| planned.kind).collect()
    }

    fn assert_served_from(&self, hosts: [u64; 2]) {
        assert_eq!(self.cluster.first().home_host(), Some(HostId(hosts[0])));
        assert!(voters(self.cluster.first()).is_superset(&hosts.into()));
    }
}

#[test]
fn a_daily_pattern_is_followed_by_shifts_and_its_standbys_go_when_it_ends() {
    let mut world = Balanced::new(Cluster::geo(6, 1, 1), [survive(Survival::Zone)]);
    for from in [1, 3, 5].repeat(4) {
        world.run(4, |_| vec![(from, 100)]);
    }
    for from in [1, 3, 5].repeat(2) {
        let moves = world.run(4, |_| vec![(from, 100)]);
        assert!(matches!(moves[..], [MoveKind::Shift { .. }]), "{moves:?}");
        world.assert_served_from([from, from + 1]);
    }
    world.run(100, |_| vec![(5, 100)]);
    assert_eq!(world.cluster.first().replicas.len(), 3);
    world.assert_served_from([5, 6]);
}

#[test]
fn without_a_goal_the_home_follows_and_the_shard_still_survives_a_region() {
    let mut world = Balanced::new(Cluster::geo(6, 1, 1), []);
    world.run(30, |_| vec![(5, 100)]);
    assert_eq!(world.cluster.first().home_host(), Some(HostId(5)));
    assert!(
        world
            .cluster
            .placement
            .survives(world.cluster.first(), Survival::Region)
    );
}

#[test]
fn a_copy_must_pay_and_fit() {
    for (shard_bytes, writes, follows) in [
        (1 << 29, 1, false),
        (1 << 29, 100, true),
        (1 << 31, 10_000, false),
    ] {
        let mut world = Balanced {
            shard_bytes,
            ..Balanced::new(Cluster::geo(6, 1, 1), [survive(Survival::Zone)])
        };
        world.run(30, |_| vec![(5, writes)]);
        assert_eq!(
            voters(world.cluster.first()).contains(&6),
            follows,
            "{shard_bytes} bytes, {writes} writes"
        );
    }
}

#[test]
fn noise_around_an_even_split_moves_nothing() {
    let mut world = Balanced::new(Cluster::geo(6, 1, 1), [survive(Survival::Zone)]);
    let mut noisy = || [5_100, 4_900].map(|west| world.run(2, |_| vec![(1, west), (5, 10_000 - west)]).len());
    let moves = Vec::from_iter((0..20).flat_map(|_| noisy()));
    assert_eq!(moves[20..], [0; 20]);
}

#[test]
fn a_quiet_window_does_not_move_homes_away_from_their_clients() {
    let mut world = Balanced::new(Cluster::geo(6, 4, 1), [survive(Survival::Zone)]);
    world.run(60, |_| vec![(1, 100)]);
    assert_eq!(world.run(2, |_| Vec::new()), []);
}

#[test]
fn new_hosts_get_their_share_of_replicas_and_homes() {
    let mut world = Balanced::new(Cluster::geo(3, 12, 1), []);
    for number in 4..=6 {
        let host = NewHost {
            address: format!("new-{number}:1"),
            token: number.to_string(),
            ..new_host(number - 3, 6)
        };
        world.cluster.apply(Command::JoinHost {
            host_id: HostId(0),
            host,
            now_ms: 0,
        });
        world.cluster.host_joined(HostId(number));
    }
    world.run(30, |_| Vec::new());
    let state = &world.cluster.placement;
    assert_eq!(Vec::from_iter(state.replica_counts().into_values()), [6; 6]);
    assert!(
        state
            .data_shards()
            .filter(|shard| shard.home_host() > Some(HostId(3)))
            .count()
            >= 3
    );
}

#[test]
fn any_steady_workload_comes_to_rest_under_any_rules() {
    for seed in 0..48 {
        println!("seed {seed}");
        let mut cluster = Cluster::geo(6 + seed % 4, 4, seed);
        let general = RulesChange {
            survive: [None, Some(Survival::Zone), Some(Survival::Region)][seed as usize % 3],
            replication_factor: Some([3, 3, 5][cluster.draw(3) as usize]),
            standbys_max: Some(cluster.draw(4) as u32),
            ..RulesChange::default()
        };
        let pinned = (seed % 5 == 0).then(|| prefix(b"", &["g1", "g2"], (seed % 2 == 0).then_some("g2")));
        let mut world = Balanced::new(cluster, [general].into_iter().chain(pinned));
        for _ in 0..2 {
            let loads = [(); 5]
                .map(|()| [1, 4].map(|first| (first + world.cluster.draw(3), 1 << world.cluster.draw(10))));
            world.run(120, |shard| loads[shard.0 as usize].to_vec());
            assert_eq!(world.run(20, |shard| loads[shard.0 as usize].to_vec()), []);
        }
    }
}
