//! Read rules, and the planner of read leases.

use placement::planner::RttMatrix;
use placement::planner::leases::{Growth, LeasePlanner, Served};
use placement::{
    Accepted, Command, HostId, HostState, Keyspace, KeyspaceChange, ProposalKind, ReadRule, Refusal,
    RulesError,
};

use crate::cluster::Cluster;
use crate::geo::S1;
use crate::interleavings::limits;

const ROUND_MS: u64 = 5_000;

impl Cluster {
    fn set_reads(&mut self, prefix: &str, rule: Option<ReadRule>) -> Result<Accepted, Refusal> {
        let (prefix, reason, now_ms) = (prefix.into(), String::new(), self.now_ms);
        self.apply(Command::ChangeReads {
            prefix,
            rule,
            reason,
            now_ms,
        })
        .into_result()
    }

    fn reads_of(&self, key: &str) -> ReadRule {
        self.placement
            .read_rule(self.placement.shard_of_key(key.as_bytes()).expect("a shard"))
    }
}

/// A shard that is led on host 1, with voters on host 3, 80 ms away, and on host 5, 160 ms away.
struct World {
    cluster: Cluster,
    planner: LeasePlanner,
    rtt: RttMatrix,
    growth: Growth,
    decisions: usize,
}

impl World {
    fn new(rule: ReadRule) -> Self {
        let mut cluster = Cluster::geo(6, 1, 1);
        if cluster.first().home_host() != Some(HostId(1)) {
            cluster.complete(S1, ProposalKind::Home { to: HostId(1) });
        }
        cluster.set_reads("", Some(rule)).expect("a valid rule");
        let mut rtt = RttMatrix::default();
        let zone = |host| cluster.placement.hosts()[&HostId(host)].zone.clone();
        for (one, other, micros) in [(1, 3, 80_000), (1, 5, 160_000), (3, 5, 160_000)] {
            rtt.insert_both(zone(one), zone(other), micros);
        }
        Self {
            cluster,
            planner: LeasePlanner::default(),
            rtt,
            growth: Growth::Allowed,
            decisions: 0,
        }
    }

    /// Plays rounds with these reads beside hosts 1, 3 and 5, and returns the holders.
    fn play(&mut self, rounds: u32, reads: [u64; 3], writes: u64) -> Vec<u64> {
        for _ in 0..rounds {
            let placement = &self.cluster.placement;
            let served =
                [(1, reads[0], writes), (3, reads[1], 0), (5, reads[2], 0)].map(|(host, reads, writes)| {
                    Served {
                        host: HostId(host),
                        shard: S1,
                        origin: placement.hosts()[&HostId(host)].zone.clone(),
                        reads,
                        writes,
                    }
                });
            self.planner.observe(placement, &self.rtt, &served, ROUND_MS);
            for (shard, holders) in self.planner.plan(placement, &self.rtt, self.growth) {
                self.cluster.apply(Command::SetHolders {
                    shard,
                    holders,
                    now_ms: 0,
                });
                self.decisions += 1;
            }
        }
        self.cluster
            .placement
            .holders(self.cluster.first())
            .iter()
            .map(|host| host.0)
            .collect()
    }
}

#[test]
fn no_read_rule_is_stored_before_version_6() {
    let mut old = Cluster::new(3, 3, 1, limits(), 1);
    assert!(matches!(
        old.set_reads("", Some(ReadRule::Local)),
        Err(Refusal::VersionTooLow { .. })
    ));
    let version = |reads| {
        let change = KeyspaceChange::Create(Keyspace {
            reads,
            ..Keyspace::named("k")
        });
        Command::ChangeKeyspace { change, now_ms: 0 }.version_required().0
    };
    assert_eq!([None, Some(ReadRule::Index)].map(version), [4, 6]);
}

#[test]
fn a_prefix_gets_leases_only_once_it_has_shards_of_its_own() {
    use ReadRule::{Index, Local};
    let mut cluster = Cluster::geo(6, 1, 1);
    let rules = |cluster: &Cluster| ["a", "b", "bb", "bc", "c"].map(|key| cluster.reads_of(key));
    cluster.complete(S1, ProposalKind::Split { at: "b".into() });
    cluster.set_reads("b", Some(Local)).unwrap();
    assert_eq!(rules(&cluster), [Index; 5]);
    cluster.settle();
    assert_eq!(rules(&cluster), [Index, Local, Local, Local, Index]);
    let version = cluster.placement.version();
    cluster.set_reads("bb", Some(Index)).unwrap();
    assert_eq!(rules(&cluster), [Index; 5]);
    assert_eq!(cluster.placement.routes_since(version).count(), 1);
    cluster.settle();
    assert_eq!(rules(&cluster), [Index, Local, Index, Local, Index]);
    cluster.set_reads("bb", None).unwrap();
    assert_eq!(cluster.reads_of("bb"), Local);
    assert_eq!(
        cluster.set_reads("bb", None),
        Err(Refusal::InvalidRules(RulesError::UnknownPrefix))
    );
}

#[test]
fn without_the_rule_there_is_only_an_estimate() {
    let mut world = World::new(ReadRule::Index);
    assert!(world.play(1, [200, 100, 100], 0).is_empty());
    assert_eq!(world.decisions, 0);
    assert_eq!(
        world.planner.forgone_micros(&world.cluster.placement, &world.rtt),
        Some(80_000 + 20_000 + 40_000)
    );
}

#[test]
fn holders_follow_the_mix_of_reads_and_writes() {
    let mut world = World::new(ReadRule::Local);
    assert_eq!(world.play(2, [100; 3], 3), [3, 5]);
    let outcome = world.planner.outcome(S1);
    assert_eq!(
        (outcome.saved_micros, outcome.lost_micros),
        (100 * 240_000, 3 * 80_000)
    );
    assert_eq!(
        world.play(3, [100; 3], 300),
        [3],
        "the far one delays writes most"
    );
    assert!(world.play(2, [10; 3], 300).is_empty());
    assert!(world.play(2, [100; 3], 0).is_empty(), "the cooldown");
    assert_eq!(world.play(6, [100; 3], 0), [3, 5]);
    assert!(world.play(240, [0; 3], 0).is_empty(), "an idle shard");
}

#[test]
fn holders_outlast_a_controller_and_a_move_but_not_their_host() {
    let mut world = World::new(ReadRule::Local);
    world.growth = Growth::Paused;
    assert!(world.play(1, [100; 3], 0).is_empty());
    world.growth = Growth::Allowed;
    world.play(1, [100; 3], 0);
    (world.planner, world.growth) = (LeasePlanner::default(), Growth::Paused);
    assert_eq!(world.play(3, [0; 3], 0), [3, 5]);
    world.cluster.complete(S1, ProposalKind::Home { to: HostId(3) });
    assert_eq!(world.play(0, [0; 3], 0), [1, 5]);
    world.cluster.apply(Command::SetHostState {
        host: HostId(5),
        state: HostState::Down,
        now_ms: 0,
    });
    assert_eq!(world.play(1, [100; 3], 0), [1]);
}

#[test]
fn every_steady_load_comes_to_rest() {
    let (mut world, counts) = (World::new(ReadRule::Local), [0, 1, 7, 60, 5_000]);
    for load in 0..125 {
        let [near, far, writes] = [load % 5, load / 5 % 5, load / 25].map(|at: usize| counts[at]);
        world.play(300, [10, near, far], writes);
        world.decisions = 0;
        world.play(30, [10, near, far], writes);
        assert_eq!(world.decisions, 0, "{near} and {far} reads, {writes} writes");
    }
}
