//! The end of leases: measured by every replica (`lease_ages`), proposed by the leader, decided by the shard's log.
//!
//! The entry names a renewal count, and has no effect on a lease that was renewed since. The leader also logs
//! ages, for replicas that are created or restarted later. Before a shard's first upkeep entry a reused lease id
//! cannot be told from its predecessor, so only the leader measures, and anew in each term.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use storage::shard::admission::Workload;
use storage::shard::{LeaseAge, LeaseState, Upkeep, encode_ended_leases};

use super::lease_ages::Ages;
use super::quorum_clock::QuorumClock;
use crate::host::{Host, LocalShard};
use crate::sync;

/// Each pass goes through all leases of a shard, so the next one waits this long for each.
const PAUSE_PER_LEASE: Duration = Duration::from_micros(2);
/// For this long, a new leader spares leases whose holders may have been waiting for the election.
const NEW_LEADER: Duration = Duration::from_secs(1);
/// It spares only those that are overdue by less, so frequent changes of leader cannot keep a lease alive.
const NEW_LEADER_GRACE_MS: u64 = 3_000;
/// Holders get this long to renew after their shard had no quorum.
const OUTAGE_GRACE: Duration = Duration::from_secs(3);
/// Caps the margin for clock drift in keyspaces: etcd's clients expect a lease to end at its TTL.
const KEYSPACE_MARGIN_MS: u64 = 250;
/// How long a handover waits for ages to be logged.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// How old a shard's leases are.
#[derive(Debug, Default)]
pub(crate) struct LeaseClock(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    ages: Ages,
    /// What `ages` are measured by. The other times here are uptimes.
    clock: QuorumClock,
    /// Whether the ages were measured in an upgraded shard, and so outlast the term.
    is_upgraded: bool,
    /// The term in which this replica leads.
    term: Option<u64>,
    term_began: Duration,
    spared_until: Duration,
    next_pass: Duration,
    /// An entry is on its way into the log.
    is_proposing: bool,
    /// Until then, an expiry would spoil a backup's cut.
    backup_ends: Option<tokio::time::Instant>,
}

impl LeaseClock {
    /// How much of a lease's length is left; all of it, where that was not measured.
    pub(crate) fn left_ms(&self, host: &Host, lease: &LeaseState) -> u64 {
        let state = sync::lock(&self.0);
        let now = state.clock.now(host.uptime());
        let age_ms = state.ages.age_ms(lease.id, lease.renewals, now);
        lease.ttl_ms.saturating_sub(age_ms)
    }

    /// Grants the grace of a new leader while a backup's gate is closed.
    pub(crate) fn defer_for_backup(&self, until: Option<tokio::time::Instant>) {
        sync::lock(&self.0).backup_ends = until;
    }
}

impl LocalShard {
    /// Whether [`Self::tend_leases`] has anything to do.
    pub(crate) fn has_lease_work(&self) -> bool {
        self.store.has_leases()
            || !sync::lock(&self.lease_clock.0).ages.is_empty()
            || self.store.needs_upgrade() && !self.group.hibernates()
    }

    /// Times the leases, and proposes what the shard needs if it is led here.
    pub(crate) fn tend_leases(&self, host: &Host) {
        let mut state = sync::lock(&self.lease_clock.0);
        let now = host.uptime();
        if !host.has_quorum(self.group.id()) {
            state.spared_until = now + OUTAGE_GRACE;
        }
        match self.group.is_in_contact() {
            true => state.clock.run(now),
            false => state.clock.stop(now),
        }
        if now < state.next_pass {
            return;
        }
        self.time_leases(host, &mut state);
        if let (Some(term), false) = (state.term, state.is_proposing)
            && let Some(entry) = self.next_entry(host, &state)
        {
            state.is_proposing = true;
            host.spawn(propose(self.clone(), entry, term));
        }
    }

    /// Logs the ages that are known here, before a replica that has not measured them takes over.
    pub(crate) async fn log_lease_ages(&self, host: &Host) {
        self.log_ttl_time(host).await;
        let ages = {
            let state = sync::lock(&self.lease_clock.0);
            state
                .is_upgraded
                .then(|| state.ages.unlogged(state.clock.now(host.uptime())))
        };
        if let Some(ages) = ages.filter(|ages| !ages.is_empty()) {
            drop(tokio::time::timeout(LOG_TIMEOUT, self.group.propose(self.upkeep(host, ages))).await);
        }
    }

    fn time_leases(&self, host: &Host, state: &mut State) {
        let (term, is_upgraded) = (self.group.leading_term(), self.store.is_upgraded());
        let timers = self.store.lease_timers();
        let now = host.uptime();
        if !state.is_upgraded && (term.is_none() || term != state.term) {
            state.ages = Ages::default();
        }
        if term != state.term {
            // Without earlier ages, every lease is being timed from now anyway.
            let began = if state.ages.is_empty() {
                now.saturating_sub(NEW_LEADER)
            } else {
                now
            };
            (state.term, state.term_began, state.is_proposing) = (term, began, false);
        }
        state.is_upgraded = is_upgraded;
        state.next_pass = now + PAUSE_PER_LEASE * timers.len() as u32;
        state.ages.update(timers, state.clock.now(now));
    }

    fn next_entry(&self, host: &Host, state: &State) -> Option<Bytes> {
        let now = host.uptime();
        if now < state.spared_until || self.store.is_frozen() {
            return None;
        }
        if self.store.needs_upgrade() {
            return Some(self.upkeep(host, Vec::new()));
        }
        let is_gated = state
            .backup_ends
            .is_some_and(|end| tokio::time::Instant::now() < end);
        let grace_ms = if is_gated || now < state.term_began + NEW_LEADER {
            NEW_LEADER_GRACE_MS
        } else {
            0
        };
        let margin_max_ms = if self.store.limits().is_keyspace() {
            KEYSPACE_MARGIN_MS
        } else {
            u64::MAX
        };
        let mut expired = state.ages.expired(state.clock.now(now), grace_ms, margin_max_ms);
        if !expired.is_empty() {
            let mut workload = Workload::new(&self.store);
            expired.retain(|lease| {
                let has_room = !workload.is_full();
                workload.add_expiry(lease.id);
                has_room
            });
            return Some(encode_ended_leases(self.next_timestamp_ms(host), expired));
        }
        let due = state.ages.due(state.clock.now(now));
        (state.is_upgraded && !due.is_empty()).then(|| self.upkeep(host, due))
    }

    fn upkeep(&self, host: &Host, ages: Vec<LeaseAge>) -> Bytes {
        let stamped_ms = self.next_timestamp_ms(host);
        Upkeep { stamped_ms, ages }.payload()
    }
}

async fn propose(local: LocalShard, entry: Bytes, term: u64) {
    if let Err(error) = local.group.propose_in_term(entry, term).await {
        tracing::debug!(shard = %local.group.id(), %error, "a lease entry was not committed");
    }
    let mut state = sync::lock(&local.lease_clock.0);
    if state.term == Some(term) {
        state.is_proposing = false;
    }
}
