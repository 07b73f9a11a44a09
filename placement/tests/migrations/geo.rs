//! The simulated cluster at the latest version, with two zones in each region: hosts 1 and 2 are in `g1`, and so on.

use std::collections::BTreeSet;

use placement::{
    Accepted, ClusterVersion, Command, HostId, Origin, PrefixRule, ProposalKind, Refusal, RulesChange, Shard,
    ShardId, Survival, Versions,
};

use crate::cluster::Cluster;
use crate::interleavings::limits;

pub(crate) const S1: ShardId = ShardId(1);

pub(crate) fn raise(polled_index: u64) -> Command {
    let to = Versions {
        announced: ClusterVersion::LATEST,
        active: ClusterVersion::LATEST,
    };
    Command::RaiseVersion {
        to,
        polled_index,
        now_ms: 0,
    }
}

pub(crate) fn survive(goal: Survival) -> RulesChange {
    RulesChange {
        survive: Some(goal),
        ..RulesChange::default()
    }
}

pub(crate) fn prefix(prefix: &[u8], regions: &[&str], home: Option<&str>) -> RulesChange {
    let rule = PrefixRule {
        prefix: prefix.to_vec(),
        regions: regions.iter().map(|name| (*name).into()).collect(),
        home: home.map(Into::into),
    };
    RulesChange {
        set_prefix: Some(rule),
        ..RulesChange::default()
    }
}

pub(crate) fn voters(shard: &Shard) -> BTreeSet<u64> {
    shard.voters().map(|(_, host)| host.0).collect()
}

impl Cluster {
    pub(crate) fn geo(hosts: u64, shards: u32, seed: u64) -> Self {
        let mut cluster = Self::new(hosts, 6, shards, limits(), seed);
        cluster.apply(raise(u64::MAX));
        cluster.settle();
        cluster
    }

    pub(crate) fn settle(&mut self) {
        self.assert_comes_to_rest();
        self.assert_agreement();
    }

    pub(crate) fn first(&self) -> &Shard {
        self.placement.shard(S1).expect("shard 1")
    }

    pub(crate) fn change_rules(&mut self, change: RulesChange) -> Result<Accepted, Refusal> {
        self.apply(Command::ChangeRules {
            change,
            reason: String::new(),
            now_ms: self.now_ms,
        })
        .into_result()
    }

    pub(crate) fn offer(
        &mut self,
        shard: ShardId,
        kind: ProposalKind,
        origin: Origin,
    ) -> Result<Accepted, Refusal> {
        let proposal = self.proposal(self.placement.shard(shard).expect("a shard"), kind, origin);
        self.apply(Command::Propose(proposal)).into_result()
    }

    pub(crate) fn complete(&mut self, shard: ShardId, kind: ProposalKind) {
        self.offer(shard, kind, Origin::Manual).expect("it is accepted");
        self.settle();
    }

    /// One shard with voters on hosts 1, 3 and 5, and standbys on the others.
    pub(crate) fn with_standbys(seed: u64) -> Self {
        let mut cluster = Self::geo(6, 1, seed);
        for host in [2, 4, 6] {
            cluster.complete(S1, ProposalKind::AddStandby { to: HostId(host) });
        }
        cluster
    }
}

/// A shift to those of `hosts` that have a replica, led by the first.
pub(crate) fn shift(shard: &Shard, hosts: &[u64]) -> ProposalKind {
    ProposalKind::Shift {
        voters: hosts
            .iter()
            .filter_map(|host| shard.replica_on(HostId(*host)))
            .collect(),
        to: HostId(hosts[0]),
    }
}
