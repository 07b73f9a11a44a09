//! Where shards may be split, and why each one was.
//!
//! Revisions and the order of watch events are per shard, and programs may rely on that. So a rule can keep a
//! prefix in one shard, and an upgraded cluster partitions by affinity only once its operator asks.
//!
//! Must hold: no prefix rule begins or ends within a prefix that is kept together, or within a collection.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::collection::Collections;
use crate::intent::{Intent, PREFIX_BYTES_MAX, PREFIXES_MAX, RulesError, prefix_end};
use crate::migration::Migration;
use crate::model::KeyRange;
use crate::rules::Origin;

/// Why a shard was split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitCause {
    /// Its sides were used from different places.
    Affinity,
    /// It held too much.
    Size,
    /// It served too many accesses.
    Load,
    /// The model gains from finer ranges.
    Model,
    /// A prefix rule begins or ends there.
    Rule,
    /// An operator asked.
    Operator,
    /// An entity's own shard begins or ends there. The split is undone once the entity gives that up.
    Entity,
}

/// The split that made a shard's first key a boundary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boundary {
    /// Why it was made.
    pub cause: SplitCause,
    /// The evidence, or the operator's reason.
    pub reason: String,
    /// When, in Unix milliseconds.
    pub made_ms: u64,
}

/// The rules for splits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Splitting {
    pub(crate) by_affinity: bool,
    together: BTreeSet<Vec<u8>>,
    #[serde(default, skip_serializing_if = "Collections::is_empty")]
    pub(crate) collections: Collections,
}

/// A change of the rules for splits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplittingChange {
    /// Switches partitioning by affinity on or off.
    ByAffinity(bool),
    /// Keeps the keys with this prefix in one shard.
    KeepTogether(#[serde(with = "hex")] Vec<u8>),
    /// Removes that rule.
    Release(#[serde(with = "hex")] Vec<u8>),
}

impl SplitCause {
    const AUTOMATIC: [Self; 4] = [Self::Affinity, Self::Size, Self::Load, Self::Model];

    /// The cause of a split, from its origin and policy.
    pub fn of(split: &Migration) -> Self {
        if split.origin == Origin::Manual {
            return Self::Operator;
        }
        let is_named = |cause: &Self| cause.as_str() == split.reasons.policy;
        Self::AUTOMATIC.into_iter().find(is_named).unwrap_or(Self::Rule)
    }

    /// Its name, which is also the policy of an automatic split's proposal.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Affinity => "affinity",
            Self::Size => "size",
            Self::Load => "load",
            Self::Model => "model",
            Self::Rule => "rule",
            Self::Operator => "operator",
            Self::Entity => "entity",
        }
    }

    /// The origin of such a split's proposal.
    pub fn origin(self) -> Origin {
        match self {
            Self::Affinity | Self::Load => Origin::Balance,
            Self::Size | Self::Rule | Self::Entity => Origin::Rule,
            Self::Model => Origin::Model,
            Self::Operator => Origin::Manual,
        }
    }

    /// Whether the cluster chose the split, and so may undo it.
    pub fn is_automatic(self) -> bool {
        Self::AUTOMATIC.contains(&self)
    }
}

impl Splitting {
    /// The prefixes that are kept in one shard, in key order.
    pub fn together(&self) -> impl Iterator<Item = &[u8]> {
        self.together.iter().map(Vec::as_slice)
    }

    /// The collections, each of whose entities is kept in one shard.
    pub fn collections(&self) -> &Collections {
        &self.collections
    }

    /// The first key of the entity, or the shortest kept prefix, that a boundary at `key` would divide.
    pub fn divided_at<'a>(&'a self, key: &'a [u8]) -> Option<&'a [u8]> {
        self.together()
            .find(|prefix| key.len() > prefix.len() && key.starts_with(prefix))
            .or_else(|| self.collections.entity_divided_at(key))
    }

    /// Where `range` may be split: at `key`, or else at an end of the entity or prefix that this would divide.
    pub fn split_key(&self, range: &KeyRange, key: Vec<u8>) -> Option<Vec<u8>> {
        let choices = match self.divided_at(&key) {
            Some(entity) if self.collections.owner_of(entity).is_some() => {
                [Some(entity.to_vec()), Some([entity, &[1]].concat())]
            }
            Some(prefix) => [Some(prefix.to_vec()), prefix_end(prefix)],
            None => [Some(key), None],
        };
        choices
            .into_iter()
            .flatten()
            .find(|key| *key > range.start && range.contains(key))
    }

    pub(crate) fn changed(&self, change: &SplittingChange, intent: &Intent) -> Result<Self, RulesError> {
        let mut next = self.clone();
        match change {
            SplittingChange::ByAffinity(is_on) => next.by_affinity = *is_on,
            SplittingChange::KeepTogether(prefix) if prefix.len() > PREFIX_BYTES_MAX => {
                return Err(RulesError::PrefixLength(prefix.len()));
            }
            SplittingChange::KeepTogether(prefix) => {
                next.together.insert(prefix.clone());
            }
            SplittingChange::Release(prefix) => {
                next.together.take(prefix).ok_or(RulesError::UnknownPrefix)?;
            }
        }
        if next.together.len() > PREFIXES_MAX {
            return Err(RulesError::TooManyPrefixes);
        }
        next.check_against(intent).map(|()| next)
    }

    pub(crate) fn check_against(&self, intent: &Intent) -> Result<(), RulesError> {
        for (name, _) in self.collections.iter() {
            // Entities are not stored under their names, so a rule for `users/eu-` would miss them.
            let own = format!("{name}/").into_bytes();
            let is_within = |prefix: &[u8]| prefix.len() > own.len() && prefix.starts_with(&own);
            if intent.ruled_prefixes().any(is_within)
                || self
                    .together()
                    .any(|prefix| is_within(prefix) || own.starts_with(prefix))
            {
                return Err(RulesError::WithinCollection(name.to_owned()));
            }
        }
        match intent.ruled_prefixes().find_map(|prefix| self.divided_at(prefix)) {
            Some(prefix) => Err(RulesError::DividesPrefix(prefix.to_vec())),
            None => Ok(()),
        }
    }
}

impl fmt::Display for SplittingChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ByAffinity(true) => write!(f, "partitioning by affinity is on"),
            Self::ByAffinity(false) => write!(f, "partitioning by affinity is off"),
            Self::KeepTogether(prefix) => write!(f, "\"{}\" is kept in one shard", prefix.escape_ascii()),
            Self::Release(prefix) => write!(f, "\"{}\" may be split", prefix.escape_ascii()),
        }
    }
}
