//! Keyspaces: shards that are stores of their own, served through etcd's API.
//!
//! A keyspace's shard has an empty range of the native key space. No key is routed to it and no key splits it,
//! while moves, repair and the planner treat it like any other shard.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::{PrefixRule, ReadRule, Refusal, Region, ShardId, ShardRule, Survival};

const NAME_BYTES_MAX: usize = 63;
const QUOTA_BYTES_MIN: u64 = 1 << 10;
const RETENTION_MS_MIN: u64 = 1_000;
/// Up to the most that etcd advises.
const REQUEST_BYTES: RangeInclusive<u64> = 1 << 10..=10 << 20;
const TXN_OPS: RangeInclusive<u64> = 1..=32_000;

/// The settings of a keyspace. Rules that it leaves open are the cluster's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Keyspace {
    /// Unique in the cluster.
    pub name: String,
    /// Bytes of all versions above which it accepts no more data.
    pub quota_bytes: u64,
    /// The age at which history is compacted; `None` leaves that to clients.
    pub retention_ms: Option<u64>,
    /// The size of a put, deletion or transaction; `None` is etcd's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_bytes_max: Option<u64>,
    /// The entries in each list of a transaction; `None` is etcd's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub txn_ops_max: Option<u64>,
    /// The survival goal.
    pub survive: Option<Survival>,
    /// The regions that may hold replicas.
    pub regions: BTreeSet<Region>,
    /// The region that holds the home whenever it can.
    pub home: Option<Region>,
    /// The read rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reads: Option<ReadRule>,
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
    #[error("the retention must be at least {RETENTION_MS_MIN} ms, and changing it needs cluster version 6")]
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
    #[error("the request size must be from {} to {} bytes, not {found}", REQUEST_BYTES.start(), REQUEST_BYTES.end())]
    RequestBytes { found: u64 },
    #[error("the transaction size must be from {} to {} operations, not {found}", TXN_OPS.start(), TXN_OPS.end())]
    TxnOps { found: u64 },
    #[error(
        "certificates of the dropped keyspace {0} would count for a new one of that name; choose another name, or \
         revoke them and pass --reuse-name to `godwit keyspace create`, `keyspace import` or `backup restore`"
    )]
    NameRetired(String),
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
            request_bytes_max: None,
            txn_ops_max: None,
            survive: None,
            regions: BTreeSet::new(),
            home: None,
            reads: None,
        }
    }

    /// The name that a keyspace has once its import or restore has ended.
    pub fn final_name(name: &str) -> &str {
        name.strip_suffix(Self::STAGING_SUFFIX).unwrap_or(name)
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
        Self::check_name(Self::final_name(&self.name))?;
        if self.quota_bytes < QUOTA_BYTES_MIN {
            return Err(KeyspaceError::Quota(self.quota_bytes).into());
        }
        if self
            .retention_ms
            .is_some_and(|retention| retention < RETENTION_MS_MIN)
        {
            return Err(KeyspaceError::Retention.into());
        }
        if let Some(found) = self
            .request_bytes_max
            .filter(|bytes| !REQUEST_BYTES.contains(bytes))
        {
            return Err(KeyspaceError::RequestBytes { found }.into());
        }
        if let Some(found) = self.txn_ops_max.filter(|count| !TXN_OPS.contains(count)) {
            return Err(KeyspaceError::TxnOps { found }.into());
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
    pub fn rule<'a>(&'a self, cluster: ShardRule<'a>) -> ShardRule<'a> {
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
