//! Read rules, and the voters that hold read leases.
//!
//! The log names regions, not replicas, so a decision outlasts moves of the home and of voters. It is only advice:
//! the shard's own Raft group grants each lease, and consistency depends on nothing here.
//!
//! Must hold: no key is read by lease unless its own rule allows that.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{Host, HostId, Placement, Region, Shard};

/// How reads that name no mode are made linearizable. Each rule uses more leases than the one before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReadRule {
    /// The home asks a quorum. Assumes nothing about clocks.
    #[default]
    Index,
    /// By lease: at the home, and in the regions that the planner chooses.
    Local,
    /// By lease at every voter, whatever that costs writes.
    Everywhere,
}

/// The planner's last decision on a shard's read leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Holders {
    /// The regions that serve their own reads, including the home's at the time. Empty if only the home serves.
    pub regions: BTreeSet<Region>,
    /// Why, for operators.
    pub reason: String,
}

impl Placement {
    /// The read rule in force for a shard.
    pub fn read_rule(&self, shard: &Shard) -> ReadRule {
        match &shard.keyspace {
            _ if shard.id.is_placement() => ReadRule::Index,
            Some(keyspace) => keyspace.reads.unwrap_or_else(|| self.intent.reads_at(&[])),
            None => self.intent.reads_within(&shard.range),
        }
    }

    /// The hosts beside the home that should hold a read lease.
    pub fn holders(&self, shard: &Shard) -> Vec<HostId> {
        match self.read_rule(shard) {
            ReadRule::Index => Vec::new(),
            // A holder would make every write of a region wait for the sake of a few travellers.
            ReadRule::Local if self.slot_home(shard).is_some() => Vec::new(),
            ReadRule::Local => {
                let chosen = self
                    .remote_voters(shard)
                    .filter(|host| shard.holders.regions.contains(&host.region));
                chosen.map(|host| host.id).collect()
            }
            ReadRule::Everywhere => {
                let voters = shard.voters().map(|(_, host)| host);
                voters.filter(|host| Some(*host) != shard.home_host()).collect()
            }
        }
    }

    /// The oldest voter of each region but the home's.
    pub(crate) fn remote_voters(&self, shard: &Shard) -> impl Iterator<Item = &Host> {
        let mut voters = BTreeMap::new();
        for host in shard.voters().filter_map(|(_, host)| self.host(host)) {
            voters.entry(&host.region).or_insert(host);
        }
        if let Some(home) = shard.home_host().and_then(|home| self.host(home)) {
            voters.remove(&home.region);
        }
        voters.into_values()
    }
}

impl fmt::Display for ReadRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Index => "index",
            Self::Local => "local",
            Self::Everywhere => "everywhere",
        })
    }
}
