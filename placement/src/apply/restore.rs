//! Restoring rules, limits and models from a backup, all or nothing.
//!
//! Rules that the new cluster already has take precedence, and a second application changes no setting.

use std::collections::BTreeMap;

use super::{Cause, Outcome, check_texts};
use crate::fact::Fact;
use crate::state::{About, Stamp};
use crate::{
    Accepted, EventKind, HOURS_MAX, Hours, Intent, ModelChange, Origin, Placement, Refusal, Rules,
    RulesChange, RulesError, SavedPolicy, Splitting, SplittingChange,
};

const REASON: &str = "restored from a backup";

impl Placement {
    pub(super) fn restore_policy(&mut self, stamp: Stamp, saved: SavedPolicy) -> Outcome {
        let mut next = self.clone();
        next.restore_intent(stamp, &saved.intent)
            .and_then(|()| next.restore_splitting(&saved.splitting))
            .map_err(Refusal::InvalidRules)?;
        for (prefix, rule) in saved.intent.reads() {
            if self.intent.reads().iter().all(|(own, _)| own != prefix) {
                next.change_reads(stamp, prefix, Some(*rule), &cause())?;
            }
        }
        next.restore_collections(saved.splitting.collections())?;
        next.restore_factor(stamp, saved.rules)?;
        next.set_limits(stamp, saved.limits)?;
        next.restore_hours(saved.hours)?;
        for record in saved.models {
            let activate = saved.active_model.as_ref() == Some(&record.version);
            let record = Box::new(record);
            next.change_model(stamp, ModelChange::Keep { record, activate }, cause())?;
        }
        check_texts(saved.boundaries.iter().map(|(_, boundary)| &boundary.reason))?;
        let boundaries = saved.boundaries.into_iter();
        let mut boundaries = BTreeMap::from_iter(boundaries.map(|(range, made)| (range.start, made)));
        for shard in next.shards.values_mut() {
            if let (Some(own), Some(made)) = (&mut shard.boundary, boundaries.remove(&shard.range.start)) {
                *own = made;
            }
        }
        next.record(stamp, EventKind::RulesSet, About::default(), Fact::PolicyRestored);
        *self = next;
        Ok(Accepted::Applied)
    }

    /// Goes through the same checks as an operator's changes.
    fn restore_intent(&mut self, stamp: Stamp, saved: &Intent) -> Result<(), RulesError> {
        if saved.changed_ms().is_none() {
            return Ok(());
        }
        let own = self.intent.clone();
        let is_default = own.standbys_max() == Intent::default().standbys_max();
        let goal = RulesChange {
            survive: own.survive().or(saved.survive()),
            standbys_max: is_default.then(|| saved.standbys_max()),
            ..RulesChange::default()
        };
        let prefixes = saved
            .prefixes()
            .iter()
            .filter(|rule| own.prefixes().iter().all(|set| set.prefix != rule.prefix))
            .map(|rule| RulesChange {
                set_prefix: Some(rule.clone()),
                ..RulesChange::default()
            });
        for change in prefixes.chain([goal]) {
            self.intent = self.intent.changed(&change, stamp.now_ms)?;
        }
        // A smaller cluster must still take the backup. What it cannot meet raises an alarm.
        for (prefix, goal) in saved.goals() {
            if own.goals().iter().all(|(set, _)| set != prefix) {
                self.intent = self.intent.with_goal(prefix, Some(*goal), stamp.now_ms)?;
            }
        }
        Ok(())
    }

    fn restore_splitting(&mut self, saved: &Splitting) -> Result<(), RulesError> {
        let together = saved
            .together()
            .map(|prefix| SplittingChange::KeepTogether(prefix.to_vec()));
        for change in together.chain([SplittingChange::ByAffinity(saved.by_affinity)]) {
            self.splitting = self.splitting.changed(&change, &self.intent)?;
        }
        Ok(())
    }

    /// The factor never falls, and rises only if there are enough hosts.
    fn restore_factor(&mut self, stamp: Stamp, mut rules: Rules) -> Outcome {
        let hosts = self.hosts.keys().filter(|host| self.is_up(**host)).count();
        let own = self.rules.replication_factor;
        if rules.replication_factor < own || rules.replication_factor as usize > hosts {
            rules.replication_factor = own;
        }
        self.set_rules(stamp, rules)
    }

    fn restore_hours(&mut self, saved: Vec<Hours>) -> Result<(), Refusal> {
        let too_many = (saved.len() > HOURS_MAX).then(|| format!("there are more than {HOURS_MAX} windows"));
        if let Some(fault) = saved.iter().find_map(Hours::fault).or(too_many) {
            return Err(Refusal::Invalid(fault));
        }
        if self.hours.is_empty() {
            self.hours = (1..).zip(saved).collect();
        }
        Ok(())
    }
}

fn cause() -> Cause {
    Cause {
        origin: Origin::Manual,
        reason: REASON.to_owned(),
    }
}
