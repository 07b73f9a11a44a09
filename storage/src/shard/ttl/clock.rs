//! The replicated clock of TTLs and request ids. It may lose time, but never gains any.
//!
//! Every batch carries its leader's uptime, and the difference between two of one leader has passed. The gap to the
//! next leader is bridged by that leader's [`Observation`], which says how long ago the last batch was at
//! least.

use bytes::Bytes;
use prost::Message;

use crate::shard::record::{BatchBody, Kind, seal};
use crate::shard::rules::Rules;

/// What a leader adds to a batch from [`Rules::V7`] on.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Stamp {
    /// The term in which it led when it read its clocks; 0 if it did not lead yet.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// Names the run of the replica. Uptimes of different runs cannot be compared.
    #[prost(fixed64, tag = "2")]
    pub run: u64,
    /// Its monotonic clock.
    #[prost(uint64, tag = "3")]
    pub uptime_ms: u64,
    /// Its Unix time, which only converts between TTLs and the expiry times that clients see.
    #[prost(uint64, tag = "4")]
    pub unix_ms: u64,
    /// Its latest observation, if the shard has expiring keys.
    #[prost(message, optional, tag = "5")]
    pub observed: Option<Observation>,
    /// A snapshot at this revision is being read, and stays for another retention period. Needs cluster version 9.
    #[prost(uint64, optional, tag = "21")]
    pub keeps_revision: Option<u64>,
    /// The old versions are too large to stay for another retention period, if this entry ends an outage.
    #[prost(bool, tag = "22")]
    pub has_large_history: bool,
    /// The entry deletes overdue keys, and has an outcome for that. It must have no mutations.
    #[prost(bool, tag = "6")]
    pub expires_keys: bool,
    /// No limit of leases is configured, so the default of earlier releases ends here.
    #[prost(bool, tag = "7")]
    pub lifts_lease_limit: bool,
    /// Raises [`ShardStore::map_version_min`](crate::shard::ShardStore::map_version_min). Needs cluster version 9.
    #[prost(uint64, tag = "20")]
    pub map_version_min: u64,
    /// Raises the append floor. See [`Stamp::note_imported_key`]. Needs [`Rules::V10`].
    #[prost(uint64, tag = "23")]
    pub append_floor: u64,
}

/// A time on a replica's monotonic clock by which the shard's clock had a certain state.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Observation {
    /// See [`ExpiryStatus::ticks`](super::ExpiryStatus::ticks).
    #[prost(uint64, tag = "1")]
    pub ticks: u64,
    /// No earlier than the stamp that led to `ticks`.
    #[prost(uint64, tag = "2")]
    pub uptime_ms: u64,
}

/// A leader's monotonic clock at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// See [`Stamp::run`].
    pub run: u64,
    /// See [`Stamp::uptime_ms`].
    pub uptime_ms: u64,
}

/// What the shard remembers of the latest stamps.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Clock {
    #[prost(uint64, tag = "1")]
    pub(super) ticks: u64,
    /// 0: `uptime_ms` must not be counted from.
    #[prost(uint64, tag = "2")]
    term: u64,
    #[prost(fixed64, tag = "3")]
    run: u64,
    #[prost(uint64, tag = "4")]
    uptime_ms: u64,
    #[prost(uint64, tag = "5")]
    pub(in crate::shard) unix_ms: u64,
    /// Begins at the shard's wall clock, and then advances only by the time that has certainly passed.
    #[prost(uint64, optional, tag = "6")]
    pub(in crate::shard) steady_ms: Option<u64>,
    /// The term of the latest batch, with or without a stamp. 0 before [`Rules::V9`].
    #[prost(uint64, tag = "7")]
    pub(in crate::shard) entry_term: u64,
}

impl Stamp {
    /// Like [`Rules::encode_batch`], once cluster version 7 is active.
    pub fn encode_batch(self, stamped_ms: u64, mutations: impl IntoIterator<Item = Bytes>) -> Bytes {
        self.encode_under(Rules::V7, stamped_ms, mutations)
    }

    /// The same under these or later rules.
    pub fn encode_under(
        self,
        rules: Rules,
        stamped_ms: u64,
        mutations: impl IntoIterator<Item = Bytes>,
    ) -> Bytes {
        let body = BatchBody {
            stamped_ms,
            mutations: mutations.into_iter().collect(),
            rules: rules.into(),
            stamp: Some(self),
        };
        seal(Kind::StepBatch, b"", &body)
    }
}

impl Clock {
    /// Takes the stamp of an entry of `term`, and returns the milliseconds that have certainly passed.
    pub(super) fn tick(&mut self, stamp: &Stamp, term: u64) -> u64 {
        let continues = (self.term, self.run) == (stamp.term, stamp.run) && stamp.term == term;
        let since_ms = match stamp.observed {
            _ if continues => self.uptime_ms,
            Some(observed) if observed.ticks == self.ticks => observed.uptime_ms,
            _ => stamp.uptime_ms,
        };
        *self = Self {
            ticks: self.ticks.wrapping_add(1),
            // Another leader may have written since a stamp from outside the entry's term.
            term: if stamp.term == term { term } else { 0 },
            run: stamp.run,
            // Batches can overtake each other on their way to the log.
            uptime_ms: stamp.uptime_ms.max(since_ms),
            unix_ms: stamp.unix_ms,
            ..*self
        };
        self.uptime_ms - since_ms
    }

    /// The latest stamp, unless keys may have been written after it.
    pub(super) fn reading(&self) -> Option<Reading> {
        (self.term != 0).then_some(Reading {
            run: self.run,
            uptime_ms: self.uptime_ms,
        })
    }

    /// For a shard that is split off. Its terms begin at 1, so a higher one of its parent would hide an election.
    pub(in crate::shard) fn for_new_group(self) -> Self {
        Self {
            entry_term: self.entry_term.min(1),
            ..self
        }
    }

    /// After a merge, the time since the last stamp may precede puts of the other shard.
    pub(in crate::shard) fn absorb(&mut self, other: &Self) {
        // Scrubs must agree with older builds while those can be members.
        if self.ticks > 0 || other.ticks > 0 {
            self.ticks = self.ticks.wrapping_add(1);
            self.term = 0;
            self.unix_ms = self.unix_ms.max(other.unix_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_that_one_replica_measured_is_counted() {
        let mut clock = Clock::default();
        for (case, entry_term, term, run, uptime_ms, observed, passed_ms) in [
            ("first", 1, 1, 1, 500, None, 0),
            ("same leader", 1, 1, 1, 600, None, 100),
            ("overtaken", 1, 1, 1, 550, None, 0),
            ("not counted twice", 1, 1, 1, 610, None, 10),
            ("new leader", 2, 2, 2, 9_000, Some((4, 8_000)), 1_000),
            ("outdated observation", 3, 3, 1, 2_000, Some((4, 700)), 0),
            ("restart in a term", 3, 3, 4, 5, None, 0),
            ("after the restart", 3, 3, 4, 25, None, 20),
            ("stamped in an earlier term", 5, 3, 4, 30, None, 0),
            ("not counted from", 5, 5, 4, 900, None, 0),
        ] {
            let stamp = Stamp {
                term,
                run,
                uptime_ms,
                observed: observed.map(|(ticks, uptime_ms)| Observation { ticks, uptime_ms }),
                ..Stamp::default()
            };
            assert_eq!(clock.tick(&stamp, entry_term), passed_ms, "{case}");
        }
    }
}
