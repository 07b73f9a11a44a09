//! The figures behind a plan, for operators. Nothing here changes the planner's memory.

use super::layout::Layouts;
use super::solve::QuorumInput;
use crate::ids::ShardId;
use crate::planner::cost::micros;
use crate::planner::explain::host_scores;
use crate::planner::loads::Loads;
use crate::planner::memory::Regret;
use crate::planner::topology::{HostIx, Problem};
use crate::planner::{Account, Constraint, Place, PlanMemory};

/// The round trip from a home to its quorum, as a mean over the shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuorumRounds {
    /// With the present voters.
    pub now_micros: u64,
    /// With the nearest voters that survive the loss of a zone.
    pub zone_micros: u64,
}

/// What each place is worth for a shard; `None` if there is no such shard, or its home is not known.
pub fn account(input: &QuorumInput, previous: &PlanMemory, shard: ShardId) -> Option<Account> {
    let (forecast, problem) = (input.plan.forecast, Problem::of(input.plan));
    let layouts = Layouts::of(
        &problem,
        input,
        problem.shards.iter().position(|known| known.id == shard)?,
    );
    let mut memory = previous.observed(input.plan.placement, forecast.window);
    let homes = layouts.choices(memory.shard(shard), Regret::Stays);
    Some(Account {
        shard,
        window: forecast.window,
        model: forecast.model.clone(),
        scores: forecast
            .shards
            .get(&shard)
            .map(|shard| host_scores(&problem.topology, shard))
            .unwrap_or_default(),
        accesses_milli: layouts.shard.demand.accesses_milli,
        home: problem.topology.hosts[layouts.shard.home].0,
        cost_micros: micros(layouts.cost_now()),
        homes: homes.into_iter().map(|choice| choice.place).collect(),
        replicas: new_places(&layouts, input.goals.standbys_max),
    })
}

/// What the survival goal `zone` would save each write.
pub fn quorum_rounds(input: &QuorumInput) -> QuorumRounds {
    let problem = Problem::of(input.plan);
    let loads = Loads::of(&problem);
    let (mut now, mut zone) = (0, 0);
    for (number, shard) in problem.shards.iter().enumerate() {
        let rule = input.goals.rule_under_zone(shard.id);
        let layouts = Layouts::of(&problem, input, number).under(rule);
        let ideal = layouts.ideal_voters(shard.home, &layouts.free_hosts(&loads));
        now += u64::from(layouts.quorum_micros(shard.home, &layouts.voters));
        zone += u64::from(layouts.quorum_micros(shard.home, ideal.as_ref().unwrap_or(&layouts.voters)));
    }
    let shards = problem.shards.len().max(1) as u64;
    QuorumRounds {
        now_micros: now / shards,
        zone_micros: zone / shards,
    }
}

fn new_places(layouts: &Layouts, standbys_max: usize) -> Vec<Place> {
    let (problem, loads) = (layouts.problem, Loads::of(layouts.problem));
    let free = layouts.free_hosts(&loads);
    let mut places =
        Vec::from_iter(
            free.iter()
                .map(|host| match layouts.expansion(*host, &free, standbys_max) {
                    Some(expansion) => expansion.place,
                    None => forbidden(problem, *host, Constraint::Crowded),
                }),
        );
    places.sort_by_key(|place| std::cmp::Reverse(place.gain_micros));
    let others = (0..problem.topology.hosts.len()).filter(|host| !layouts.shard.occupied.contains(host));
    places.extend(others.filter_map(|host| Some(forbidden(problem, host, layouts.exclusion(&loads, host)?))));
    places
}

fn forbidden(problem: &Problem, host: HostIx, constraint: Constraint) -> Place {
    Place {
        host: problem.topology.hosts[host].0,
        replaces: None,
        gain_micros: 0,
        cost_micros: 0,
        regret_micros: 0,
        bar_micros: 0,
        constraint: Some(constraint),
    }
}
