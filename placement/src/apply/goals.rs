//! The survival goals of prefixes, and the refusal of those that cannot be met.

use std::collections::BTreeSet;

use super::{Cause, Outcome, check_texts};
use crate::fact::Fact;
use crate::state::{About, Stamp};
use crate::{Accepted, EventKind, Intent, Placement, Refusal, RulesError, Survival};

impl Placement {
    pub(super) fn change_goal(
        &mut self,
        stamp: Stamp,
        prefix: &[u8],
        goal: Option<Survival>,
        cause: &Cause,
    ) -> Outcome {
        check_texts([&cause.reason])?;
        let after = self.intent.with_goal(prefix, goal, stamp.now_ms);
        self.intent = after
            .and_then(|after| self.check_intent(after))
            .map_err(Refusal::InvalidRules)?;
        let detail = Fact::GoalChanged {
            prefix: prefix.to_vec(),
            goal,
            cause: cause.clone(),
        };
        self.record(stamp, EventKind::RulesSet, About::default(), detail);
        Ok(Accepted::Applied)
    }

    /// Judges only the keys whose rule changes, so that a goal which is unmet already blocks nothing else.
    pub(super) fn check_intent(&self, after: Intent) -> Result<Intent, RulesError> {
        self.splitting.check_against(&after)?;
        for key in BTreeSet::from_iter(self.intent.bounds().chain(after.bounds())) {
            self.check_goal_at(key, &after)?;
        }
        Ok(after)
    }

    fn check_goal_at(&self, key: Vec<u8>, after: &Intent) -> Result<(), RulesError> {
        let Some(goal) = after.prefix_goal_at(&key) else {
            return Ok(());
        };
        let (was, is) = (self.intent.rule_at(&key), after.rule_at(&key));
        // A goal that is weaker than the former one is always a way out.
        let is_asked = self.intent.prefix_goal_at(&key) != Some(goal) && was.survive <= Some(goal);
        let voters = self.rules.replication_factor;
        let needed = match voters.saturating_sub(1) / 2 {
            0 if is_asked => return Err(RulesError::GoalNeedsVoters(voters)),
            minority => voters.div_ceil(minority.max(1)) as usize,
        };
        if let Some(regions) = is.regions.filter(|regions| regions.len() < needed)
            && goal == Survival::Region
            && (is_asked || was.regions != is.regions)
        {
            let regions = regions.clone();
            return Err(RulesError::GoalNeedsRegions { key, regions, needed });
        }
        let hosts = self.hosts.values();
        let hosts = hosts.filter(|host| host.stays() && is.allows(&host.region));
        let domains = hosts.map(|host| match goal {
            Survival::Zone => &host.zone.0,
            Survival::Region => &host.region.0,
        });
        match BTreeSet::from_iter(domains).len() {
            found if is_asked && found < needed => Err(RulesError::GoalNeedsHosts {
                key,
                goal,
                needed,
                found,
            }),
            _ => Ok(()),
        }
    }
}
