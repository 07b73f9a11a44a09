//! Reads under a lease.
//!
//! A holder finds the pending writes in its log, so the write path keeps no index of them.

use bytes::Bytes;
use placement::ReplicaId;
use storage::log::LogGroup;
use storage::seeded_bug;

use super::exchange::log_end;
use super::state::{Lease, LeaseState};
use crate::confirm::Claim;
use crate::convert;
use crate::group::Group;
use crate::read::ReadError;

/// A read waits for a longer backlog instead of searching it.
const PENDING_ENTRIES_MAX: u64 = 64;
const PENDING_BYTES_MAX: usize = 256 << 10;

/// A read that a holder may serve once it has applied enough, even if its lease ends meanwhile.
#[derive(Debug)]
#[must_use]
pub struct HeldRead {
    group: Group,
    index: u64,
}

impl HeldRead {
    /// Whether the state may be read now.
    pub fn is_ready(&self) -> bool {
        self.group.applied_index() >= self.index
    }

    /// Waits until the state may be read.
    ///
    /// # Errors
    /// When the replica stops, or has not applied the entries within 2 s.
    pub async fn wait(self) -> Result<(), ReadError> {
        self.group.has_applied(self.index).await
    }
}

/// A live read lease, for observers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseVitals {
    /// The term of the leader that it rests on.
    pub term: u64,
    /// That leader, which may be the replica itself.
    pub leader: ReplicaId,
    /// The last entry that reads take into account.
    pub covered: u64,
}

impl Group {
    /// As [`Self::read_index`], but without a round trip while this leader has a lease. The call keeps the lease
    /// renewed for five minutes. Assumes that clock rates are within 10 % of each other.
    ///
    /// # Errors
    /// As [`Self::read_index`].
    pub async fn read_at_home(&self) -> Result<(), ReadError> {
        let (replica, now) = (self.registered(), self.env().context.uptime());
        self.raft_host().lease_upkeep().note_read(self.id(), now);
        let lease = replica
            .fence
            .lease()
            .filter(|lease| lease.leader.replica == replica.replica);
        match lease.and_then(|_| Claim::of(self.id().0, replica)) {
            Some(claim) => self.has_applied(claim.seen).await,
            None => self.read_index().await,
        }
    }

    /// Begins a linearizable read at a replica that does not lead; `None` without a lease. `touches` must be true
    /// of every command that may change the result, or move the keys to another group.
    pub fn read_at_holder(&self, touches: impl Fn(&Bytes) -> bool) -> Option<HeldRead> {
        let floor = self.held_lease()?.floor;
        let (applied, last) = (self.applied_index(), log_end(self.raft_host(), self.registered()));
        // Seeded bug B72: a holder ignores pending writes.
        let needed = match last <= applied || seeded_bug::is_on("B72") {
            true => applied,
            false => self.last_touching(applied, last, touches).unwrap_or(last),
        };
        Some(HeldRead {
            group: self.clone(),
            index: needed.max(floor),
        })
    }

    /// Whether this replica has a read lease from another one.
    pub fn holds_read_lease(&self) -> bool {
        self.held_lease().is_some()
    }

    /// On the leader: the replicas that commits wait for.
    pub fn read_lease_holders(&self) -> Vec<ReplicaId> {
        self.registered()
            .fence
            .read(|state, now| state.holders(now).map(ReplicaId).collect())
    }

    /// This replica's read lease, as leader or as holder.
    pub fn lease_vitals(&self) -> Option<LeaseVitals> {
        let lease = self.registered().fence.lease()?;
        Some(LeaseVitals {
            term: lease.leader.term,
            leader: ReplicaId(lease.leader.replica),
            covered: lease.floor.max(log_end(self.raft_host(), self.registered())),
        })
    }

    /// The term and the leader whose leases keep this replica from voting now.
    pub fn promised_to(&self) -> Option<(u64, ReplicaId)> {
        let leader = self.registered().fence.read(LeaseState::promised_to)?;
        Some((leader.term, ReplicaId(leader.replica)))
    }

    fn held_lease(&self) -> Option<Lease> {
        let lease = self.registered().fence.lease();
        lease.filter(|lease| lease.leader.replica != self.replica().0)
    }

    fn applied_index(&self) -> u64 {
        self.registered().cell.position().0.map_or(0, |id| id.index())
    }

    /// The last pending entry that `touches`, or else `applied`; `None` if not all of them are at hand.
    fn last_touching(&self, applied: u64, last: u64, touches: impl Fn(&Bytes) -> bool) -> Option<u64> {
        let log = self.raft_host().log_of(LogGroup(self.replica().0));
        let pending = applied + 1..last + 1;
        if last - applied > PENDING_ENTRIES_MAX || log.bytes_of(pending.clone()) > PENDING_BYTES_MAX as u64 {
            return None;
        }
        let found = log.find(pending, PENDING_BYTES_MAX).ok();
        let records = found.filter(|found| found.is_in_memory())?.load().ok()?;
        if records.len() as u64 != last - applied {
            return None;
        }
        for record in records.into_iter().rev() {
            let command = convert::decode_record(record.payload).ok()?.payload.command;
            if command.is_some_and(|command| touches(&command.0)) {
                return Some(record.index);
            }
        }
        Some(applied)
    }
}
