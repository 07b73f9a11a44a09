//! Growing, shrinking and hot shards with default limits, from a cluster's first window on. Times are simulated.

use placement::{Command, HostId, Origin, Proposal, ProposalKind, Reasons, Shard, ShardId, Work, backlog};

use crate::fleet::Fleet;
use crate::following::zone;

impl Fleet {
    /// A sum over the shards for each accepting host.
    fn by_host(&self, measure: impl Fn(&Shard, HostId) -> Option<u64>) -> Vec<u64> {
        let hosts = self.state.hosts().values().filter(|host| host.accepts());
        hosts
            .map(|host| {
                self.state
                    .data_shards()
                    .filter_map(|shard| measure(shard, host.id))
                    .sum()
            })
            .collect()
    }

    fn bytes(&self) -> Vec<u64> {
        self.by_host(|shard, host| {
            shard
                .replica_on(host)
                .map(|_| self.readings.shard_bytes[&shard.id])
        })
    }

    fn served(&self) -> Vec<u64> {
        self.by_host(|shard, host| (shard.home_host() == Some(host)).then(|| self.rates[&shard.id]))
    }

    fn assert_rests_for(&mut self, seconds: u64) {
        let version = self.state.version();
        self.run(seconds);
        assert_eq!(
            self.state.version(),
            version,
            "{:?}",
            self.state.migrations().last_key_value()
        );
    }
}

#[track_caller]
fn assert_even(loads: &[u64]) {
    let mean = loads.iter().sum::<u64>() / loads.len() as u64;
    assert!(
        loads.iter().all(|load| load.abs_diff(mean) <= mean / 4),
        "{loads:?}"
    );
}

#[test]
fn three_hosts_grow_to_nine_and_shrink_again() {
    for (zones, shards) in [(9, 64), (9, 85), (9, 128), (3, 85), (1, 85)] {
        println!("{zones} zones, {shards} shards");
        let mut fleet = Fleet::new(3, zones, shards, 32 << 20);
        fleet.gather_homes();
        fleet.run(20);
        let needed = fleet.bytes().iter().sum::<u64>() * 2 / 3;
        fleet.join(6);
        fleet.run(240);
        let percent = [fleet.copied_bytes, fleet.estimate_max.bytes].map(|bytes| bytes * 100 / needed);
        println!(
            "copied and estimated: {percent:?} %; served: {:?}",
            fleet.served()
        );
        assert_even(&fleet.bytes());
        assert_even(&fleet.served());
        assert!(percent.iter().all(|percent| (70..=130).contains(percent)));
        fleet.assert_rests_for(10);
        (4..=9).for_each(|host| fleet.drain(host));
        fleet.run(180);
        assert!(
            fleet
                .state
                .replica_counts()
                .into_values()
                .skip(3)
                .all(|count| count == 0)
        );
        assert_even(&fleet.served());
    }
}

#[test]
fn homes_that_belong_in_one_zone_spread_over_its_new_hosts() {
    let mut fleet = Fleet::new(3, 3, 36, 32 << 20);
    fleet.origin = zone(1);
    fleet.gather_homes();
    fleet.join(6);
    fleet.run(200);
    assert_even(&fleet.bytes());
    assert_eq!(fleet.served().iter().step_by(3).sum::<u64>(), 36 * 20);
}

#[test]
fn balance_does_not_undo_an_operators_move_at_once() {
    let mut fleet = Fleet::new(3, 3, 3, 64 << 20);
    let (shard, to) = (ShardId(1), HostId(2));
    fleet.apply(Command::Propose(Proposal {
        shard,
        kind: ProposalKind::Home { to },
        basis: fleet.state.shards()[&shard].epoch,
        origin: Origin::Manual,
        expires_ms: u64::MAX,
        reasons: Reasons::default(),
        window: fleet.state.window(),
        now_ms: 0,
    }));
    fleet.run(60);
    assert_eq!(fleet.state.shards()[&shard].home_host(), Some(to));
    assert_even(&fleet.served());
}

#[test]
fn a_host_with_2048_small_replicas_is_drained_in_five_minutes_with_a_short_queue() {
    let mut fleet = Fleet::new(3, 4, 2_048, 4_096);
    fleet.rates.clear();
    fleet.join(1);
    fleet.drain(3);
    let left =
        |fleet: &Fleet| backlog(&fleet.state, &fleet.readings, Work::default()).map(|(_, work)| work.moves);
    assert_eq!(left(&fleet), [0, 2_048, 0]);
    while left(&fleet) != [0; 3] {
        assert!(fleet.now_ms < 300_000, "{:?}", left(&fleet));
        fleet.run(5);
    }
    println!("drained after {} ms", fleet.now_ms);
    assert!(fleet.active_max <= 2 * (64 + 16) + 1, "{}", fleet.active_max);
}

#[test]
fn hot_homes_leave_a_busy_host_and_their_clients_zone_does_not_draw_them_back() {
    for hosts in [3, 6] {
        let mut fleet = Fleet::new(3, 3, 12, 4_096);
        fleet.origin = zone(1);
        fleet.gather_homes();
        fleet.join(hosts - 3);
        fleet.run(20);
        assert_eq!(fleet.served()[0], 12 * 20, "it is not busy");
        fleet.rates.values_mut().for_each(|per_s| *per_s = 2_000);
        fleet.run(30);
        assert_even(&fleet.served());
        fleet.assert_rests_for(1_000);
    }
}
