//! The layouts that a shard could have if copies were free: a yardstick for plans.

use super::layout::Layouts;
use super::solve::QuorumInput;
use crate::ids::{HostId, ShardId};
use crate::planner::topology::Problem;

/// For a home in each zone, the voters with the nearest quorum that the shard's rule allows. The home comes first.
/// Empty if there is no such shard, or its home is not known. The hosts' space and health are not considered.
pub fn nearest_voters(input: &QuorumInput, shard: ShardId) -> Vec<Vec<HostId>> {
    let problem = Problem::of(input.plan);
    let Some(number) = problem.shards.iter().position(|known| known.id == shard) else {
        return Vec::new();
    };
    let layouts = Layouts::of(&problem, input, number);
    let hosts = Vec::from_iter(0..problem.topology.hosts.len());
    let mut homes = hosts.clone();
    homes.retain(|host| layouts.rule.allows_home(&layouts.host(*host).region));
    homes.sort_by_key(|host| problem.topology.zone_of(*host));
    homes.dedup_by_key(|host| problem.topology.zone_of(*host));
    homes
        .into_iter()
        .filter_map(|home| layouts.voters_around(home, &hosts))
        .map(|voters| voters.into_iter().map(|host| layouts.id_of(host)).collect())
        .collect()
}
