//! The retention period and the size limits that an operator has changed since `init`.
//!
//! [`Placement::shard_limits`] stays as it was, because a new replica may replay its shard's log from the start. Homes
//! write the changes into their shards' logs. The names and bounds of the limits are the hosts' affair.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::state::{About, Stamp};
use crate::{Accepted, Cause, EventKind, Fact, Placement, Refusal};

/// The limits that were changed, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataLimits {
    /// The number of changes so far.
    pub changes: u64,
    /// The values in force.
    pub set: BTreeMap<String, u64>,
    /// The highest value that each of them has had, which stored data may still need.
    pub highest: BTreeMap<String, u64>,
}

impl DataLimits {
    /// These limits after `change`. `now` has the values in force, changed or not.
    pub fn changed(&self, change: &BTreeMap<String, u64>, now: &BTreeMap<String, u64>) -> Self {
        let mut next = self.clone();
        next.changes += 1;
        for (name, limit) in change {
            next.set.insert(name.clone(), *limit);
            let highest = next.highest.entry(name.clone()).or_default();
            *highest = (*highest).max(*limit).max(now.get(name).copied().unwrap_or(0));
        }
        next
    }
}

impl Placement {
    /// The limits that were changed since `init`.
    pub fn data_limits(&self) -> &DataLimits {
        &self.data_limits
    }

    /// Those of `init`, with the changes.
    pub fn shard_limits_in_force(&self) -> BTreeMap<String, u64> {
        let mut limits = self.shard_limits.clone();
        limits.extend(self.data_limits.set.clone());
        limits
    }

    /// The proposer has checked the limits against each other, so they must follow those that it saw.
    pub(crate) fn change_data_limits(
        &mut self,
        stamp: Stamp,
        next: DataLimits,
        cause: Cause,
    ) -> Result<Accepted, Refusal> {
        crate::apply::check_texts([&cause.reason])?;
        if next.set == self.data_limits.set {
            return Ok(Accepted::Unchanged);
        }
        if next.changes.checked_sub(1) != Some(self.data_limits.changes) {
            let fault = "the limits were changed meanwhile; repeat the command";
            return Err(Refusal::Invalid(fault.to_owned()));
        }
        let mut limits = next.set.clone();
        limits.retain(|name, limit| self.data_limits.set.get(name) != Some(&*limit));
        self.data_limits = next;
        self.map_version += 1;
        let detail = Fact::DataLimitsChanged { limits, cause };
        self.record(stamp, EventKind::LimitsSet, About::default(), detail);
        Ok(Accepted::Applied)
    }
}
