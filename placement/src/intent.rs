//! What operators ask of placement: survival goals, regions and read rules, for the cluster and for key prefixes.
//!
//! Rules name keys, not shards, so they hold through splits and merges. Repair splits shards at the bounds of
//! each prefix, and no merge crosses one; a shard's rule is therefore that of its first key.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::Widening;
use crate::fit::ShardRule;
use crate::ids::Region;
use crate::jurisdiction::widened;
use crate::model::KeyRange;
use crate::reads::ReadRule;
use crate::rules::REPLICATION_FACTOR_MAX;

/// With three voters, enough for two replicas in each of three regions.
const STANDBYS_DEFAULT: u32 = 3;
const STANDBYS_MAX: u32 = 8;
pub(crate) const PREFIXES_MAX: usize = 256;
pub(crate) const PREFIX_BYTES_MAX: usize = 1_024;
const REGIONS_MAX: usize = 64;
const REGION_BYTES_MAX: usize = 256;

/// The failure that every shard must stay available through.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Survival {
    /// The loss of any one zone. A majority of the voters may be in one region.
    Zone,
    /// The loss of any one region. Every write waits for a second region.
    Region,
}

/// Where the keys with a prefix may be. What it leaves open is inherited from shorter prefixes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrefixRule {
    /// The prefix; empty for all keys.
    #[serde(with = "hex")]
    pub prefix: Vec<u8>,
    /// The regions that may hold replicas, standbys included; empty if that is left open.
    pub regions: BTreeSet<Region>,
    /// The region that holds the home whenever it can.
    pub home: Option<Region>,
}

/// The rules that operators have set, beside the replication factor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Intent {
    survive: Option<Survival>,
    standbys_max: Option<u32>,
    /// Sorted by prefix, so the last match of a key is the longest.
    prefixes: Vec<PrefixRule>,
    changed_ms: Option<u64>,
    /// Sorted likewise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    reads: Vec<(Vec<u8>, ReadRule)>,
    /// Sorted likewise. No prefix is empty: that goal is `survive`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    goals: Vec<(Vec<u8>, Survival)>,
}

/// A change of some rules; the others stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RulesChange {
    /// The survival goal.
    pub survive: Option<Survival>,
    /// Voters per shard.
    pub replication_factor: Option<u32>,
    /// The most standbys per shard.
    pub standbys_max: Option<u32>,
    /// Adds this rule, or replaces the one with the same prefix.
    pub set_prefix: Option<PrefixRule>,
    /// Removes the rule with this prefix.
    pub remove_prefix: Option<Vec<u8>>,
}

/// Why a [`RulesChange`] is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum RulesError {
    #[error("the replication factor must be 1 to {REPLICATION_FACTOR_MAX}, not {0}")]
    ReplicationFactor(u32),
    #[error("a shard can have at most {STANDBYS_MAX} standbys, not {0}")]
    Standbys(u32),
    #[error("there can be at most {PREFIXES_MAX} prefix rules")]
    TooManyPrefixes,
    #[error("a prefix can have at most {PREFIX_BYTES_MAX} bytes, not {0}")]
    PrefixLength(usize),
    #[error("a rule can name at most {REGIONS_MAX} regions, each of 1 to {REGION_BYTES_MAX} bytes")]
    RegionNames,
    #[error("a prefix rule needs regions, a home region, or both")]
    EmptyRule,
    #[error("the home region {:?} is not among the regions that may hold the prefix", .0.0)]
    HomeOutside(Region),
    #[error("there is no rule for that prefix")]
    UnknownPrefix,
    #[error("\"{}\" cannot be kept in one shard while a longer prefix has a rule of its own", .0.escape_ascii())]
    DividesPrefix(Vec<u8>),
    #[error("a rule cannot apply to only a part of the collection {0}, nor keep any of it in one shard")]
    WithinCollection(String),
    #[error("a replication factor of {0} survives no loss; raise it to 3 first")]
    GoalNeedsVoters(u32),
    #[error(
        "the keys at \"{}\" cannot survive a {goal}: that needs hosts in {needed} {goal}s, and they can be in {found}",
        key.escape_ascii()
    )]
    GoalNeedsHosts {
        key: Vec<u8>,
        goal: Survival,
        needed: usize,
        found: usize,
    },
    #[error(
        "the keys at \"{}\" cannot both stay in {} and survive a region, which needs {needed} regions; give their \
         prefix `--survive zone`, or more regions", key.escape_ascii(), crate::jurisdiction::listed(regions)
    )]
    GoalNeedsRegions {
        key: Vec<u8>,
        regions: BTreeSet<Region>,
        needed: usize,
    },
}

impl Intent {
    /// The cluster's survival goal, once one is chosen. A shard's is in [`Placement::rule_of`](crate::Placement::rule_of).
    pub fn survive(&self) -> Option<Survival> {
        self.survive
    }

    /// The most standbys per shard.
    pub fn standbys_max(&self) -> u32 {
        self.standbys_max.unwrap_or(STANDBYS_DEFAULT)
    }

    /// The prefix rules, in key order.
    pub fn prefixes(&self) -> &[PrefixRule] {
        &self.prefixes
    }

    /// When an operator last changed a rule, in Unix milliseconds.
    pub fn changed_ms(&self) -> Option<u64> {
        self.changed_ms
    }

    /// The rule for a key.
    pub fn rule_at(&self, key: &[u8]) -> ShardRule<'_> {
        let matching = || {
            self.prefixes
                .iter()
                .rev()
                .filter(|rule| key.starts_with(&rule.prefix))
        };
        let regions = matching()
            .map(|rule| &rule.regions)
            .find(|regions| !regions.is_empty());
        let home = matching().find_map(|rule| rule.home.as_ref());
        let home = home.filter(|home| regions.is_none_or(|regions| regions.contains(home)));
        ShardRule {
            survive: self.prefix_goal_at(key).or(self.survive),
            regions,
            home,
        }
    }

    /// The rule that has exactly this prefix.
    pub fn rule_for(&self, prefix: &[u8]) -> Option<&PrefixRule> {
        self.position(prefix).ok().map(|at| &self.prefixes[at])
    }

    /// The regions of each part of `range` that is confined. The same may come twice.
    pub(crate) fn jurisdictions_within(&self, range: &KeyRange) -> impl Iterator<Item = &BTreeSet<Region>> {
        let reaches_in = |prefix: &[u8]| range.contains(prefix) || range.start.starts_with(prefix);
        let confining = self
            .prefixes
            .iter()
            .filter(move |it| !it.regions.is_empty() && reaches_in(&it.prefix));
        let bounds =
            confining.flat_map(|it| std::iter::once(it.prefix.clone()).chain(prefix_end(&it.prefix)));
        let keys = bounds.map(|bound| bound.max(range.start.clone()));
        keys.filter(|key| range.contains(key))
            .filter_map(|key| self.rule_at(&key).regions)
    }

    /// The first keys that `after` allows in a region which these rules exclude.
    pub fn widened_by(&self, after: &Self) -> Option<Widening> {
        let keys = BTreeSet::from_iter(self.bounds().chain(after.bounds()));
        keys.into_iter().find_map(|key| {
            let left = widened(self.rule_at(&key).regions, after.rule_at(&key).regions)?;
            Some(Widening::Keys(key, left))
        })
    }

    /// Whether a prefix begins or ends at `key`.
    pub fn is_bound(&self, key: &[u8]) -> bool {
        self.bounds().any(|bound| bound == key)
    }

    /// A key at which `range` must be split before one rule holds for all of it.
    pub(crate) fn bound_within(&self, range: &KeyRange) -> Option<Vec<u8>> {
        self.bounds()
            .find(|bound| *bound != range.start && range.contains(bound))
    }

    /// The keys at which the prefixes with a rule begin and end.
    pub fn bounds(&self) -> impl Iterator<Item = Vec<u8>> {
        self.ruled_prefixes()
            .flat_map(|prefix| std::iter::once(prefix.to_vec()).chain(prefix_end(prefix)))
    }

    /// The prefixes with a rule of any kind.
    pub(crate) fn ruled_prefixes(&self) -> impl Iterator<Item = &[u8]> {
        let placed = self.prefixes.iter().map(|rule| rule.prefix.as_slice());
        placed
            .chain(self.reads.iter().map(|(prefix, _)| prefix.as_slice()))
            .chain(self.goals.iter().map(|(prefix, _)| prefix.as_slice()))
    }

    /// The survival goals of prefixes, in key order.
    pub fn goals(&self) -> &[(Vec<u8>, Survival)] {
        &self.goals
    }

    /// The goal of the key's longest prefix that has one.
    pub(crate) fn prefix_goal_at(&self, key: &[u8]) -> Option<Survival> {
        let longest = self.goals.iter().rfind(|(prefix, _)| key.starts_with(prefix));
        longest.map(|(_, goal)| *goal)
    }

    /// The rules after the goal of `prefix` is set or removed. That of the empty prefix is the cluster's, and stays.
    pub fn with_goal(&self, prefix: &[u8], goal: Option<Survival>, now_ms: u64) -> Result<Self, RulesError> {
        let mut next = Self {
            changed_ms: Some(now_ms),
            ..self.clone()
        };
        match prefix.is_empty() {
            true => next.survive = Some(goal.ok_or(RulesError::UnknownPrefix)?),
            false => set_by_prefix(&mut next.goals, prefix, goal)?,
        }
        Ok(next)
    }

    /// The read rules by prefix, in key order.
    pub fn reads(&self) -> &[(Vec<u8>, ReadRule)] {
        &self.reads
    }

    /// The read rule for a key.
    pub fn reads_at(&self, key: &[u8]) -> ReadRule {
        let longest = self.reads.iter().rfind(|(prefix, _)| key.starts_with(prefix));
        longest.map_or(ReadRule::Index, |(_, rule)| *rule)
    }

    /// The strictest read rule of any key in `range`, which may not have been split at a new prefix yet.
    pub(crate) fn reads_within(&self, range: &KeyRange) -> ReadRule {
        let mut strictest = self.reads_at(&range.start);
        for (prefix, rule) in &self.reads {
            if range.contains(prefix) {
                strictest = strictest.min(*rule);
            } else if !range.start.starts_with(prefix) {
                continue;
            }
            if let Some(end) = prefix_end(prefix).filter(|end| range.contains(end)) {
                strictest = strictest.min(self.reads_at(&end));
            }
        }
        strictest
    }

    /// The rules after the read rule of `prefix` is set or removed.
    pub(crate) fn with_reads(
        &self,
        prefix: &[u8],
        rule: Option<ReadRule>,
        now_ms: u64,
    ) -> Result<Self, RulesError> {
        let mut reads = self.reads.clone();
        set_by_prefix(&mut reads, prefix, rule)?;
        Ok(Self {
            reads,
            changed_ms: Some(now_ms),
            ..self.clone()
        })
    }

    /// The rules after `change`.
    pub fn changed(&self, change: &RulesChange, now_ms: u64) -> Result<Self, RulesError> {
        change.validate()?;
        let mut next = Self {
            survive: change.survive.or(self.survive),
            standbys_max: change.standbys_max.or(self.standbys_max),
            prefixes: self.prefixes.clone(),
            changed_ms: Some(now_ms),
            reads: self.reads.clone(),
            goals: self.goals.clone(),
        };
        if let Some(prefix) = &change.remove_prefix {
            let at = next.position(prefix).map_err(|_| RulesError::UnknownPrefix)?;
            next.prefixes.remove(at);
        }
        if let Some(rule) = &change.set_prefix {
            match next.position(&rule.prefix) {
                Ok(at) => next.prefixes[at] = rule.clone(),
                Err(_) if next.prefixes.len() >= PREFIXES_MAX => return Err(RulesError::TooManyPrefixes),
                Err(at) => next.prefixes.insert(at, rule.clone()),
            }
        }
        let excluded = |rule: &PrefixRule| {
            rule.home
                .clone()
                .filter(|home| !next.rule_at(&rule.prefix).allows(home))
        };
        match next.prefixes.iter().find_map(excluded) {
            Some(home) => Err(RulesError::HomeOutside(home)),
            None => Ok(next),
        }
    }

    fn position(&self, prefix: &[u8]) -> Result<usize, usize> {
        self.prefixes
            .binary_search_by(|rule| rule.prefix.as_slice().cmp(prefix))
    }
}

impl RulesChange {
    fn validate(&self) -> Result<(), RulesError> {
        match (self.replication_factor, self.standbys_max) {
            (Some(factor), _) if !(1..=REPLICATION_FACTOR_MAX).contains(&factor) => {
                Err(RulesError::ReplicationFactor(factor))
            }
            (_, Some(standbys)) if standbys > STANDBYS_MAX => Err(RulesError::Standbys(standbys)),
            _ => self.set_prefix.as_ref().map_or(Ok(()), PrefixRule::validate),
        }
    }
}

impl PrefixRule {
    /// Whether this rule allows a longer prefix than `outer`'s in a region which that does not name.
    pub fn is_exception_to(&self, outer: &Self) -> bool {
        let is_longer = self.prefix != outer.prefix && self.prefix.starts_with(&outer.prefix);
        is_longer && !self.regions.is_subset(&outer.regions)
    }

    pub(crate) fn validate(&self) -> Result<(), RulesError> {
        let mut names = self.regions.iter().chain(&self.home);
        if self.prefix.len() > PREFIX_BYTES_MAX {
            Err(RulesError::PrefixLength(self.prefix.len()))
        } else if self.regions.is_empty() && self.home.is_none() {
            Err(RulesError::EmptyRule)
        } else if self.regions.len() > REGIONS_MAX
            || names.any(|name| !(1..=REGION_BYTES_MAX).contains(&name.0.len()))
        {
            Err(RulesError::RegionNames)
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Survival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Survival::Zone => "zone",
            Survival::Region => "region",
        })
    }
}

impl fmt::Display for RulesChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = self.set_prefix.as_ref();
        let regions =
            rule.map(|rule| Vec::from_iter(rule.regions.iter().map(|region| region.0.as_str())).join(" "));
        let parts = [
            self.survive.map(|goal| format!("survive a {goal}")),
            self.replication_factor
                .map(|factor| format!("replication factor {factor}")),
            self.standbys_max.map(|count| format!("at most {count} standbys")),
            self.remove_prefix
                .as_ref()
                .map(|prefix| format!("no rule for \"{}\"", prefix.escape_ascii())),
            rule.map(|rule| format!("prefix \"{}\"", rule.prefix.escape_ascii())),
            regions
                .filter(|names| !names.is_empty())
                .map(|names| format!("regions {names}")),
            rule.and_then(|rule| rule.home.as_ref())
                .map(|home| format!("home in {home}")),
        ];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(", "))
    }
}

/// Sets or removes the rule of a prefix in a sorted list.
fn set_by_prefix<T>(rules: &mut Vec<(Vec<u8>, T)>, prefix: &[u8], rule: Option<T>) -> Result<(), RulesError> {
    match (
        rules.binary_search_by(|(known, _)| known.as_slice().cmp(prefix)),
        rule,
    ) {
        _ if prefix.len() > PREFIX_BYTES_MAX => return Err(RulesError::PrefixLength(prefix.len())),
        (Ok(at), Some(rule)) => rules[at].1 = rule,
        (Ok(at), None) => drop(rules.remove(at)),
        (Err(_), None) => return Err(RulesError::UnknownPrefix),
        (Err(_), Some(_)) if rules.len() >= PREFIXES_MAX => return Err(RulesError::TooManyPrefixes),
        (Err(at), Some(rule)) => rules.insert(at, (prefix.to_vec(), rule)),
    }
    Ok(())
}

/// The first key after all keys with `prefix`, if there is one.
pub(crate) fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}
