//! The promise of a survival goal: with no rule reported as unmet, a whole zone or region can be lost.

use std::collections::BTreeSet;

use placement::{Admission, Placement, ShardId, Survival, placement_group_target, repairs, unmet_rules};

use super::world::{SimHost, World};

/// The placement state of the host that has applied most.
pub(super) fn newest<T>(world: &World<'_>, read: impl FnOnce(&Placement) -> T) -> Option<T> {
    let running = world.hosts.iter().filter_map(SimHost::host);
    running
        .max_by_key(|host| host.look_at_placement(Placement::applied_index))?
        .look_at_placement(read)
}

/// Whether repair and the rules ask for nothing more. A damaged replica is a failure that has yet to be repaired, even
/// before the controller has logged it.
pub(super) fn is_at_rest(world: &World<'_>) -> bool {
    let rests = |state: &Placement| {
        let now_ms = state.now_ms();
        state.active_migrations().next().is_none()
            && repairs(state, now_ms).is_empty()
            && placement_group_target(state, now_ms).is_none()
    };
    let mut replicas = world.hosts.iter().filter_map(SimHost::replicas);
    newest(world, rests) == Some(true) && !replicas.any(|replicas| replicas.has_damaged_replica())
}

pub(super) fn is_draining(world: &World<'_>) -> bool {
    let drains = |state: &Placement| {
        state
            .hosts()
            .values()
            .any(|host| host.admission == Admission::Draining)
    };
    newest(world, drains) == Some(true)
}

/// The strongest goal that the cluster claims to meet, and the groups that it holds for.
pub(super) fn promise(world: &World<'_>) -> Option<(Survival, BTreeSet<ShardId>)> {
    newest(world, |state| {
        // A host that is down has taken one failure already.
        let is_whole = state
            .hosts()
            .values()
            .all(|host| host.accepts() || host.is_lost());
        let goals = state.intent().goals().iter().map(|(_, goal)| *goal);
        let goal = goals.chain(state.intent().survive()).max();
        let goal = goal.filter(|_| is_whole && unmet_rules(state).is_empty())?;
        // The placement group is only spread as far as the hosts allow.
        let holds = |shard: &&placement::Shard| match shard.id.is_placement() {
            true => state.intent().survive() == Some(goal) || state.survives(shard, goal),
            false => state.rule_of(shard).survive >= Some(goal),
        };
        Some((
            goal,
            state
                .shards()
                .values()
                .filter(holds)
                .map(|shard| shard.id)
                .collect(),
        ))
    })?
}

/// The groups that have a leader, and a majority of their voters on running hosts.
pub(super) fn available(world: &World<'_>) -> BTreeSet<ShardId> {
    let hosts = Vec::from_iter(world.hosts.iter().filter_map(SimHost::host));
    let groups = Vec::from_iter(
        hosts
            .iter()
            .filter_map(|host| host.raft())
            .flat_map(|raft| raft.groups()),
    );
    let running = BTreeSet::from_iter(groups.iter().map(|group| group.replica()));
    let led = groups.iter().filter(|group| {
        group.is_leader()
            && group
                .status()
                .voters
                .iter()
                .all(|voters| voters.intersection(&running).count() * 2 > voters.len())
    });
    led.map(|group| group.id()).collect()
}
