//! The upkeep entry, which switches a shard to the rules of cluster version 3 and records the ages of leases.
//!
//! Entries before a shard's first upkeep entry keep their old outcomes. After it:
//! - a full session table evicts its least recently used session instead of refusing a new one;
//! - a lease id and a renewal count never recur together, so every replica can time a lease by them;
//! - request ids deduplicate mutations;
//! - `SkipRevisions` is a valid operation.

use bytes::Bytes;
use prost::Message;

use super::machine::State;
use super::record::{Kind, seal};
use super::store::ShardStore;

/// The body of an upkeep entry.
#[derive(Clone, PartialEq, Message)]
pub struct Upkeep {
    /// The leader's time, in milliseconds.
    #[prost(uint64, tag = "1")]
    pub stamped_ms: u64,
    /// Ages that the leader measured.
    #[prost(message, repeated, tag = "2")]
    pub ages: Vec<LeaseAge>,
}

/// A lower bound of the time since a lease's last renewal.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct LeaseAge {
    /// The lease.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// Its renewal count. The age is ignored if the lease was renewed since.
    #[prost(uint64, tag = "2")]
    pub renewals: u64,
    /// The age in milliseconds.
    #[prost(uint64, tag = "3")]
    pub age_ms: u64,
}

/// What a replica needs to time a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LeaseTimer {
    /// The lease's TTL in milliseconds.
    pub ttl_ms: u64,
    /// Its age according to the log.
    pub logged: LeaseAge,
}

impl Upkeep {
    /// The log payload. Propose it only once cluster version 3 is active.
    pub fn payload(&self) -> Bytes {
        seal(Kind::Upkeep, b"", self)
    }
}

impl State {
    pub(super) fn apply_upkeep(&mut self, upkeep: &Upkeep) {
        self.leases.make_counts_unique();
        upkeep.ages.iter().for_each(|age| self.leases.record_age(age));
    }

    /// Whether an upkeep entry was applied here, or in a shard that this one descends from.
    pub(super) fn is_upgraded(&self) -> bool {
        self.leases.count_floor() > 0
    }
}

impl ShardStore {
    /// Whether the shard follows the rules of cluster version 3.
    pub fn is_upgraded(&self) -> bool {
        self.shared.read().state.is_upgraded()
    }

    /// Whether the shard has sessions or leases, and still follows the earlier rules for them.
    pub fn needs_upgrade(&self) -> bool {
        let state = &self.shared.read().state;
        !state.is_upgraded() && !state.is_frozen && state.sessions.count() + state.leases.count() > 0
    }

    /// The timers of all leases, by id.
    pub fn lease_timers(&self) -> Vec<LeaseTimer> {
        self.shared.read().state.leases.timers().collect()
    }

    /// Sessions that were evicted recently, and whose ids are still blocked.
    pub fn evicted_sessions(&self) -> u64 {
        let sessions = &self.shared.read().state.sessions;
        sessions.count() - sessions.open_count()
    }
}
