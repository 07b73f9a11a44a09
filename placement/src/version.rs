//! The cluster version: which kinds of entries the logs may hold.
//!
//! It rises in two entries. The first announces it, once every member has reported support; each host then
//! raises the format of its data directory, which locks older builds out. The second activates it. Entries
//! before that replay with the outcome that they had under the older version.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::command::Command;
use crate::keyspace::KeyspaceChange::{Create, Update};
use crate::migration::ProposalKind;

/// A set of entry kinds and outcomes that all hosts of a cluster agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// Release 0.1, whose hosts report no version.
    pub const FIRST: Self = Self(1);
    /// Standbys, vote shifts, placement rules and batched commands.
    pub const STANDBYS: Self = Self(2);
    /// Session eviction, logged lease ages, skipped revisions, a rewindable clock and pruned tombstones.
    pub const SHARD_RULES: Self = Self(3);
    /// Keyspaces.
    pub const KEYSPACES: Self = Self(4);
    /// TLS modes, users and roles; transactions over shards.
    pub const SECURITY: Self = Self(5);
    /// Release 0.3: partitioning by affinity, and placement that follows observed accesses.
    pub const LOCALITY: Self = Self(6);
    /// Release 0.4: adoption after a forced recovery, and the replacement of damaged replicas.
    pub const ADOPTION: Self = Self(7);
    /// Collections of entities.
    pub const COLLECTIONS: Self = Self(7);
    /// Release 0.5: entities of any size, and directories of collections that survive a region.
    pub const LARGE_ENTITIES: Self = Self(8);
    /// The history names degradation among the causes of an impaired host.
    pub const DEGRADED_HOSTS: Self = Self(8);
    /// Release 0.6: the entries and files that enforce `docs/reference/guarantees.md`.
    pub const GUARANTEES: Self = Self(9);
    /// Release 0.7: an ordinary put raises no append floor.
    pub const APPEND_FLOORS: Self = Self(10);
    /// The lowest version at which this build serves. Older data opens, and is raised to it first.
    pub const SERVED_MIN: Self = Self::GUARANTEES;
    /// The highest version that this build supports.
    pub const LATEST: Self = Self::APPEND_FLOORS;
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The progress of an upgrade. Neither version ever falls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Versions {
    /// The version that hosts prepare their data directories for.
    pub announced: ClusterVersion,
    /// The version in force.
    pub active: ClusterVersion,
}

impl Command {
    /// The version that must be active before this is proposed: an older host stops at an unknown entry.
    pub fn version_required(&self) -> ClusterVersion {
        use ProposalKind::{AddStandby, RemoveStandby, Shift};
        match self {
            Command::ChangeAuth { change, .. } if change.needs_guarantees() => ClusterVersion::GUARANTEES,
            Command::ChangeCollection {
                change: crate::CollectionChange::ChooseRule { .. },
                ..
            } => ClusterVersion::LARGE_ENTITIES,
            Command::ChangeCollection {
                change: crate::CollectionChange::OwnShard { .. },
                ..
            } => ClusterVersion::GUARANTEES,
            Command::ChangeCollection { .. } => ClusterVersion::COLLECTIONS,
            Command::RestorePolicy { policy, .. } if !policy.intent.goals().is_empty() => {
                ClusterVersion::GUARANTEES
            }
            Command::RestorePolicy { policy, .. } if !policy.splitting.collections.is_empty() => {
                ClusterVersion::COLLECTIONS
            }
            Command::Widen(_) | Command::KeepExceptions(_) => ClusterVersion::GUARANTEES,
            Command::ChangeRestore { .. } => ClusterVersion::GUARANTEES,
            Command::ChangeGoal { .. } | Command::ChangeDataLimits { .. } => ClusterVersion::GUARANTEES,
            _ if self.is_restore() => ClusterVersion::LOCALITY,
            Command::Batch(_) | Command::ChangeRules { .. } => ClusterVersion::STANDBYS,
            Command::Propose(proposal) if proposal.reasons.copy_bytes.is_some() => ClusterVersion::ADOPTION,
            Command::Propose(proposal)
                if matches!(
                    proposal.kind,
                    AddStandby { .. } | RemoveStandby { .. } | Shift { .. }
                ) =>
            {
                ClusterVersion::STANDBYS
            }
            Command::ChangeSplitting { .. } => ClusterVersion::LOCALITY,
            Command::SetCondition { .. } => ClusterVersion::LOCALITY,
            Command::ChangeReads { .. } | Command::SetHolders { .. } => ClusterVersion::LOCALITY,
            Command::AdoptShard { .. } | Command::SetMissing { .. } => ClusterVersion::ADOPTION,
            Command::RewindClock { .. } => ClusterVersion::SHARD_RULES,
            Command::ChangeKeyspace {
                change: Create(keyspace) | Update { keyspace, .. },
                ..
            } if keyspace.request_bytes_max.or(keyspace.txn_ops_max).is_some()
                || keyspace.reads.is_some() =>
            {
                ClusterVersion::LOCALITY
            }
            Command::ChangeKeyspace { .. } => ClusterVersion::KEYSPACES,
            Command::ChangeAuth { .. } | Command::By { .. } => ClusterVersion::SECURITY,
            _ => ClusterVersion::FIRST,
        }
    }
}
