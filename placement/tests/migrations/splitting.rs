//! The rules for splits, their recorded causes, and merges of shards that have drifted apart.

use placement::{
    Accepted, Command, HostId, KeyRange, Origin, ProposalKind, Refusal, RulesError, Shard, SplitCause,
    SplittingChange, Survival, Unmet, unmet_rules,
};

use crate::cluster::Cluster;
use crate::geo::{S1, prefix, survive, voters};
use crate::interleavings::limits;

fn split(at: &str) -> ProposalKind {
    ProposalKind::Split { at: at.into() }
}

fn keep(prefix: &str) -> SplittingChange {
    SplittingChange::KeepTogether(prefix.into())
}

impl Cluster {
    fn change_splitting(&mut self, change: SplittingChange) -> Result<Accepted, Refusal> {
        let (reason, now_ms) = (String::new(), self.now_ms);
        self.apply(Command::ChangeSplitting {
            change,
            reason,
            now_ms,
        })
        .into_result()
    }

    fn holding(&self, key: &str) -> Shard {
        self.placement
            .shard_of_key(key.as_bytes())
            .expect("a shard")
            .clone()
    }
}

#[test]
fn nothing_new_is_stored_before_version_6_and_an_upgrade_does_not_opt_in() {
    let mut old = Cluster::new(3, 3, 1, limits(), 1);
    old.settle();
    assert!(matches!(
        old.change_splitting(keep("a")),
        Err(Refusal::VersionTooLow { .. })
    ));
    old.complete(S1, split("m"));
    assert_eq!(old.holding("m").boundary, None);
    assert!(!Cluster::geo(3, 1, 1).placement.partitions_by_affinity());
}

#[test]
fn each_split_records_its_cause() {
    use SplitCause::{Affinity, Load, Model, Operator, Rule, Size};
    let mut cluster = Cluster::geo(3, 1, 1);
    for (at, cause) in ["f", "e", "d", "c", "b", "a"]
        .into_iter()
        .zip([Affinity, Size, Load, Model, Rule, Operator])
    {
        let mut proposal = cluster.proposal(cluster.first(), split(at), cause.origin());
        proposal.reasons.policy = cause.as_str().to_owned();
        cluster.apply(Command::Propose(proposal)).into_result().unwrap();
        cluster.settle();
        assert_eq!(cluster.holding(at).boundary.unwrap().cause, cause);
    }
}

#[test]
fn a_kept_prefix_is_split_only_at_its_ends() {
    let mut cluster = Cluster::geo(6, 1, 1);
    cluster.change_splitting(keep("q/")).unwrap();
    assert_eq!(
        cluster.offer(S1, split("q/5"), Origin::Manual),
        Err(Refusal::KeptTogether("q/".into()))
    );
    for (start, end, at) in [("", "z", Some("q/")), ("q/", "z", Some("q0")), ("q/", "q0", None)] {
        let range = KeyRange {
            start: start.into(),
            end: Some(end.into()),
        };
        assert_eq!(
            cluster.placement.splitting().split_key(&range, "q/5".into()),
            at.map(Vec::from)
        );
    }
    cluster
        .change_splitting(SplittingChange::Release("q/".into()))
        .unwrap();
    cluster.complete(S1, split("q/5"));
    cluster.change_splitting(keep("q/")).unwrap();
    assert!(unmet_rules(&cluster.placement).contains_key(&Unmet::Together("q/".into())));
}

#[test]
fn a_prefix_rule_within_a_kept_prefix_is_refused_in_either_order() {
    let mut cluster = Cluster::geo(6, 1, 1);
    let divides = |prefix: &str| Err(Refusal::InvalidRules(RulesError::DividesPrefix(prefix.into())));
    cluster.change_splitting(keep("q/")).unwrap();
    assert_eq!(
        cluster.change_rules(prefix(b"q/eu", &[], Some("g1"))),
        divides("q/")
    );
    cluster.change_rules(prefix(b"q/", &[], Some("g1"))).unwrap();
    assert_eq!(cluster.change_splitting(keep("q")), divides("q"));
}

#[test]
fn neighbors_on_any_hosts_rejoin_within_the_survival_goal() {
    for moved in 0..8_u64 {
        let mut cluster = Cluster::geo(6, 1, moved);
        cluster.change_rules(survive(Survival::Region)).unwrap();
        cluster.complete(S1, split("m"));
        let upper = cluster.holding("m");
        for (from, host) in upper.voters().filter(|(_, host)| moved & (1 << (host.0 / 2)) > 0) {
            cluster.complete(
                upper.id,
                ProposalKind::Move {
                    from,
                    to: HostId(host.0 + 1),
                    take_home: false,
                },
            );
        }
        cluster.complete(S1, ProposalKind::AddStandby { to: HostId(2) });
        // The standby, each voter that moved, and the merge.
        for _ in 0..moved.count_ones() + 2 {
            let (shard, step) = cluster
                .placement
                .rejoin_step(cluster.first(), &cluster.holding("m"))
                .unwrap();
            cluster.offer(shard, step, Origin::Rule).unwrap();
            cluster.settle();
        }
        assert_eq!(
            (cluster.holding("m").id, voters(cluster.first())),
            (S1, [1, 3, 5].into())
        );
    }
}
