//! The cluster version and the placement rules.

use placement::{
    ClusterVersion, Command, HostId, Origin, ProposalKind, Refusal, RulesChange, RulesError, Survival, Unmet,
    encode_state, unmet_rules,
};

use crate::cluster::{Cluster, new_host};
use crate::geo::{S1, prefix, raise, shift, survive, voters};
use crate::interleavings::limits;

#[test]
fn nothing_new_is_accepted_or_stored_before_the_version_rises() {
    let mut cluster = Cluster::new(6, 6, 1, limits(), 1);
    cluster.settle();
    let too_low = Err(Refusal::VersionTooLow {
        required: ClusterVersion::STANDBYS,
        active: ClusterVersion::FIRST,
    });
    assert_eq!(cluster.change_rules(survive(Survival::Zone)), too_low);
    assert_eq!(
        cluster.offer(S1, ProposalKind::AddStandby { to: HostId(2) }, Origin::Manual),
        too_low
    );
    let stored = String::from_utf8_lossy(&encode_state(&cluster.placement).unwrap()).into_owned();
    for field in ["\"versions\"", "\"intent\"", "\"voters\""] {
        assert!(!stored.contains(field), "{field}");
    }

    let polled_index = cluster.placement.applied_index();
    cluster.apply(Command::JoinHost {
        host_id: HostId(6),
        host: new_host(6, 6),
        now_ms: 0,
    });
    assert_eq!(
        cluster.apply(raise(polled_index)).into_result(),
        Err(Refusal::NotPolled(HostId(6)))
    );
    cluster.apply(raise(cluster.placement.applied_index()));
    cluster.change_rules(survive(Survival::Zone)).unwrap();
}

#[test]
fn only_the_zone_goal_lets_a_quorum_gather_in_one_region() {
    let mut cluster = Cluster::with_standbys(1);
    let gather = shift(cluster.first(), &[3, 4, 1]);
    assert_eq!(
        cluster.offer(S1, gather.clone(), Origin::Model),
        Err(Refusal::NotSpread)
    );
    cluster.change_rules(survive(Survival::Zone)).unwrap();
    cluster.complete(S1, gather.clone());
    assert!(!cluster.placement.survives(cluster.first(), Survival::Region));

    cluster.change_rules(survive(Survival::Region)).unwrap();
    cluster.settle();
    assert!(
        cluster
            .placement
            .shards()
            .values()
            .all(|shard| cluster.placement.survives(shard, Survival::Region))
    );
    assert_eq!(cluster.offer(S1, gather, Origin::Manual), Err(Refusal::NotSpread));
}

#[test]
fn a_prefix_gets_shards_of_its_own_that_stay_in_its_regions() {
    let mut cluster = Cluster::with_standbys(1);
    cluster.change_rules(prefix(b"eu/", &["g1", "g2"], None)).unwrap();
    cluster.change_rules(prefix(b"eu/de/", &[], Some("g2"))).unwrap();
    cluster.settle();
    assert_eq!(cluster.placement.data_shards().count(), 5);
    let shard_of = |cluster: &Cluster, key: &[u8]| cluster.placement.shard_of_key(key).unwrap().clone();
    for key in [&b"eu/a"[..], b"eu/de/a", b"eu/z"] {
        assert!(
            shard_of(&cluster, key)
                .replicas
                .values()
                .all(|replica| replica.host.0 <= 4)
        );
    }
    assert_eq!(voters(&shard_of(&cluster, b"eu0")), [1, 3, 5].into());
    let german = shard_of(&cluster, b"eu/de/a");
    assert!(matches!(german.home_host(), Some(HostId(3 | 4))));
    assert!(unmet_rules(&cluster.placement).is_empty());

    for (kind, refusal) in [
        (
            ProposalKind::AddStandby { to: HostId(5) },
            Refusal::RegionForbidden(HostId(5)),
        ),
        (
            ProposalKind::Home { to: HostId(1) },
            Refusal::HomeRegionForbidden(HostId(1)),
        ),
        (
            ProposalKind::Merge {
                next: shard_of(&cluster, b"eu/z").id,
            },
            Refusal::RuleBound,
        ),
    ] {
        assert_eq!(cluster.offer(german.id, kind, Origin::Manual), Err(refusal));
    }

    // Repair stays within the regions, even when they have too few hosts left.
    for host in [3, 4] {
        cluster.crash(HostId(host));
        cluster.assert_comes_to_rest();
    }
    assert!(
        voters(&shard_of(&cluster, b"eu/de/a"))
            .iter()
            .all(|host| *host <= 4)
    );
    assert!(
        unmet_rules(&cluster.placement)
            .keys()
            .eq(&[Unmet::Voters(3), Unmet::Home("g2".into())])
    );
}

#[test]
fn rules_that_cannot_be_met_are_reported_and_invalid_ones_refused() {
    let mut cluster = Cluster::geo(4, 1, 1);
    cluster.change_rules(survive(Survival::Region)).unwrap();
    cluster.change_rules(prefix(b"", &["mars"], None)).unwrap();
    cluster.settle();
    assert!(unmet_rules(&cluster.placement).keys().eq(&[
        Unmet::Regions(vec!["mars".into()]),
        Unmet::Survival(Survival::Region)
    ]));
    for (change, error) in [
        (
            prefix(b"a", &[], Some("g1")),
            RulesError::HomeOutside("g1".into()),
        ),
        (prefix(b"a", &[], None), RulesError::EmptyRule),
        (prefix(b"a", &[""], None), RulesError::RegionNames),
        (prefix(&[0; 1025], &["g1"], None), RulesError::PrefixLength(1025)),
        (
            RulesChange {
                replication_factor: Some(0),
                ..RulesChange::default()
            },
            RulesError::ReplicationFactor(0),
        ),
    ] {
        assert_eq!(cluster.change_rules(change), Err(Refusal::InvalidRules(error)));
    }
}
