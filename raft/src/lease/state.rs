//! One replica's part in read leases, as voter, leader and holder: a state machine without clocks or I/O.
//!
//! Times are the host's uptime. Nothing here is durable: a restarted replica holds no lease, does not lead, and
//! does not vote for longer than it may have promised.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The part of a lease that reads rely on; the rest is for clocks that run apart.
pub(crate) const LEASE_SHARE: f64 = 0.8;
/// A holder is slow if it acknowledges an entry this part of a lease later than another member.
const SLOW_SHARE: f64 = 1.0 / 3.0;
/// For how many leases a slow holder gets none, unless it acknowledges an entry in time.
const BARRED_LEASES: u32 = 30;
/// For how many it still gets none after that.
const PROBATION_LEASES: u32 = 2;
/// After how many leases without a request a holder is forgotten.
const FORGOTTEN_LEASES: u32 = 3;

/// A leadership, or a candidacy for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Leader {
    pub(crate) term: u64,
    pub(crate) replica: u64,
}

/// The start of a request for promises or for a grant. A lease counts from here, however late the answer is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    pub(crate) leader: Leader,
    pub(crate) at: Duration,
    epoch: u64,
}

/// A leader's answer to a holder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Grant {
    pub(crate) length: Duration,
    /// Entries up to this index may commit without the holder, so every read waits for them.
    pub(crate) floor: u64,
}

/// The right to serve reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lease {
    pub(crate) leader: Leader,
    pub(crate) since: Duration,
    pub(crate) floor: u64,
    until: Duration,
}

#[derive(Default)]
pub(crate) struct LeaseState {
    /// The highest vote, including one that still waits for the promise to end.
    vote: Leader,
    /// To whom this voter has promised to elect nobody else, and until when.
    promise: Option<(Leader, Duration)>,
    /// The latest leader known to have given up its leases for good.
    resigned: Option<Leader>,
    lease: Option<Lease>,
    /// Rises when the lease is voided, so that an answer still on its way cannot revive it.
    epoch: u64,
    /// Recalls in progress.
    recalls: usize,
    /// On a leader: who has asked for a lease, by leadership and replica.
    holders: BTreeMap<(Leader, u64), Holder>,
}

/// What a leader knows of a replica that asks for leases.
#[derive(Default)]
struct Holder {
    /// The length of a full lease.
    length: Duration,
    asked_at: Duration,
    /// Until then commits wait for it.
    until: Duration,
    floor: u64,
    matched: u64,
    /// Indexes that it lacks, and when another member acknowledged them; oldest first.
    lacks: VecDeque<(u64, Duration)>,
    barred_until: Duration,
}

/// The voter's side.
impl LeaseState {
    /// Records a vote before it takes effect. An election must then wait for [`Self::promised_until`].
    pub(crate) fn note_vote(&mut self, vote: Leader) {
        if std::mem::replace(&mut self.vote, vote) != vote {
            self.void();
        }
    }

    /// Promises to elect no other leader before `until`; false if this voter does not follow `leader`.
    pub(crate) fn promise(&mut self, leader: Leader, until: Duration) -> bool {
        let follows = self.vote == leader && self.resigned != Some(leader);
        if follows {
            self.promise = Some((leader, until.max(self.promised_until())));
        }
        follows
    }

    pub(crate) fn promised_until(&self) -> Duration {
        self.promise.map_or(Duration::ZERO, |(_, until)| until)
    }

    pub(crate) fn promised_to(&self, now: Duration) -> Option<Leader> {
        self.promise.filter(|(_, until)| now < *until).map(|(to, _)| to)
    }

    /// Ends the promise to a leader that has recalled its leases and ordered a transfer.
    pub(crate) fn release(&mut self, leader: Leader) {
        self.resigned = self.resigned.max(Some(leader));
        self.promise.take_if(|(to, _)| *to == leader);
    }
}

/// The side of whoever serves reads: a holder, or the leader itself.
impl LeaseState {
    /// Begins a request; `None` during a recall.
    pub(crate) fn ticket(&self, now: Duration) -> Option<Ticket> {
        (self.recalls == 0).then_some(Ticket {
            leader: self.vote,
            at: now,
            epoch: self.epoch,
        })
    }

    pub(crate) fn accept(&mut self, ticket: Ticket, grant: Grant) {
        let until = ticket.at + grant.length.mul_f64(LEASE_SHARE);
        if ticket.epoch == self.epoch && self.lease.is_none_or(|lease| lease.until < until) {
            self.lease = Some(Lease {
                leader: ticket.leader,
                since: ticket.at,
                floor: grant.floor,
                until,
            });
        }
    }

    pub(crate) fn lease(&self, now: Duration) -> Option<Lease> {
        self.lease.filter(|lease| now < lease.until)
    }

    /// Gives up the lease, and all that were requested.
    pub(crate) fn void(&mut self) {
        self.lease = None;
        self.epoch += 1;
    }
}

/// The leader's side.
impl LeaseState {
    /// Completes a quorum of promises with the leader's own, which gives it a lease; false if it may have none.
    pub(crate) fn complete_quorum(&mut self, ticket: Ticket, length: Duration) -> bool {
        let is_valid = ticket.epoch == self.epoch && self.promise(ticket.leader, ticket.at + length);
        if is_valid {
            self.accept(ticket, Grant { length, floor: 0 });
        }
        is_valid
    }

    /// Tracks a replica that asks for a lease of `length`, and has this leader's log durably up to `flushed`.
    pub(crate) fn note_request(
        &mut self,
        ticket: Ticket,
        replica: u64,
        flushed: u64,
        length: Duration,
        last_index: u64,
    ) {
        if ticket.epoch != self.epoch {
            return;
        }
        let holder = self.holders.entry((ticket.leader, replica)).or_insert(Holder {
            floor: last_index,
            ..Holder::default()
        });
        (holder.length, holder.asked_at) = (length, ticket.at);
        holder.advance(flushed, ticket.at);
    }

    /// Grants a lease that a complete quorum has promised for `length`, unless the replica lags.
    pub(crate) fn grant(
        &mut self,
        ticket: Ticket,
        replica: u64,
        length: Duration,
        last_index: u64,
        now: Duration,
    ) -> Option<Grant> {
        let holder = self.holders.get_mut(&(ticket.leader, replica))?;
        let lags = holder.matched < holder.floor || holder.is_late(now) || now < holder.barred_until;
        if lags || ticket.epoch != self.epoch {
            return None;
        }
        if holder.until <= now {
            holder.floor = last_index;
        }
        // Shortened by how long a commit has waited already, so that none waits for more than one lease.
        let length = length.saturating_sub(holder.lag(ticket.at));
        holder.until = holder.until.max(ticket.at + length);
        Some(Grant {
            length,
            floor: holder.floor,
        })
    }

    /// Records that `member` has the log of `leader` durably up to `index`.
    pub(crate) fn note_match(&mut self, leader: Leader, member: u64, index: u64, now: Duration) {
        self.holders.retain(|_, holder| {
            now < holder
                .until
                .max(holder.asked_at + holder.length * FORGOTTEN_LEASES)
        });
        for ((_, replica), holder) in self.holders.iter_mut().filter(|((of, _), _)| *of == leader) {
            match *replica == member {
                true => holder.advance(index, now),
                false => holder.expect(index, now),
            }
        }
    }

    /// When the entry at `index` may commit, unless holders acknowledge it sooner.
    pub(crate) fn blocked_until(&self, leader: Leader, index: u64) -> Duration {
        let lacking = self
            .holders
            .iter()
            .filter(|((of, _), holder)| *of == leader && holder.matched.max(holder.floor) < index);
        lacking.map(|(_, holder)| holder.until).max().unwrap_or_default()
    }

    /// Whether [`Self::note_match`] has anything to do.
    pub(crate) fn tracks_holders(&self) -> bool {
        !self.holders.is_empty()
    }

    /// The replicas whose leases may be live.
    pub(crate) fn holders(&self, now: Duration) -> impl Iterator<Item = u64> {
        let live = self.holders.iter().filter(move |(_, holder)| now < holder.until);
        live.map(|((_, replica), _)| *replica)
    }

    /// When the last lease that was granted and not returned ends.
    pub(crate) fn granted_until(&self) -> Duration {
        self.holders
            .values()
            .map(|holder| holder.until)
            .max()
            .unwrap_or_default()
    }

    /// Gives up the leader's own lease, and grants none until [`Self::end_recall`].
    pub(crate) fn begin_recall(&mut self) {
        self.recalls += 1;
        self.void();
    }

    /// Records that a holder has voided its lease. Valid only during the recall that asked it to.
    pub(crate) fn note_return(&mut self, replica: u64) {
        self.holders.retain(|(_, holder), _| *holder != replica);
    }

    pub(crate) fn end_recall(&mut self) {
        self.recalls -= 1;
    }
}

impl Holder {
    fn lag(&self, now: Duration) -> Duration {
        self.lacks
            .front()
            .map_or(Duration::ZERO, |(_, since)| now.saturating_sub(*since))
    }

    fn is_late(&self, now: Duration) -> bool {
        self.lag(now) > self.length.mul_f64(SLOW_SHARE)
    }

    fn expect(&mut self, index: u64, now: Duration) {
        let known = self.lacks.back().map_or(self.matched, |(lacked, _)| *lacked);
        // A late holder gets no lease anyway, which bounds the queue.
        if known < index && !self.is_late(now) {
            self.lacks.push_back((index, now));
        }
    }

    fn advance(&mut self, index: u64, now: Duration) {
        if index <= self.matched {
            return;
        }
        self.barred_until = match self.is_late(now) {
            true => now + self.length * BARRED_LEASES,
            false => self.barred_until.min(now + self.length * PROBATION_LEASES),
        };
        self.matched = index;
        self.lacks.retain(|(lacked, _)| *lacked > index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(1);

    #[test]
    fn a_slow_holder_gets_no_lease_until_it_has_been_prompt_for_a_while() {
        let mut state = LeaseState::default();
        let mut pattern = String::new();
        for (index, lag_ms) in (1..).zip([100, 500, 500, 500, 500, 100, 100, 100, 100]) {
            let now = Duration::from_secs(index);
            let ticket = state.ticket(now).unwrap();
            state.note_request(ticket, 2, index - 1, LEASE, index - 1);
            state.grant(ticket, 2, LEASE, index - 1, now);
            state.note_match(ticket.leader, 1, index, now);
            pattern.push(if state.blocked_until(ticket.leader, index) > now {
                'w'
            } else {
                '.'
            });
            state.note_match(ticket.leader, 2, index, now + Duration::from_millis(lag_ms));
        }
        assert_eq!(pattern, "ww......w");
    }
}
