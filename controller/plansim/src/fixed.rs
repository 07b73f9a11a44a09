//! The best fixed placement: the yardstick that a policy must beat for its moves to be worth anything.
//!
//! It is chosen in hindsight, for the accesses that it is scored on. A home's nearest quorum does not depend on the
//! accesses, so trying each zone as the home finds the optimum. Where space is short, the busiest shards choose first.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ml::WindowCounts;
use placement::planner::{Forecast, PlanOptions, quorum};
use placement::{HostId, Zone};

use super::play::{Settings, World, counted};
use super::score::Score;
use super::trace::Trace;

/// Scores the best fixed placement for `scored`, the sum of the trace's scored windows. `Err`: no cluster can be
/// made of these hosts.
pub fn best_fixed(trace: &Trace, scored: &WindowCounts, settings: &Settings<'_>) -> Result<Score, String> {
    let mut world = World::new(&trace.ranges, &trace.bytes, settings)?;
    let zones = world.zones.clone();
    let zones_of = |voters: &Vec<HostId>| Vec::from_iter(voters.iter().map(|host| &zones[host]));
    // Shards with the same goal have the same choices.
    let mut layouts_by_goal = BTreeMap::new();
    let mut shards = Vec::from_iter(scored.shards.iter().map(|(id, origins)| (*id, counted(origins))));
    shards.sort_by_key(|(_, accesses)| Reverse(accesses.reads + accesses.writes));
    let mut free = world.free_bytes();
    for (id, accesses) in shards {
        if !world.view.shards.contains_key(&id) {
            continue;
        }
        let layouts = layouts_by_goal
            .entry(settings.shard_goals.get(&id))
            .or_insert_with(|| {
                let layouts = world.with_input(&Forecast::default(), &PlanOptions::default(), |input, _| {
                    quorum::nearest_voters(input, id)
                });
                Vec::from_iter(layouts.iter().map(zones_of))
            });
        let shard = &world.view.shards[&id];
        let bytes = i128::from(shard.bytes);
        for (_, host) in shard.voters() {
            *free.entry(host).or_default() += bytes;
        }
        layouts.sort_by_cached_key(|voters| {
            accesses.latency_micros(settings.rtt, voters[0], voters, settings.lease_reads_ppm)
        });
        let mut choices = layouts
            .iter()
            .filter_map(|voters| emptiest_hosts(voters, &zones, &free));
        if let Some(hosts) = choices.find(|hosts| hosts.iter().all(|host| free[host] >= bytes)) {
            world.place_on(id, &hosts, hosts.first().copied());
        }
        for (_, host) in world.view.shards[&id].voters() {
            *free.entry(host).or_default() -= bytes;
        }
    }
    world.serve(scored);
    world.count_violations((trace.windows - trace.from) as u64);
    Ok(world.score)
}

/// A host of its own for each voter, in that voter's zone.
fn emptiest_hosts(
    voters: &[&Zone],
    zones: &BTreeMap<HostId, Zone>,
    free: &BTreeMap<HostId, i128>,
) -> Option<Vec<HostId>> {
    let mut chosen = Vec::new();
    for voter in voters {
        let hosts = zones
            .iter()
            .filter(|(host, zone)| zone == voter && !chosen.contains(*host));
        chosen.push(hosts.map(|(host, _)| *host).max_by_key(|host| free[host])?);
    }
    Some(chosen)
}
