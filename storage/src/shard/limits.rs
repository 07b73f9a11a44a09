//! What a shard accepts and how long it remembers.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;

use super::machine::State;
use super::record::{Kind, LimitsBody, seal};

/// A limit that this build does not know: a replica made without it would not do as the others.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this build knows no limit {0:?} of a shard")]
pub struct UnknownLimit(pub String);

/// What a shard accepts and how long it remembers. Part of the replicated state, because outcomes
/// depend on it: set when the shard is created, changed only by its own log, and carried by snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// The longest key, in bytes.
    pub key_bytes_max: u64,
    /// The longest value, in bytes.
    pub value_bytes_max: u64,
    /// How long a session may be idle, in milliseconds of stamped time, before it is closed. At
    /// least ten times the longest deadline.
    pub session_idle_ms: u64,
    /// How many sessions may be open. One more closes the idlest, if that was idle for
    /// `evictable_idle_ms`, and is refused otherwise.
    pub sessions_max: u64,
    /// How long a session must have been idle, in milliseconds of stamped time, before it may be
    /// closed to make room for another. At least the longest deadline: within it a client may still
    /// retry, and without its session the retry would run a second time.
    pub evictable_idle_ms: u64,
    /// How many outcomes a session remembers at most. Clients rely on 1,024 (`kv.proto`): never make it smaller.
    pub outcomes_max: u64,
    /// How long superseded versions stay readable, in milliseconds of stamped time.
    pub retention_ms: u64,
    /// How many comparisons and actions a transaction may have.
    pub transaction_actions_max: u64,
    /// How many pairs one scan of a transaction may give.
    pub transaction_pairs_max: u64,
    /// How many bytes of keys and values a transaction may give, roughly.
    pub transaction_bytes_max: u64,
    /// How many leases there may be.
    pub leases_max: u64,
    /// How many keys may hang on a lease: they go at one revision.
    pub lease_keys_max: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes_max: 4 << 10,
            value_bytes_max: 1 << 20,
            session_idle_ms: 10 * 60 * 1_000,
            sessions_max: 4_096,
            evictable_idle_ms: 60 * 1_000,
            outcomes_max: 1_024,
            retention_ms: 5 * 60 * 1_000,
            transaction_actions_max: 128,
            transaction_pairs_max: 1_000,
            transaction_bytes_max: 4 << 20,
            leases_max: 10_000,
            lease_keys_max: 10_000,
        }
    }
}

impl Limits {
    /// The limits of a keyspace, which admit no native key and no session.
    pub fn of_keyspace(retention_ms: Option<u64>) -> Limits {
        Limits {
            key_bytes_max: 0,
            value_bytes_max: 0,
            sessions_max: 0,
            retention_ms: retention_ms.unwrap_or(u64::MAX),
            leases_max: 100_000,
            ..Limits::default()
        }
    }

    /// Whether these are the limits of a keyspace.
    pub fn is_keyspace(&self) -> bool {
        self.key_bytes_max == 0 && self.sessions_max == 0
    }

    /// Every limit by its name.
    pub fn by_name(mut self) -> BTreeMap<String, u64> {
        let named = self.named_mut().into_iter();
        named.map(|(name, limit)| (name.to_owned(), *limit)).collect()
    }

    /// These limits, but for those that are named.
    ///
    /// # Errors
    /// When a name is none of a limit.
    pub fn with(mut self, by_name: &BTreeMap<String, u64>) -> Result<Limits, UnknownLimit> {
        for (name, value) in by_name {
            let mut named = self.named_mut().into_iter();
            let found = named.find(|(known, _)| known == name);
            let (_, limit) = found.ok_or_else(|| UnknownLimit(name.clone()))?;
            *limit = *value;
        }
        Ok(self)
    }

    fn named_mut(&mut self) -> [(&'static str, &mut u64); 12] {
        [
            ("key_bytes_max", &mut self.key_bytes_max),
            ("value_bytes_max", &mut self.value_bytes_max),
            ("session_idle_ms", &mut self.session_idle_ms),
            ("sessions_max", &mut self.sessions_max),
            ("evictable_idle_ms", &mut self.evictable_idle_ms),
            ("outcomes_max", &mut self.outcomes_max),
            ("retention_ms", &mut self.retention_ms),
            ("transaction_actions_max", &mut self.transaction_actions_max),
            ("transaction_pairs_max", &mut self.transaction_pairs_max),
            ("transaction_bytes_max", &mut self.transaction_bytes_max),
            ("leases_max", &mut self.leases_max),
            ("lease_keys_max", &mut self.lease_keys_max),
        ]
    }
}

/// A log entry of cluster version 9 that changes a shard's limits.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LimitsEntry {
    #[prost(uint64, tag = "1")]
    pub(crate) stamped_ms: u64,
    #[prost(message, required, tag = "2")]
    pub(crate) limits: LimitsBody,
}

impl Limits {
    /// The entry that makes these a shard's limits. It needs cluster version 9.
    pub fn encode_change(self, stamped_ms: u64) -> Bytes {
        let limits = self.into();
        seal(Kind::Limits, b"", &LimitsEntry { stamped_ms, limits })
    }

    /// These limits, but with room for all keys, values and moves that `earlier` admitted. A shard must still delete
    /// and receive those, so its home enforces lower limits before the proposal.
    #[must_use]
    pub fn with_room_for(self, earlier: &Limits) -> Limits {
        // Seeded bug B170: a lowered limit applies to what is stored too.
        if crate::seeded_bug::is_on("B170") {
            return self;
        }
        Limits {
            key_bytes_max: self.key_bytes_max.max(earlier.key_bytes_max),
            value_bytes_max: self.value_bytes_max.max(earlier.value_bytes_max),
            transaction_actions_max: self.transaction_actions_max.max(earlier.transaction_actions_max),
            ..self
        }
    }
}

impl State {
    pub(super) fn change_limits(&mut self, limits: Limits) {
        if limits.retention_ms != self.limits.retention_ms {
            self.retention.restart(limits.retention_ms);
        }
        self.limits = limits.with_room_for(&self.limits);
    }
}

impl From<Limits> for LimitsBody {
    fn from(limits: Limits) -> LimitsBody {
        LimitsBody {
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
            session_idle_ms: limits.session_idle_ms,
            sessions_max: limits.sessions_max,
            outcomes_max: limits.outcomes_max,
            retention_ms: limits.retention_ms,
            evictable_idle_ms: limits.evictable_idle_ms,
            transaction_actions_max: limits.transaction_actions_max,
            transaction_pairs_max: limits.transaction_pairs_max,
            transaction_bytes_max: limits.transaction_bytes_max,
            leases_max: limits.leases_max,
            lease_keys_max: limits.lease_keys_max,
        }
    }
}

impl From<&LimitsBody> for Limits {
    fn from(body: &LimitsBody) -> Limits {
        Limits {
            key_bytes_max: body.key_bytes_max,
            value_bytes_max: body.value_bytes_max,
            session_idle_ms: body.session_idle_ms,
            sessions_max: body.sessions_max,
            outcomes_max: body.outcomes_max,
            retention_ms: body.retention_ms,
            evictable_idle_ms: body.evictable_idle_ms,
            transaction_actions_max: body.transaction_actions_max,
            transaction_pairs_max: body.transaction_pairs_max,
            transaction_bytes_max: body.transaction_bytes_max,
            leases_max: body.leases_max,
            lease_keys_max: body.lease_keys_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_come_back_from_their_names_and_an_unknown_one_is_refused() {
        let limits = Limits {
            retention_ms: 7,
            leases_max: 8,
            ..Limits::default()
        };
        let mut by_name = limits.by_name();
        assert_eq!(by_name.len(), 12);
        assert_eq!(Limits::default().with(&by_name), Ok(limits));
        by_name.insert("moons_max".into(), 1);
        let refused = Limits::default().with(&by_name);
        assert_eq!(refused, Err(UnknownLimit("moons_max".into())));
    }
}
