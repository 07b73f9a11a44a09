//! What a replica holds, for those who check replicas against each other from outside: cheap enough to be asked for
//! at every step of a simulation.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::ops::Range;

use placement::{Members, ReplicaId};
use storage::log::LogGroup;

use crate::convert;
use crate::group::Group;
use crate::types::{LogId, Position};

/// Where a replica stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vitals {
    /// Its term.
    pub term: u64,
    /// Whether it takes itself for the leader of that term.
    pub role: Role,
    /// The last entry of its log, durable or not.
    pub last_index: Option<u64>,
    /// The last entry that is durable here, or purged.
    pub flushed_index: Option<u64>,
    /// The last entry that it knows to be committed.
    pub committed: Option<Position>,
    /// The last entry applied.
    pub applied: Option<Position>,
    /// The last entry applied that set a membership.
    pub membership_index: Option<u64>,
    /// The last entry purged.
    pub purged_index: Option<u64>,
}

/// What a replica takes itself for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// The leader of its term.
    Leader,
    /// Anything else.
    Other,
}

/// An entry's place and a hash of all its bytes: equal for equal entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryPrint {
    /// Its place.
    pub at: Position,
    /// Its hash.
    pub print: u64,
}

impl Group {
    /// Where this replica stands. The parts may be of slightly different moments while the replica works.
    pub fn vitals(&self) -> Vitals {
        let (term, is_leader, last_index, committed) = self.registered().core.see(|metrics| {
            let is_leader = metrics.current_leader == Some(metrics.id);
            (
                metrics.current_term,
                is_leader,
                metrics.last_log_index,
                metrics.local_committed,
            )
        });
        let (applied, membership_index) = self.registered().cell.position();
        let position = |id: LogId| Position {
            term: id.committed_leader_id().term,
            index: id.index(),
        };
        Vitals {
            term,
            role: if is_leader { Role::Leader } else { Role::Other },
            last_index,
            flushed_index: self.log().flushed_index(),
            committed: committed.map(position),
            applied: applied.map(position),
            membership_index,
            purged_index: self.log().purged().map(|(index, _)| index),
        }
    }

    /// The term of the vote in the WAL, or 0 without one.
    pub fn saved_term(&self) -> io::Result<u64> {
        Ok(crate::log_store::stored_vote(&self.log())?.map_or(0, |vote| vote.leader_id().term))
    }

    /// The voters of each configuration in this replica's newest membership, committed or not.
    pub fn newest_voters(&self) -> Vec<BTreeSet<ReplicaId>> {
        self.newest_members().voters
    }

    /// This replica's newest membership, committed or not.
    pub fn newest_members(&self) -> Members {
        self.registered().core.see(|metrics| {
            let membership = metrics.membership_config.membership();
            let configs = membership.get_joint_config().iter();
            Members {
                index: metrics.membership_config.log_id().map_or(0, |id| id.index()),
                hosts: crate::group::hosts_of(membership),
                voters: configs
                    .map(|voters| voters.iter().copied().map(ReplicaId).collect())
                    .collect(),
            }
        })
    }

    /// The prints of the entries in `range` that are in this replica's log, in order.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn entry_prints(&self, range: Range<u64>) -> io::Result<Vec<EntryPrint>> {
        let records = self.log().read(range, usize::MAX).map_err(io::Error::other)?;
        let print = |payload: bytes::Bytes| {
            let mut hasher = DefaultHasher::new();
            payload.hash(&mut hasher);
            let id = convert::decode_record(payload)?.log_id;
            Ok(EntryPrint {
                at: Position {
                    term: id.committed_leader_id().term,
                    index: id.index(),
                },
                print: hasher.finish(),
            })
        };
        records.into_iter().map(|record| print(record.payload)).collect()
    }

    /// The mean size of the next few log entries from index `first` on, or 0 if there are none.
    #[must_use]
    pub fn mean_entry_bytes(&self, first: u64) -> u64 {
        const SAMPLE_ENTRIES: u64 = 256;
        let log = self.log();
        let end = log.last_index().map_or(0, |last| last + 1);
        let count = end.saturating_sub(first).min(SAMPLE_ENTRIES);
        log.bytes_of(first..first + count) / count.max(1)
    }

    pub(crate) fn log(&self) -> storage::log::GroupLog {
        self.raft_host().log_of(LogGroup(self.replica().0))
    }
}
