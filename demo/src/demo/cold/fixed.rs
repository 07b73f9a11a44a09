//! The shards of the best fixed placement.
//!
//! They are the warm start's ranges, except that neighbors with the same best home are joined. That changes
//! no round trip, and spares the rival the cost of shards that it does not need.

use std::collections::BTreeMap;

use ml::{KeyRanges, partition};
use placement::{ShardId, Zone};

use crate::SurvivalGoal;
use crate::demo::Site;
use crate::demo::scenario::Scenario;

pub(super) fn ranges(scenario: &Scenario, shards_max: u32, goal: SurvivalGoal) -> KeyRanges {
    let (loads, zones, sites) = (scenario.training_loads(), scenario.zones.zones(), &scenario.sites);
    let ranges = partition::affinity_aware(&loads, shards_max as usize);
    let latencies = Vec::from_iter(sites.iter().map(|home| {
        Vec::from_iter(
            zones
                .iter()
                .map(|from| latency_micros(scenario, from, home, goal)),
        )
    }));
    let mut costs: BTreeMap<ShardId, Vec<u64>> = BTreeMap::new();
    for (key, load) in &loads {
        let by_home = costs
            .entry(ranges.shard_of(key))
            .or_insert_with(|| vec![0; sites.len()]);
        for (cost, latencies) in by_home.iter_mut().zip(&latencies) {
            *cost += load
                .iter()
                .zip(latencies)
                .map(|(accesses, micros)| accesses * micros)
                .sum::<u64>();
        }
    }
    let best_home = |shard| (0..sites.len()).min_by_key(|home| costs.get(&shard).map(|costs| costs[*home]));
    let homes = Vec::from_iter(ranges.shards().map(best_home));
    let cuts = ranges.splits().iter().zip(homes.windows(2));
    KeyRanges::new(
        cuts.filter(|(_, homes)| homes[0] != homes[1])
            .map(|(key, _)| key.clone())
            .collect(),
    )
}

/// The round trip to the home, and from there to the nearest second voter that the goal allows.
fn latency_micros(scenario: &Scenario, from: &Zone, home: &Site, goal: SurvivalGoal) -> u64 {
    let voters = scenario.sites.iter().filter(|site| match goal {
        SurvivalGoal::Zone => site.zone != home.zone,
        SurvivalGoal::Region => site.region != home.region,
    });
    let micros = |zone| u64::from(scenario.rtt.micros(zone, &home.zone));
    micros(from) + voters.map(|site| micros(&site.zone)).min().unwrap_or(0)
}
