//! Changing the placement rules, and the guards that they put on proposals.

use super::{Cause, Outcome, check_texts};
use crate::fact::Fact;
use crate::history::EventKind;
use crate::ids::HostId;
use crate::intent::RulesChange;
use crate::model::Shard;
use crate::response::{Accepted, Refusal};
use crate::rules::Origin;
use crate::splitting::{Splitting, SplittingChange};
use crate::state::{About, Placement, Stamp};
use crate::version::ClusterVersion;

impl Placement {
    pub(super) fn change_rules(&mut self, stamp: Stamp, change: &RulesChange, cause: &Cause) -> Outcome {
        check_texts([&cause.reason])?;
        if *change == RulesChange::default() {
            return Ok(Accepted::Unchanged);
        }
        self.intent = self
            .intent
            .changed(change, stamp.now_ms)
            .and_then(|intent| self.check_intent(intent))
            .map_err(Refusal::InvalidRules)?;
        if let Some(factor) = change.replication_factor {
            self.rules.replication_factor = factor;
        }
        self.record(
            stamp,
            EventKind::RulesSet,
            About::default(),
            Fact::RulesChanged {
                change: Box::new(change.clone()),
                cause: cause.clone(),
            },
        );
        Ok(Accepted::Applied)
    }

    /// The rules for splits.
    pub fn splitting(&self) -> &Splitting {
        &self.splitting
    }

    /// Whether shards are cut by region and for the model, and merged again. On in a new cluster.
    pub fn partitions_by_affinity(&self) -> bool {
        self.splitting.by_affinity
    }

    pub(super) fn change_splitting(
        &mut self,
        stamp: Stamp,
        change: &SplittingChange,
        cause: &Cause,
    ) -> Outcome {
        check_texts([&cause.reason])?;
        let next = self
            .splitting
            .changed(change, &self.intent)
            .map_err(Refusal::InvalidRules)?;
        if next == self.splitting {
            return Ok(Accepted::Unchanged);
        }
        self.splitting = next;
        self.record(
            stamp,
            EventKind::RulesSet,
            About::default(),
            Fact::SplittingChanged {
                change: change.clone(),
                cause: cause.clone(),
            },
        );
        Ok(Accepted::Applied)
    }

    /// Whether [`Placement::check_fit`] judges a change of voters. An operator who has set no rule for the
    /// shard is bound by the spread over zones alone.
    pub(super) fn is_judged_by_fit(&self, shard: &Shard, origin: Origin) -> bool {
        let has_goal = self.intent.rule_at(&shard.range.start).survive.is_some();
        let has_rule = has_goal || self.rule_of(shard).regions.is_some();
        self.supports(ClusterVersion::STANDBYS) && (origin != Origin::Manual || has_rule)
    }

    /// Only repair and drain may bend the survival goal: a voter in the wrong zone is better than none. Without
    /// a goal, so may a move off a full host.
    pub(crate) fn check_fit(&self, shard: &Shard, after: &[HostId], origin: Origin) -> Result<(), Refusal> {
        let before = shard.voter_hosts();
        let may_bend = matches!(origin, Origin::Repair | Origin::Drain)
            || after.len() > before.len()
            || self.escapes_full_host(shard, after);
        let (before, after) = (self.misfit(shard, &before), self.misfit(shard, after));
        match may_bend || after.is_within(before) || self.rule_of(shard).demands(before, after) {
            true => Ok(()),
            false => Err(Refusal::NotSpread),
        }
    }

    /// Nothing bends a prefix's regions.
    pub(super) fn check_region(&self, shard: &Shard, host: HostId) -> Result<(), Refusal> {
        match self.may_hold(shard, host) {
            true => Ok(()),
            false => Err(Refusal::RegionForbidden(host)),
        }
    }

    pub(super) fn check_home_region(&self, shard: &Shard, to: HostId, origin: Origin) -> Result<(), Refusal> {
        let leaves =
            shard.home_host().is_some_and(|home| self.may_lead(shard, home)) && !self.may_lead(shard, to);
        match leaves && origin >= Origin::Manual {
            true => Err(Refusal::HomeRegionForbidden(to)),
            false => Ok(()),
        }
    }

    /// A shard that is one failure from losing its quorum takes no optional risk.
    pub(super) fn check_voters_up(&self, shard: &Shard, origin: Origin) -> Result<(), Refusal> {
        let applies = origin.is_speculative() && self.supports(ClusterVersion::STANDBYS);
        match shard.voters().find(|(_, host)| applies && !self.is_up(*host)) {
            Some((_, host)) => Err(Refusal::VoterDown(host)),
            None => Ok(()),
        }
    }
}
