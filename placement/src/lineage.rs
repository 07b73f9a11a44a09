//! Which of two replicas is current.
//!
//! Of the groups that claim a key, the one with the highest range generation is current. Splits and merges raise the
//! generation by a little. A forced recovery starts a new [`Lineage`], above all that the old group can reach on its
//! own. Requests name a generation, so a client that has used the new group is refused by the old one.
//!
//! The placement state records the current groups, and a [`Roster`] is its summary for one host. Replica ids are never
//! reused, so a replica that any committed state has superseded stays superseded: a stale roster only fences less.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Era, HostId, KeyRange, Placement, ReplicaId, ShardId};

const GENERATIONS_PER_LINEAGE: u64 = 1_000_000;
const LINEAGES_PER_ERA: u64 = 1_000_000;

/// The range generations that descend from one forced recovery, or from none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lineage(u64);

/// What a host needs to decide which of its replicas may run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    era: Era,
    /// The state knows nothing of later ids.
    last_replica: ReplicaId,
    in_use: BTreeSet<ReplicaId>,
    /// Where replicas of earlier eras may still be adopted.
    open_shards: BTreeSet<ShardId>,
    open_ranges: Vec<KeyRange>,
}

impl Lineage {
    /// The lineage of a range generation.
    pub fn of(generation: u64) -> Self {
        Self(generation / GENERATIONS_PER_LINEAGE)
    }

    /// The first generation of the lineage that comes `count` after this one.
    pub(crate) fn generation_after(self, count: u64) -> u64 {
        self.0
            .saturating_add(count)
            .saturating_mul(GENERATIONS_PER_LINEAGE)
    }
}

impl Roster {
    /// Whether an earlier placement group made the replica, so that the state may never have known it.
    pub fn may_have_missed(&self, replica: ReplicaId) -> bool {
        Era::of(replica) < self.era
    }

    /// Whether a replica must never run again. `start` is its first key. It may be left out for a keyspace, and for a
    /// shard that the state knows.
    pub fn supersedes(&self, shard: ShardId, replica: ReplicaId, start: Option<&[u8]>) -> bool {
        if self.in_use.contains(&replica) {
            return false;
        }
        if !self.may_have_missed(replica) {
            return replica <= self.last_replica;
        }
        let is_open = |start: &[u8]| self.open_ranges.iter().any(|range| range.contains(start));
        !self.open_shards.contains(&shard) && !start.is_some_and(is_open)
    }
}

impl Placement {
    /// The roster for `host`.
    pub fn roster(&self, host: HostId) -> Roster {
        let mut roster = Roster {
            last_replica: ReplicaId(self.last.replica),
            era: self.era(),
            in_use: self.replicas_in_use(host),
            ..Roster::default()
        };
        for shard in self.unconfirmed_shards() {
            let mut range = shard.range.clone();
            match shard.recovered_from() {
                // Its own group is decided, but the survivor's log may have split off another.
                Some(_) => range.start.push(0),
                None => drop(roster.open_shards.insert(shard.id)),
            }
            roster.open_ranges.push(range);
        }
        roster
    }

    /// No group that this state has lost sight of has a later lineage, whatever it has merged with.
    pub(crate) fn newest_lineage(&self) -> Lineage {
        let known = self
            .shards
            .values()
            .map(|shard| Lineage::of(shard.epoch.generation));
        known.fold(
            Lineage(self.era().0.saturating_mul(LINEAGES_PER_ERA)),
            Lineage::max,
        )
    }
}
