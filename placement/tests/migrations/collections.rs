//! Collections: their slots, and the splits, merges and rules that they forbid.

use placement::CollectionChange::{Create, Delete, Refresh, Rehome};
use placement::{
    Accepted, CollectionChange, CollectionError, Collections, Command, HostId, Origin, ProposalKind, Refusal,
    RulesError, SavedPolicy, Shard, unmet_rules,
};

use crate::cluster::Cluster;
use crate::geo::prefix;
use crate::interleavings::limits;

impl Cluster {
    fn with_users(hosts: u64) -> Self {
        let mut cluster = Self::geo(hosts, 1, 1);
        cluster
            .change_collection(Create("users".into()))
            .expect("it is accepted");
        cluster
    }

    fn change_collection(&mut self, change: CollectionChange) -> Result<Accepted, Refusal> {
        let now_ms = self.now_ms;
        let response = self.apply(Command::ChangeCollection { change, now_ms });
        self.settle();
        response.into_result()
    }

    fn slot_shard(&self, slot: usize) -> Shard {
        let range = Collections::slot_range("users", slot);
        let shard = self.placement.native_shards().find(|shard| shard.range == range);
        shard.expect("the slot is split off").clone()
    }

    /// The region that leads each slot.
    fn slot_homes(&self) -> Vec<&str> {
        let (_, slots) = self.placement.collections().iter().next().expect("a collection");
        Vec::from_iter(slots.iter().enumerate().map(|(number, slot)| {
            let home = &self.placement.hosts()[&self.slot_shard(number).home_host().expect("a home")];
            if slot.is_closed {
                "closed"
            } else {
                home.region.0.as_str()
            }
        }))
    }
}

#[test]
fn slots_follow_new_regions_failovers_and_rules() {
    let mut cluster = Cluster::with_users(6);
    assert_eq!(cluster.slot_homes(), ["g1", "g2", "g3"]);

    cluster.add_host_in("a");
    assert!(cluster.placement.has_outdated_slots());
    cluster.change_collection(Refresh).unwrap();
    let (name, home) = ("users".into(), "g3".into());
    cluster.change_collection(Rehome { name, slot: 0, home }).unwrap();
    assert_eq!(cluster.slot_homes(), ["g3", "g2", "g3", "a"]);

    cluster
        .change_rules(prefix(b"users/", &["g1", "g2"], None))
        .unwrap();
    cluster.change_collection(Refresh).unwrap();
    assert_eq!(cluster.slot_homes(), ["g1", "g2", "closed", "closed"]);
    assert!(
        cluster
            .slot_shard(2)
            .replicas
            .values()
            .all(|replica| replica.host.0 <= 4)
    );
    assert!(!cluster.placement.has_outdated_slots());
    assert!(unmet_rules(&cluster.placement).is_empty());
}

#[test]
fn an_entitys_own_shard_follows_its_region_within_the_rules() {
    use placement::OwnShardChange::{Arrive, Release, Reserve, Send};
    let mut cluster = Cluster::with_users(6);
    let survive = Some(placement::Survival::Zone);
    let goal = placement::RulesChange {
        survive,
        ..Default::default()
    };
    cluster.change_rules(goal).unwrap();
    let change = |cluster: &mut Cluster, change| {
        let (name, id) = ("users".into(), "acme".into());
        cluster
            .change_collection(CollectionChange::OwnShard {
                name,
                slot: 0,
                id,
                change,
            })
            .unwrap();
    };
    let own_shard = |cluster: &Cluster| {
        let mut shards = cluster.placement.native_shards();
        shards
            .find(|it| cluster.placement.own_shard(it).is_some())
            .expect("it is split off")
            .clone()
    };
    // The home's region, and the number of voters in `region`.
    let place = |cluster: &Cluster, region: &str| {
        let (shard, hosts) = (own_shard(cluster), cluster.placement.hosts());
        let there = shard
            .voters()
            .filter(|(_, host)| hosts[host].region.0 == region)
            .count();
        (hosts[&shard.home_host().unwrap()].region.0.clone(), there)
    };
    change(&mut cluster, Reserve);
    for (slot, region) in [(1, "g2"), (2, "g3")] {
        change(&mut cluster, Send(slot));
        assert_eq!(place(&cluster, region), (region.to_owned(), 2));
        let own = cluster.placement.own_shards().next().unwrap();
        assert!(cluster.placement.has_arrived(own));
        change(&mut cluster, Arrive);
    }
    let (shard, mut shards) = (own_shard(&cluster), cluster.placement.native_shards());
    let rest = shards
        .find(|it| Some(&it.range.start) == shard.range.end.as_ref())
        .unwrap()
        .clone();
    drop(shards);
    assert_eq!(cluster.placement.rule_of(&rest).home, Some(&"g1".into()));
    let merge = ProposalKind::Merge { next: rest.id };
    assert_eq!(
        cluster.offer(shard.id, merge, Origin::Manual),
        Err(Refusal::RuleBound)
    );

    let (name, home) = ("users".into(), "g2".into());
    cluster.change_collection(Rehome { name, slot: 2, home }).unwrap();
    assert_eq!(place(&cluster, "g2").0, "g2");
    cluster
        .change_rules(prefix(b"users/", &["g1", "g2"], None))
        .unwrap();
    cluster.change_collection(Refresh).unwrap();
    assert_eq!(place(&cluster, "g3").1, 0);

    let reserved_ms = cluster.placement.own_shards().next().unwrap().reserved_ms;
    for (seen_ms, left) in [(reserved_ms + 1, 1), (reserved_ms, 0)] {
        change(&mut cluster, Release(seen_ms));
        assert_eq!(cluster.placement.own_shards().count(), left);
    }
    assert!(!cluster.placement.is_bound(&shard.range.start));
}

#[test]
fn a_copy_for_balance_gives_way_to_an_entity_on_its_way() {
    use placement::OwnShardChange::{Reserve, Send};
    let mut cluster = Cluster::with_users(6);
    let slot = cluster.slot_shard(0);
    // Hosts 1 and 2 share a region, and so on.
    let (from, host) = slot
        .voters()
        .find(|(_, host)| Some(*host) != slot.home_host())
        .unwrap();
    let to = HostId(if host.0 % 2 == 0 { host.0 - 1 } else { host.0 + 1 });
    let kind = ProposalKind::Move {
        from,
        to,
        take_home: false,
    };
    cluster.offer(slot.id, kind, Origin::Balance).unwrap();
    let migration = cluster.placement.shard(slot.id).unwrap().active;
    let obstacles = [Reserve, Send(1)].map(|change| {
        let (name, id, now_ms) = ("users".into(), "acme".into(), cluster.now_ms);
        let change = CollectionChange::OwnShard {
            name,
            slot: 0,
            id,
            change,
        };
        cluster.apply(Command::ChangeCollection { change, now_ms });
        let own = cluster.placement.own_shards().next().unwrap();
        cluster.placement.obstacle_to(own)
    });
    assert_eq!(obstacles, [None, Some(migration.unwrap())]);
}

#[test]
fn nothing_undoes_a_slot_or_divides_an_entity() {
    let mut cluster = Cluster::with_users(6);
    let (first, next) = (cluster.slot_shard(0), cluster.slot_shard(1).id);
    let (marker, key) = (b"users/at/000/x".to_vec(), b"users/at/000/x\0k".to_vec());
    for (kind, refusal) in [
        (ProposalKind::Merge { next }, Refusal::RuleBound),
        (
            ProposalKind::Home { to: HostId(3) },
            Refusal::HomeRegionForbidden(HostId(3)),
        ),
        (
            ProposalKind::Split { at: key.clone() },
            CollectionError::DividesEntity(marker.clone()).into(),
        ),
    ] {
        assert_eq!(cluster.offer(first.id, kind, Origin::Manual), Err(refusal));
    }
    let (splitting, mut range) = (cluster.placement.splitting(), first.range);
    range.start = splitting.split_key(&range, key.clone()).unwrap();
    range.end = splitting.split_key(&range, key.clone());
    assert_eq!(
        (&range.start, range.end.as_deref()),
        (&marker, Some(&b"users/at/000/x\x01"[..]))
    );
    assert_eq!(splitting.split_key(&range, key), None);

    let partial = || prefix(b"users/eu-", &["g1", "g2"], None);
    let within = Err(Refusal::InvalidRules(RulesError::WithinCollection(
        "users".into(),
    )));
    assert_eq!(cluster.change_rules(partial()), within);
    cluster.change_collection(Delete("users".into())).unwrap();
    cluster.change_rules(partial()).unwrap();
    assert_eq!(cluster.change_collection(Create("users".into())), within);
}

#[test]
fn a_restore_keeps_the_numbers_of_slots() {
    let policy = Box::new(SavedPolicy::of(&Cluster::with_users(6).placement));
    let mut cluster = Cluster::geo(4, 1, 1);
    cluster.add_host_in("a");
    cluster
        .apply(Command::RestorePolicy { policy, now_ms: 0 })
        .into_result()
        .unwrap();
    cluster.settle();
    assert_eq!(cluster.slot_homes(), ["g1", "g2", "closed", "a"]);
}

#[test]
fn invalid_changes_are_refused() {
    let early = Cluster::new(3, 3, 1, limits(), 1).change_collection(Create("users".into()));
    assert!(matches!(early, Err(Refusal::VersionTooLow { .. })));
    let mut cluster = Cluster::with_users(4);
    let (name, home) = ("users".into(), "g1".into());
    for (change, error) in [
        (Create(String::new()), CollectionError::Name),
        (Create("a/b".into()), CollectionError::Name),
        (Create("a".repeat(65)), CollectionError::Name),
        (Create("users".into()), CollectionError::Exists("users".into())),
        (Delete("x".into()), CollectionError::Unknown("x".into())),
        (Rehome { name, slot: 2, home }, CollectionError::NoSlot),
    ] {
        assert_eq!(cluster.change_collection(change), Err(error.into()));
    }
}

#[test]
fn an_undone_deletion_keeps_the_numbers_of_slots() {
    let mut cluster = Cluster::with_users(4);
    cluster.add_host_in("a");
    cluster.change_collection(Refresh).unwrap();
    let before = cluster.placement.collections().clone();
    cluster.change_collection(Delete("users".into())).unwrap();
    cluster.change_collection(before.reinstatement("users")).unwrap();
    assert_eq!(*cluster.placement.collections(), before);
}

#[test]
fn a_key_is_in_the_slot_whose_range_contains_it() {
    let cluster = Cluster::with_users(6);
    for number in ["", "00", "000", "001", "002", "003", "010", "100", "+01", "00a"] {
        for rest in ["", ".", "/", "/x\0k", "0"] {
            let key = format!("users/at/{number}{rest}");
            let slot = (0..3).find(|slot| Collections::slot_range("users", *slot).contains(key.as_bytes()));
            let found = cluster.placement.collections().slot_at(key.as_bytes());
            assert_eq!(found, slot.map(|slot| ("users", slot)), "{key:?}");
        }
    }
}
