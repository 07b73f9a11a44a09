//! What served accesses have waited for distance, and what they would have waited under other layouts.
//!
//! An access pays the round trip to the host that served it, and the home's round to its quorum unless it asked none.
//! A write also waits for the holders of read leases. The layouts to compare with have the nearest voters that the
//! shard's rule allows, and each client's best zone of their region, so a saving against them is not overstated.
//!
//! Left out: disks, queues, retries, and the way from a zone whose distances are not known.

use std::collections::{BTreeMap, BTreeSet};

use super::measured::quorum_micros;
use super::rtt::RttMatrix;
use crate::{Host, HostId, HostState, Placement, Region, Shard, ShardId, ShardRule, Survival, Zone};

/// Accesses by what they wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mix {
    /// Writes.
    pub writes: u64,
    /// Reads for which the home asks a quorum.
    pub quorum_reads: u64,
    /// Reads that the home answers alone.
    pub home_reads: u64,
    /// Reads that the nearest voter may answer alone.
    pub near_reads: u64,
}

/// What one host has served of a shard for one zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedMix<'a> {
    /// The shard.
    pub shard: ShardId,
    /// The serving host.
    pub host: HostId,
    /// The shard's home at that time.
    pub home: HostId,
    /// The clients' zone.
    pub origin: &'a Zone,
    /// Their accesses.
    pub mix: Mix,
}

/// Accesses, and the sums of their waits in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waits {
    /// How many.
    pub accesses: u64,
    /// As they were served.
    pub actual_micros: u64,
    /// With the same homes, and `zone` in place of the default survival goal.
    pub zone_goal_micros: u64,
    /// With every home in one region, for each region. A shard that is there already, or may not be, stays as it is.
    pub one_region_micros: BTreeMap<Region, u64>,
}

/// A home with its voters, and the voters that a write waits for beside the quorum.
struct Seat<'a> {
    home: &'a Host,
    voters: Vec<&'a Host>,
    holders: Vec<&'a Host>,
}

/// All that the other layouts of a shard depend on.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kind<'a> {
    survive: Option<Survival>,
    regions: Option<&'a BTreeSet<Region>>,
    /// Where reads have a lease, the home's region included; empty without holders.
    leased: BTreeSet<&'a Region>,
}

/// The accesses to all shards of one kind, and their actual wait, by the clients' zone and the home's region.
type Group<'a> = BTreeMap<(&'a Zone, &'a Region), (Mix, u64)>;

struct Pricing<'a> {
    state: &'a Placement,
    rtt: &'a RttMatrix,
    known_zones: BTreeSet<&'a Zone>,
    hosts: Vec<&'a Host>,
    /// The results of [`Self::seat_at`].
    seats: BTreeMap<(HostId, Kind<'a>), Seat<'a>>,
}

/// Prices accesses by their clients' region; `None` stands for zones without hosts.
pub fn price_waits<'a>(
    state: &'a Placement,
    rtt: &'a RttMatrix,
    served: &[ServedMix<'a>],
) -> BTreeMap<Option<Region>, Waits> {
    let members = state.hosts().values();
    let mut pricing = Pricing {
        state,
        rtt,
        known_zones: rtt.zones().collect(),
        hosts: members.filter(|host| host.state != HostState::Removed).collect(),
        seats: BTreeMap::new(),
    };
    // Like the SDK, take a zone's region from its first host.
    let zones = BTreeMap::from_iter(pricing.hosts.iter().rev().map(|host| (&host.zone, *host)));
    let region_of = |origin: &Zone| zones.get(origin).map(|host| host.region.clone());
    let (mut waits, mut groups) = (BTreeMap::<_, Waits>::new(), BTreeMap::<_, Group>::new());
    for row in served {
        let (Some(shard), Some(host), Some(home)) =
            (state.shard(row.shard), state.host(row.host), state.host(row.home))
        else {
            continue;
        };
        let kind = Kind::of(state, shard);
        let (actual, zone_goal) = pricing.as_served(shard, &kind, [host, home], row);
        let sums = waits.entry(region_of(row.origin)).or_default();
        sums.accesses += row.mix.accesses();
        sums.actual_micros += actual;
        sums.zone_goal_micros += zone_goal;
        let group = groups.entry(kind).or_default();
        let (mix, micros) = group.entry((row.origin, &home.region)).or_default();
        mix.add(row.mix);
        *micros += actual;
    }
    for (kind, group) in &groups {
        for (&(origin, home_region), &(mix, actual)) in group {
            let mut least = BTreeMap::<&Region, u64>::new();
            for home in zones.values() {
                let micros = match home.region != *home_region && kind.rule().allows(&home.region) {
                    true => pricing.with_home_at(home, kind, origin, mix),
                    false => actual,
                };
                let known = least.entry(&home.region).or_insert(micros);
                *known = micros.min(*known);
            }
            let sums = &mut waits.entry(region_of(origin)).or_default().one_region_micros;
            for (region, micros) in least {
                *sums.entry(region.clone()).or_default() += micros;
            }
        }
    }
    waits
}

/// The shards that outlive any one region's loss now, and would not have to under the goal `zone`. `None` once a goal is set.
pub fn zone_exposed_shards(state: &Placement) -> Option<u64> {
    let is_exposed =
        |shard: &&Shard| takes_cluster_goal(state, shard) && state.survives(shard, Survival::Region);
    let count = || state.data_shards().filter(is_exposed).count() as u64;
    state.intent().survive().is_none().then(count)
}

fn takes_cluster_goal(state: &Placement, shard: &Shard) -> bool {
    state.rule_of(shard).survive.is_none() && !state.is_shared_directory(shard)
}

impl Mix {
    /// Of all kinds.
    pub fn accesses(self) -> u64 {
        self.writes + self.quorum_reads + self.home_reads + self.near_reads
    }

    fn add(&mut self, other: Self) {
        self.writes += other.writes;
        self.quorum_reads += other.quorum_reads;
        self.home_reads += other.home_reads;
        self.near_reads += other.near_reads;
    }
}

impl<'a> Kind<'a> {
    fn of(state: &'a Placement, shard: &'a Shard) -> Self {
        let (rule, mut leased) = (state.rule_of(shard), state.holders(shard));
        leased.extend(shard.home_host().filter(|_| !leased.is_empty()));
        let leased = leased.into_iter().filter_map(|host| state.host(host));
        Self {
            survive: rule.survive,
            regions: rule.regions,
            leased: leased.map(|host| &host.region).collect(),
        }
    }

    fn rule(&self) -> ShardRule<'a> {
        ShardRule {
            survive: self.survive,
            regions: self.regions,
            home: None,
        }
    }
}

impl<'a> Pricing<'a> {
    /// The actual wait, and that under the goal `zone`.
    fn as_served(
        &mut self,
        shard: &'a Shard,
        kind: &Kind<'a>,
        [host, home]: [&'a Host; 2],
        row: &ServedMix,
    ) -> (u64, u64) {
        let (state, rtt, mix) = (self.state, self.rtt, row.mix);
        let hosts = |ids: Vec<HostId>| ids.into_iter().filter_map(|id| state.host(id)).collect();
        let rounds = match shard.home_host() == Some(home.id) {
            true => {
                let (voters, holders) = (hosts(shard.voter_hosts()), hosts(state.holders(shard)));
                Seat {
                    home,
                    voters,
                    holders,
                }
                .rounds_micros(rtt, mix)
            }
            // Its voters may have left with it.
            false => self.seat_at(home, kind).rounds_micros(rtt, mix),
        };
        let relayed = if host.id == home.id { 0 } else { mix.quorum_reads };
        let way = mix.accesses() * self.way_micros(row.origin, host)
            + relayed * u64::from(rtt.micros(&host.zone, &home.zone));
        if !takes_cluster_goal(state, shard) {
            return (way + rounds, way + rounds);
        }
        let zonal = Kind {
            survive: Some(Survival::Zone),
            ..kind.clone()
        };
        (
            way + rounds,
            way + self.seat_at(home, &zonal).rounds_micros(rtt, mix),
        )
    }

    fn with_home_at(&mut self, home: &'a Host, kind: &Kind<'a>, origin: &Zone, mix: Mix) -> u64 {
        let rtt = self.rtt;
        let seat = self.seat_at(home, kind);
        let (rounds, voters) = (seat.rounds_micros(rtt, mix), seat.voters.clone());
        let nearest = voters.iter().map(|voter| self.way_micros(origin, voter)).min();
        (mix.accesses() - mix.near_reads) * self.way_micros(origin, home)
            + mix.near_reads * nearest.unwrap_or(0)
            + rounds
    }

    fn way_micros(&self, origin: &Zone, to: &Host) -> u64 {
        match self.known_zones.contains(origin) {
            true => self.rtt.micros(origin, &to.zone).into(),
            false => 0,
        }
    }

    /// Adds the nearest of the voters that fit the rule best, one at a time.
    fn seat_at(&mut self, home: &'a Host, kind: &Kind<'a>) -> &Seat<'a> {
        let (rule, wanted) = (kind.rule(), self.state.rules().replication_factor as usize);
        self.seats.entry((home.id, kind.clone())).or_insert_with(|| {
            let mut voters = vec![home];
            while voters.len() < wanted {
                let rank = |host: &&'a Host| {
                    let labels = voters.iter().chain([host]).map(|it| (&it.zone, &it.region));
                    (
                        rule.misfit(labels, wanted),
                        self.rtt.micros(&home.zone, &host.zone),
                    )
                };
                let free = self
                    .hosts
                    .iter()
                    .copied()
                    .filter(|host| voters.iter().all(|it| it.id != host.id));
                let Some(next) = free.min_by_key(rank) else { break };
                voters.push(next);
            }
            let holds = |host: &&Host| host.region != home.region && kind.leased.contains(&host.region);
            let holders = voters.iter().copied().filter(holds).collect();
            Seat {
                home,
                voters,
                holders,
            }
        })
    }
}

impl Seat<'_> {
    /// What the accesses wait at the home for other hosts.
    fn rounds_micros(&self, rtt: &RttMatrix, mix: Mix) -> u64 {
        let zones = Vec::from_iter(self.voters.iter().map(|host| &host.zone));
        let quorum = quorum_micros(rtt, &self.home.zone, &zones);
        let holders = self
            .holders
            .iter()
            .map(|host| rtt.micros(&self.home.zone, &host.zone));
        mix.quorum_reads * u64::from(quorum) + mix.writes * u64::from(holders.fold(quorum, u32::max))
    }
}
