//! Debris: replicas that exist without being wanted; and replicas that are wanted and were never made.
//!
//! An order that was delayed until after its migration ended can leave an empty replica behind, or a learner if
//! the controller was of release 0.6. While a shard has no migration under way, everything that the log does
//! not know is debris, because a member enters the log's copy no later than its migration ends. A voter is
//! never debris: the log is then behind the shard, and must not act.
//!
//! A host that was down when a shard began, or when it was split off another, comes back without its replica, and gets an
//! empty one. A replica that has voted or acknowledged anything must never be made anew: whether it has is known to its
//! host alone, which refuses then.

use super::actions::Action;
use super::observation::Observation;
use crate::ids::ReplicaId;
use crate::migration::{Migration, MigrationKind, MigrationState, Placed};
use crate::model::{Predecessor, Shard};
use crate::state::Placement;

/// Orders that clear a shard's debris away and make what it lacks; during a migration, only for replicas that it
/// may need.
pub fn strays(placement: &Placement, observation: &Observation) -> Vec<Action> {
    let Some(shard) = placement
        .shard(observation.shard)
        .filter(|shard| shard.is_established())
    else {
        return Vec::new();
    };
    let wanting = wanting(placement, shard, observation);
    let create = |made| creation(placement, shard, made);
    let active = shard.active.and_then(|id| placement.migration(id));
    match active.filter(|migration| migration.state != MigrationState::Proposed) {
        // A split waits for replicas that are made of those of this shard, so these are made first.
        Some(split) if split.kind == MigrationKind::Split && split.shard == shard.id => {
            wanting.filter_map(create).collect()
        }
        // Without a quorum, a move can neither finish nor abort.
        Some(migration) if keeps_voters(migration.kind) => {
            let voters = wanting.filter(|made| shard.is_voter(made.replica));
            voters.filter_map(create).collect()
        }
        Some(_) => Vec::new(),
        None => {
            let debris = debris(placement, shard, observation);
            debris.into_iter().chain(wanting.filter_map(create)).collect()
        }
    }
}

/// Whether all recorded voters should exist throughout a migration of this kind.
fn keeps_voters(kind: MigrationKind) -> bool {
    use MigrationKind::{Add, AddStandby, Home, Merge, Move, Recover, Remove, RemoveStandby, Shift, Split};
    match kind {
        Move | Add | Remove | Home | AddStandby | RemoveStandby | Shift => true,
        Split | Merge | Recover => false,
    }
}

/// What nobody wants; nothing while the leader is not known. What was seen of a host that is not up is old, and nobody there
/// would answer.
fn debris(placement: &Placement, shard: &Shard, observation: &Observation) -> Vec<Action> {
    let Some(leader) = observation.current_leader(shard) else {
        return Vec::new();
    };
    let membership = &leader.membership;
    if !membership.is_uniform() {
        return Vec::new();
    }
    let unknown = |replica: &&ReplicaId| !shard.replicas.contains_key(replica);
    let learners = membership
        .learners
        .iter()
        .filter(unknown)
        .map(|replica| Action::RemoveReplica { replica: *replica });
    // Only what no membership has may be destroyed (I5); a stray learner goes in two rounds.
    let hosts = observation.hosts.iter();
    let answering = hosts.filter(|(host, _)| placement.is_up(**host));
    // What a host has fenced by itself may be the last copy of keys that another shard lacks.
    let held = answering.flat_map(|(host, view)| {
        let is_retired = |id: &ReplicaId| view.fenced.get(id).is_some_and(|fenced| fenced.migration.0 == 0);
        view.replicas
            .iter()
            .filter(move |id| !is_retired(id))
            .map(move |id| (*host, id))
    });
    let orphans = held.filter(|(_, replica)| unknown(replica) && !membership.has(**replica));
    let is_adopting = || placement.unconfirmed_shards().next().is_some();
    let orphans =
        orphans.filter(|(_, replica)| crate::Era::of(**replica) == placement.era() || !is_adopting());
    let orphans = orphans.map(|(host, replica)| Action::DestroyReplica {
        host,
        replica: *replica,
    });
    learners.chain(orphans).collect()
}

/// Members that their hosts lack. No leader is needed: there may be none before they are made.
fn wanting<'a>(
    placement: &'a Placement,
    shard: &'a Shard,
    observation: &'a Observation,
) -> impl Iterator<Item = Placed> + 'a {
    let members = shard.replicas.iter().map(|(replica, known)| Placed {
        replica: *replica,
        host: known.host,
    });
    members.filter(move |made| placement.is_up(made.host) && observation.lacks(*made))
}

/// The order that creates a member.
///
/// A host that passed a split in a snapshot never makes its replica by itself; as long as it may, it refuses. Where it is
/// not known what a split made a replica of, none is made: it would be in the way of the one with the data.
fn creation(placement: &Placement, shard: &Shard, made: Placed) -> Option<Action> {
    let may_be_empty = shard.began_empty() && !shard.id.is_placement();
    let Placed { replica, host } = made;
    let known = shard.predecessors.get(&replica).copied();
    match known.or_else(|| by_split(placement, made)) {
        Some(of) => Some(Action::CreateSuccessor {
            shard: shard.id,
            of,
            made,
        }),
        None => may_be_empty.then_some(Action::CreateReplica { host, replica }),
    }
}

/// What a replica was made of, of a split that is still remembered: shards that began before they kept it themselves.
fn by_split(placement: &Placement, made: Placed) -> Option<Predecessor> {
    let migrations = placement.migrations().values();
    let mut successors = migrations.flat_map(Migration::successors);
    successors.find_map(|(placed, of)| (placed == made).then_some(of))
}
