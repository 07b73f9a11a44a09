//! What a read lease in each region would save a shard's reads, and cost its writes.

use std::fmt;

use super::mix::{Mix, scaled};
use crate::planner::RttMatrix;
use crate::{Host, HostId, HostState, Placement, Region, Shard};

/// A voter that is nearer to the home gets no lease.
const DISTANCE_MICROS_MIN: u64 = 5_000;
/// The recent reads that a region needs to get a lease, and to keep it.
pub(super) const GRANT_READS_MILLI: u64 = 4_000;
pub(super) const KEEP_READS_MILLI: u64 = 500;
/// A new holder must save this many times its cost. One that holds already need only cover it.
const GRANT_FACTOR: u64 = 2;
/// A write is charged at least this part of the round trip to a holder: it can no longer ignore that voter's stalls.
const RISK_DIVISOR: u64 = 4;

/// A voter that could hold a lease for its region. Times are per access of the shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The voter's host.
    pub host: HostId,
    /// Its region.
    pub region: Region,
    /// What reads save.
    pub saved_micros: u64,
    /// What writes are charged, given the chosen holders that are nearer.
    pub cost_micros: u64,
    verdict: Verdict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Chosen,
    Down,
    Deferred,
    Near,
    FewReads,
    ManyWrites,
}

/// The distances from one shard's home.
pub(super) struct Distances<'a> {
    pub(super) shard: &'a Shard,
    pub(super) home: &'a Host,
    placement: &'a Placement,
    rtt: &'a RttMatrix,
}

impl Candidate {
    /// Whether it is worth a lease.
    pub fn is_chosen(&self) -> bool {
        self.verdict == Verdict::Chosen
    }

    /// Withholds a lease that it is worth.
    pub(super) fn defer(&mut self) {
        if self.is_chosen() {
            self.verdict = Verdict::Deferred;
        }
    }

    pub(super) fn gain_micros(&self) -> u64 {
        match self.is_chosen() {
            true => self.saved_micros - self.cost_micros,
            false => 0,
        }
    }
}

impl<'a> Distances<'a> {
    pub(super) fn of(placement: &'a Placement, rtt: &'a RttMatrix, shard: &'a Shard) -> Option<Self> {
        let home = placement.host(shard.home_host()?)?;
        Some(Self {
            shard,
            home,
            placement,
            rtt,
        })
    }

    pub(super) fn micros(&self, to: HostId) -> u64 {
        let other = self.placement.host(to).filter(|host| host.id != self.home.id);
        other.map_or(0, |host| self.rtt.micros(&self.home.zone, &host.zone).into())
    }

    pub(super) fn quorum_micros(&self) -> u64 {
        let mut voters = Vec::from_iter(self.shard.voters().map(|(_, host)| self.micros(host)));
        voters.sort_unstable();
        voters.get(voters.len() / 2).copied().unwrap_or(0)
    }

    /// Judges the nearest first, since writes wait only for the farthest holder.
    pub(super) fn candidates(&self, mix: &Mix) -> Vec<Candidate> {
        let mut voters = Vec::from_iter(self.placement.remote_voters(self.shard));
        voters.sort_by_key(|host| self.micros(host.id));
        let (mut commit_micros, mut candidates) = (self.quorum_micros(), Vec::new());
        for host in voters {
            let candidate = self.judge(host, mix, commit_micros);
            if candidate.is_chosen() {
                commit_micros = commit_micros.max(self.micros(host.id));
            }
            candidates.push(candidate);
        }
        candidates
    }

    fn judge(&self, host: &Host, mix: &Mix, commit_micros: u64) -> Candidate {
        let (distance, reads_milli) = (self.micros(host.id), mix.reads_from(&host.region));
        let per_read = distance.saturating_sub(self.wait_micros(mix, commit_micros.max(distance)));
        let per_write = distance
            .saturating_sub(commit_micros)
            .max(distance / RISK_DIVISOR);
        let saved_micros = scaled(per_read, reads_milli, mix.total_milli());
        let cost_micros = scaled(per_write, mix.writes_milli, mix.total_milli());
        let (reads_milli_min, factor) = match self.shard.holders.regions.contains(&host.region) {
            true => (KEEP_READS_MILLI, 1),
            false => (GRANT_READS_MILLI, GRANT_FACTOR),
        };
        let verdict = if host.state != HostState::Up {
            Verdict::Down
        } else if distance < DISTANCE_MICROS_MIN {
            Verdict::Near
        } else if reads_milli < reads_milli_min {
            Verdict::FewReads
        } else if saved_micros < factor * cost_micros {
            Verdict::ManyWrites
        } else {
            Verdict::Chosen
        };
        Candidate {
            host: host.id,
            region: host.region.clone(),
            saved_micros,
            cost_micros,
            verdict,
        }
    }

    /// A keyspace's read waits for all writes in flight. With `n` of them on average, that is about `n / (n + 2)` of
    /// a commit.
    fn wait_micros(&self, mix: &Mix, commit_micros: u64) -> u64 {
        if self.shard.keyspace.is_none() {
            return 0;
        }
        let in_flight_milli = scaled(mix.writes_milli, commit_micros, mix.span_ms) / 1_000;
        scaled(commit_micros, in_flight_milli, in_flight_milli + 2_000)
    }
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |micros: u64| format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100);
        let (region, saved, cost) = (&self.region, ms(self.saved_micros), ms(self.cost_micros));
        match self.verdict {
            Verdict::Chosen => write!(
                f,
                "lease in {region}: per access, reads save {saved} and writes lose {cost}"
            ),
            Verdict::ManyWrites => write!(
                f,
                "no lease in {region}: per access, reads would save {saved} and writes lose {cost}"
            ),
            Verdict::Deferred => write!(
                f,
                "no lease in {region} yet: one was just withdrawn, or moves are paused"
            ),
            Verdict::Down => write!(f, "no lease in {region}: its voter is down"),
            Verdict::Near => write!(f, "no lease in {region}: it is near the home"),
            Verdict::FewReads => write!(f, "no lease in {region}: too few reads"),
        }
    }
}
