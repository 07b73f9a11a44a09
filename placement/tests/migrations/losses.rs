//! A table: each kind of migration, each tick of it, and each replica lost then while its host stays up.

use placement::MigrationKind::{
    self, Add, AddStandby, Home, Merge, Move, Remove, RemoveStandby, Shift, Split,
};
use placement::{Command, HostId, MigrationId, MigrationState, ProposalKind, ReplicaId, ShardId, strays};

use crate::cluster::Cluster;
use crate::geo::{S1, shift};
use crate::interleavings::split;

/// Until a loss is logged: a third of a state's timeout, as with the defaults.
const AUDIT_TICKS: u32 = 4;
const TICKS_MAX: u32 = 40;

/// A cluster with voters on hosts 1, 3 and 5, `ticks` into a migration.
fn begin(kind: MigrationKind, ticks: u32) -> (Cluster, MigrationId) {
    let mut cluster = Cluster::geo(6, 1, 1);
    let standby = HostId(6);
    if matches!(kind, RemoveStandby | Shift | Split | Merge) {
        cluster.complete(S1, ProposalKind::AddStandby { to: standby });
    }
    match kind {
        Merge => cluster.complete(S1, split(cluster.first())),
        Add => cluster.ask(5),
        Remove => {
            cluster.ask(5);
            cluster.settle();
            cluster.ask(3);
        }
        _ => {}
    }
    let shard = cluster.first_shard();
    let (home, on) = (shard.home_host().expect("a home"), |host| {
        shard.replica_on(host).expect("a replica")
    });
    let proposal = match kind {
        Move => Some(ProposalKind::Move {
            from: on(home),
            to: HostId(home.0 + 1),
            take_home: false,
        }),
        Home => Some(ProposalKind::Home {
            to: HostId((home.0 + 2) % 6),
        }),
        AddStandby => Some(ProposalKind::AddStandby { to: standby }),
        RemoveStandby => Some(ProposalKind::RemoveStandby { from: on(standby) }),
        Shift => Some(shift(&shard, &[6, 1, 3])),
        Split => Some(split(&shard)),
        Merge => Some(ProposalKind::Merge { next: ShardId(2) }),
        _ => None,
    };
    match proposal {
        Some(proposal) => cluster.order(&shard, proposal),
        // Repair proposes it.
        None => cluster.tick(),
    }
    let id = cluster.first().active.expect("a migration");
    assert_eq!(cluster.placement.migrations()[&id].kind, kind);
    (0..ticks).for_each(|_| cluster.tick());
    (cluster, id)
}

fn log_missing(cluster: &mut Cluster) {
    for shard in Vec::from_iter(cluster.placement.data_shards().cloned()) {
        let is_missing = |id: &ReplicaId| !cluster.groups[&shard.id].copies.contains_key(id);
        let replicas = shard.replicas.keys().copied().filter(is_missing).collect();
        cluster.apply(Command::SetMissing {
            shard: shard.id,
            replicas,
            now_ms: cluster.now_ms,
        });
    }
}

fn damage(cluster: &mut Cluster, shard: ShardId, lost: ReplicaId) {
    let group = cluster.groups.get_mut(&shard).expect("a group");
    let copy = group.copies.remove(&lost).expect("a copy");
    let disk = cluster.disks.get_mut(&copy.host).expect("a disk");
    disk.replicas.remove(&lost);
    disk.damaged.insert(lost);
}

fn assert_ends_without((mut cluster, id): (Cluster, MigrationId), shard: ShardId, lost: ReplicaId) {
    let voted = cluster.groups[&shard].membership.votes(lost);
    damage(&mut cluster, shard, lost);
    for tick in 0..TICKS_MAX {
        if tick >= AUDIT_TICKS {
            log_missing(&mut cluster);
        }
        cluster.tick();
        let state = cluster.placement.migrations()[&id].state;
        assert!(
            voted || !cluster.groups[&shard].membership.votes(lost),
            "promoted"
        );
        assert!(
            tick <= AUDIT_TICKS || state != MigrationState::Freezing,
            "still frozen"
        );
        if state.is_terminal() {
            return;
        }
    }
    panic!("{:#?}", cluster.trace);
}

#[test]
fn a_migration_ends_whichever_replica_is_lost() {
    for kind in [
        Move,
        Add,
        Remove,
        AddStandby,
        RemoveStandby,
        Shift,
        Home,
        Split,
        Merge,
    ] {
        for ticks in 0..TICKS_MAX {
            let (cluster, id) = begin(kind, ticks);
            let state = cluster.placement.migrations()[&id].state;
            if state.is_terminal() {
                break;
            }
            for (shard, group) in cluster.groups.range(S1..) {
                for lost in group.copies.keys() {
                    println!("{kind:?} in {state:?} after {ticks} ticks: {lost} of {shard}");
                    assert_ends_without(begin(kind, ticks), *shard, *lost);
                }
            }
        }
    }
}

#[test]
fn a_merge_keeps_its_source_while_every_replica_of_the_target_is_lost() {
    let (mut cluster, _) = (0..TICKS_MAX)
        .map(|ticks| begin(Merge, ticks))
        .find(|(cluster, id)| cluster.placement.migrations()[id].state == MigrationState::Dissolving)
        .unwrap();
    for lost in Vec::from_iter(cluster.groups[&S1].copies.keys().copied()) {
        damage(&mut cluster, S1, lost);
    }
    log_missing(&mut cluster);
    (0..TICKS_MAX).for_each(|_| cluster.tick());
    assert_eq!(cluster.groups[&ShardId(2)].copies.len(), 4);
}

/// An empty replica could not apply the merge.
#[test]
fn no_replica_is_created_during_a_merge() {
    for ticks in 0..TICKS_MAX {
        let (mut cluster, id) = begin(Merge, ticks);
        let state = cluster.placement.migrations()[&id].state;
        if state.is_terminal() {
            return assert!(ticks > 1);
        }
        let mut controller = cluster.controller.take().expect("a controller");
        let mut seen = cluster.observe(&mut controller, S1);
        seen.hosts.values_mut().for_each(|host| host.replicas.clear());
        let orders = strays(&cluster.placement, &seen);
        assert_eq!(orders.is_empty(), state != MigrationState::Proposed, "{state:?}");
    }
    panic!("the merge does not end");
}
