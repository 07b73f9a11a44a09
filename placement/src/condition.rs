//! What hosts measure of their disks and memory.
//!
//! The controller polls a [`Reading`] of every host. Only changes of its [`Condition`] enter the placement log, from
//! cluster version 6 on, so that the state machine can heed alarms when it places a keyspace or admits a move.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::ids::{HostId, ShardId};

/// A host becomes tight with less than this share of its usable space left.
const TIGHT_PERCENT: u64 = 10;
/// It stays tight until this share is left.
const RELIEVED_PERCENT: u64 = 15;
/// What an optional copy must leave. It is above both thresholds, so that shedding never undoes such a copy.
const RESERVE_PERCENT: u64 = 20;
/// An optional copy is budgeted at this multiple of its size, for its WAL entries and partly filled pages.
const COPY_OVERHEAD: u64 = 2;
/// With less of its memory in key indexes, a host is short because of its clients, and shedding would not help.
const INDEX_PERCENT_MIN: u64 = 20;

/// How fit a host is for more work, best first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Condition {
    /// No alarm, and space to spare.
    #[default]
    Sound,
    /// Close to NOSPACE. It sheds replicas, and takes one only where that is required.
    Tight,
    /// Short of memory, or its disk is slow. It takes nothing new; [`Memory`] decides whether it sheds.
    Impaired,
    /// NOSPACE is raised. It sheds replicas and takes nothing new.
    Full,
}

/// A host's disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// What its replicas and its WAL take.
    pub used_bytes: u64,
    /// What it can add before it raises NOSPACE.
    pub room_bytes: u64,
}

/// A host's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    /// What it uses, without caches that give way.
    pub used_bytes: u64,
    /// The usage at which it raises NOMEMORY.
    pub alarm_bytes: u64,
    /// What its key indexes take.
    pub index_bytes: u64,
}

/// A host's last report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// Its condition.
    pub condition: Condition,
    /// `None` from releases before 0.3.
    pub space: Option<DiskSpace>,
    /// `None` without a limit, and from releases before 0.4.
    pub memory: Option<Memory>,
    /// Whether it missed the last poll. The log counts it as up for some seconds more.
    pub is_silent: bool,
    /// See [`Placement::is_on_probation`](crate::Placement::is_on_probation).
    pub is_on_probation: bool,
}

/// What the controller knows beyond the placement log. What is absent restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readings {
    /// By host.
    pub hosts: BTreeMap<HostId, Reading>,
    /// The size of one replica of each shard, with the versions that it retains.
    pub shard_bytes: BTreeMap<ShardId, u64>,
    /// The memory of one replica's key index.
    pub index_bytes: BTreeMap<ShardId, u64>,
    /// The same if none of it were on disk. A copy arrives in that form.
    pub whole_index_bytes: BTreeMap<ShardId, u64>,
}

impl Condition {
    /// Whether the host has raised an alarm.
    pub fn is_alarm(self) -> bool {
        self >= Self::Impaired
    }

    /// Whether replicas should leave the host.
    pub fn sheds(self) -> bool {
        matches!(self, Self::Tight | Self::Full)
    }
}

impl DiskSpace {
    /// Whether a host that was in the condition `before` is close to NOSPACE.
    pub fn is_tight(self, before: Condition) -> bool {
        self.room_bytes
            < self.share(if before.sheds() {
                RELIEVED_PERCENT
            } else {
                TIGHT_PERCENT
            })
    }

    /// The total size of the shards that optional moves may bring here.
    pub(crate) fn spare_bytes(self) -> u64 {
        self.room_bytes.saturating_sub(self.share(RESERVE_PERCENT)) / COPY_OVERHEAD
    }

    fn share(self, percent: u64) -> u64 {
        self.used_bytes.saturating_add(self.room_bytes) / 100 * percent
    }
}

impl Memory {
    /// Memory has the same thresholds as disk space.
    pub(crate) fn as_space(self) -> DiskSpace {
        DiskSpace {
            used_bytes: self.used_bytes,
            room_bytes: self.alarm_bytes.saturating_sub(self.used_bytes),
        }
    }

    pub(crate) fn sheds(self) -> bool {
        self.as_space().is_tight(Condition::Sound)
            && self.index_bytes > self.alarm_bytes / 100 * INDEX_PERCENT_MIN
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sound => "has enough disk space and memory",
            Self::Tight => "is short of disk space",
            Self::Impaired => "is degraded, is short of memory or has a slow disk",
            Self::Full => "has no disk space left",
        })
    }
}
