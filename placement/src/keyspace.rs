//! Keyspaces: shards that are stores of their own, served through etcd's API.
//!
//! A keyspace's shard has an empty range of the native key space. No key is routed to it and no key splits it,
//! while moves, repair and the planner treat it like any other shard.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{PrefixRule, Refusal, Region, ShardId, ShardRule, Survival};

const NAME_BYTES_MAX: usize = 63;
const QUOTA_BYTES_MIN: u64 = 1 << 10;
const RETENTION_MS_MIN: u64 = 1_000;

/// The settings of a keyspace. Rules that it leaves open are the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keyspace {
    /// Unique in the cluster.
    pub name: String,
    /// Bytes of all versions above which it accepts no more data.
    pub quota_bytes: u64,
    /// The age at which history is compacted; `None` leaves that to clients. Fixed at creation.
    pub retention_ms: Option<u64>,
    /// The survival goal.
    pub survive: Option<Survival>,
    /// The regions that may hold replicas.
    pub regions: BTreeSet<Region>,
    /// The region that holds the home whenever it can.
    pub home: Option<Region>,
}

/// A change of the set of keyspaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum KeyspaceChange {
    /// Adds an empty keyspace.
    Create(Keyspace),
    /// Replaces a keyspace's settings, its name included.
    Update {
        /// Its shard.
        shard: ShardId,
        /// The new settings.
        keyspace: Keyspace,
        /// The keyspace that has the name now, and is dropped in the same step.
        replaces: Option<ShardId>,
    },
    /// Removes a keyspace and its data.
    Drop(ShardId),
}

/// Why a [`KeyspaceChange`] is refused.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum KeyspaceError {
    #[error("a keyspace name has 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_', and no '-' at the start")]
    Name,
    #[error("the quota must be at least {QUOTA_BYTES_MIN} bytes, not {0}")]
    Quota(u64),
    #[error("the retention must be at least {RETENTION_MS_MIN} ms, and cannot be changed later")]
    Retention,
    #[error("keyspace {0} exists already")]
    Exists(String),
    #[error("the home region {0} is not among the keyspace's regions")]
    HomeOutside(Region),
    #[error("no host that takes replicas is in the keyspace's regions")]
    NoHosts,
    #[error("the cluster still waits for the hosts that `godwit init` asked for")]
    ClusterIncomplete,
    #[error("the cluster has its maximum of {} shards", crate::SHARDS_MAX)]
    TooMany,
    #[error("a keyspace is never split or merged")]
    Indivisible,
}

impl From<KeyspaceError> for Refusal {
    fn from(error: KeyspaceError) -> Self {
        Refusal::Keyspace(error)
    }
}

impl Keyspace {
    /// The keyspace of a listener that names none.
    pub const DEFAULT: &str = "default";
    /// Ends the name of a keyspace while an import or restore fills it. No listener can have such a name.
    pub const STAGING_SUFFIX: &str = ".importing";

    /// A keyspace with etcd's defaults: a quota of 2 GiB, and no automatic compaction.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            quota_bytes: 2 << 30,
            retention_ms: None,
            survive: None,
            regions: BTreeSet::new(),
            home: None,
        }
    }

    /// Checks a name that a user chose.
    pub fn check_name(name: &str) -> Result<(), KeyspaceError> {
        let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len())
            && !name.starts_with('-')
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if is_valid {
            Ok(())
        } else {
            Err(KeyspaceError::Name)
        }
    }

    /// Checks what does not depend on the cluster.
    pub fn validate(&self) -> Result<(), Refusal> {
        Self::check_name(self.name.strip_suffix(Self::STAGING_SUFFIX).unwrap_or(&self.name))?;
        if self.quota_bytes < QUOTA_BYTES_MIN {
            return Err(KeyspaceError::Quota(self.quota_bytes).into());
        }
        if self
            .retention_ms
            .is_some_and(|retention| retention < RETENTION_MS_MIN)
        {
            return Err(KeyspaceError::Retention.into());
        }
        if self.regions.is_empty() && self.home.is_none() {
            return Ok(());
        }
        let rule = PrefixRule {
            prefix: Vec::new(),
            regions: self.regions.clone(),
            home: self.home.clone(),
        };
        rule.validate().map_err(Refusal::InvalidRules)
    }

    /// Its rule, given the cluster's rule for all keys.
    pub(crate) fn rule<'a>(&'a self, cluster: ShardRule<'a>) -> ShardRule<'a> {
        let rule = ShardRule {
            survive: self.survive.or(cluster.survive),
            regions: Some(&self.regions)
                .filter(|regions| !regions.is_empty())
                .or(cluster.regions),
            home: None,
        };
        ShardRule {
            home: self
                .home
                .as_ref()
                .or(cluster.home)
                .filter(|home| rule.allows(home)),
            ..rule
        }
    }
}
