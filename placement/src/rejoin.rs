//! The steps that merge two neighbors whose replicas may have drifted to different hosts.

use std::collections::BTreeSet;

use crate::ids::{HostId, ShardId};
use crate::migration::ProposalKind;
use crate::model::Shard;
use crate::rules::Origin;
use crate::state::Placement;

impl Placement {
    /// The next proposal, with its shard, on the way to merging `upper` into `lower`.
    ///
    /// While their hosts differ, standbys are removed and then the upper shard's voters move, so only that
    /// shard is copied. `None` if every such move would weaken its spread or has no host that accepts it.
    pub fn rejoin_step(&self, lower: &Shard, upper: &Shard) -> Option<(ShardId, ProposalKind)> {
        let hosts = |shard: &Shard| BTreeSet::from_iter(shard.replicas.values().map(|replica| replica.host));
        if hosts(lower) == hosts(upper) {
            return Some((lower.id, ProposalKind::Merge { next: upper.id }));
        }
        let removal = |shard: &Shard| {
            let (from, _) = shard.standbys().next()?;
            Some((shard.id, ProposalKind::RemoveStandby { from }))
        };
        removal(upper)
            .or_else(|| removal(lower))
            .or_else(|| Some((upper.id, self.move_beside(lower, upper)?)))
    }

    fn move_beside(&self, lower: &Shard, upper: &Shard) -> Option<ProposalKind> {
        let is_free =
            |host: HostId| upper.replica_on(host).is_none() && self.check_takes(upper, host).is_ok();
        let mut strays = upper
            .voters()
            .filter(|(_, host)| lower.replica_on(*host).is_none());
        strays.find_map(|(from, stray)| {
            let fits = |to: HostId| {
                let after = Vec::from_iter(
                    upper
                        .voters()
                        .map(|(_, host)| if host == stray { to } else { host }),
                );
                self.check_fit(upper, &after, Origin::Rule).is_ok()
            };
            let (_, to) = lower.voters().find(|(_, to)| is_free(*to) && fits(*to))?;
            Some(ProposalKind::Move {
                from,
                to,
                take_home: false,
            })
        })
    }
}
