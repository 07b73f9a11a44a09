//! What is put right without a migration: replicas that nobody wants, and those that were never made.

use placement::{
    Action, Command, HostId, HostState, MigrationState, Origin, ProposalKind, ReplicaId, ShardId, strays,
};

use crate::cluster::Cluster;
use crate::controller::Duties;
use crate::interleavings::limits;

const SHARD: ShardId = ShardId(1);

/// What was seen of it is old, and each order would wait for an answer.
#[test]
fn nothing_is_asked_of_a_host_that_is_down() {
    let mut cluster = Cluster::new(4, 4, 1, limits(), 7);
    cluster.round(Duties::Migrations);
    let mut controller = cluster.controller.take().expect("a controller");
    let mut seen = cluster.observe(&mut controller, SHARD);
    let (host, replica) = (HostId(4), ReplicaId(77));
    seen.hosts.get_mut(&host).unwrap().replicas.insert(replica);
    let orphan = Action::DestroyReplica { host, replica };
    assert_eq!(strays(&cluster.placement, &seen), [orphan]);
    cluster.apply(Command::SetHostState {
        host,
        state: HostState::Down,
        now_ms: cluster.now_ms,
    });
    assert_eq!(strays(&cluster.placement, &seen), []);
}

/// A controller of release 0.6 leaves one behind if it aborts a move just before the learner is added.
#[test]
fn a_learner_that_the_log_does_not_know_is_removed() {
    let mut cluster = Cluster::new(4, 4, 1, limits(), 7);
    cluster.round(Duties::Migrations);
    let mut controller = cluster.controller.take().expect("a controller");
    let mut seen = cluster.observe(&mut controller, SHARD);
    assert_eq!(strays(&cluster.placement, &seen), []);
    let replica = ReplicaId(77);
    seen.leader.as_mut().unwrap().membership.learners.insert(replica);
    let removal = Action::RemoveReplica { replica };
    assert_eq!(strays(&cluster.placement, &seen), [removal]);
}

/// Its host was dead when the shard began, and is back.
#[test]
fn a_first_replica_that_was_left_out_is_made() {
    let mut cluster = Cluster::new(3, 3, 1, limits(), 7);
    cluster.assert_comes_to_rest();
    cluster.leave_out(SHARD);
    cluster.assert_comes_to_rest();
    cluster.assert_agreement();
}

/// Otherwise one failure takes the quorum, without which the move cannot end.
#[test]
fn a_voter_that_was_left_out_is_created_during_a_move() {
    let mut cluster = Cluster::new(4, 4, 1, limits(), 7);
    cluster.assert_comes_to_rest();
    let voters = Vec::from_iter(cluster.first().voters());
    let to = (1..=4)
        .map(HostId)
        .find(|host| cluster.first().replica_on(*host).is_none())
        .unwrap();
    let kind = ProposalKind::Move {
        from: voters[1].0,
        to,
        take_home: false,
    };
    cluster.offer(SHARD, kind, Origin::Manual).unwrap();
    let id = cluster.first().active.unwrap();
    let is_copying = (0..20).any(|_| {
        cluster.tick();
        cluster.placement.migrations()[&id].state == MigrationState::CatchingUp
    });
    assert!(is_copying && cluster.first().replica_on(to).is_some());
    let mut controller = cluster.controller.take().expect("a controller");
    for (replica, host) in voters {
        let mut seen = cluster.observe(&mut controller, SHARD);
        // The move creates its destination itself.
        for empty in [host, to] {
            seen.hosts.get_mut(&empty).unwrap().replicas.clear();
        }
        assert_eq!(
            strays(&cluster.placement, &seen),
            [Action::CreateReplica { host, replica }]
        );
    }
}
