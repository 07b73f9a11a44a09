//! Expiry of keys with a TTL; see [`storage::shard::ttl`].
//!
//! Every replica knows since when its shard's clock has stood still ([`Stopwatch`]), so that a new leader
//! loses no time. The leader proposes an entry when a key is due, and in an idle shard also now and then, for
//! replicas that start later.
//!
//! After an outage, keys are overdue before any entry can delete them. Reads and writes wait for those
//! entries ([`LocalShard::is_expiry_late`]). Only the first stamp after an outage can count it, so that one
//! waits until the leader has applied all earlier entries and has read its peers' clocks
//! ([`LocalShard::next_stamp`]).

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use raft::{ClockOrigin, RaftHost};
use storage::shard::ttl::Stamp;
use storage::shard::{LEASES_UNLIMITED, Outcome, OutcomeKind, Rules};
use tokio::time::timeout;

use super::stopwatch::{Clocks, Stopwatch};
use crate::host::{Host, LocalShard};
use crate::sync;

/// The most time that a restart of all replicas adds to a TTL beside the downtime, if wall clocks cannot
/// count it.
const UNLOGGED_MS_MAX: u64 = 60_000;
const UNLOGGED_MS_MIN: u64 = 1_000;
/// A key that is overdue by more, in a shard that has applied no batch for as long, shows an outage.
const LATE_MS: u64 = 1_000;
/// After an outage, requests wait until no key is overdue by more. With 0, a steady flow of expiries would
/// starve them.
const CAUGHT_UP_MS: u64 = 250;
/// Entries in flight while requests wait, so that a distant quorum does not set the pace.
const CATCH_UP_ENTRIES: usize = 8;
/// How long a snapshot's gate stays closed at most.
const GATE_LIFE: Duration = Duration::from_secs(1);
/// How long gates can postpone expiry.
const POSTPONED_MAX: Duration = Duration::from_secs(3);
/// How long entries follow each other before gates count again.
const BURST: Duration = Duration::from_secs(1);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a handover waits for the time to be logged.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// One replica's part in timing TTLs.
#[derive(Debug, Default)]
pub(crate) struct TtlTimer(Mutex<State>);

/// Times are uptimes.
#[derive(Debug, Default)]
struct State {
    stopwatch: Stopwatch,
    gated_until: Duration,
    due_since: Option<Duration>,
    is_proposing: bool,
    /// The last answer of [`LocalShard::is_expiry_late`].
    is_late: bool,
}

impl TtlTimer {
    /// Postpones expiry while a snapshot is being taken, which a steady flow of deletions would prevent.
    pub(crate) fn note_gate(&self, host: &Host) {
        sync::lock(&self.0).gated_until = host.uptime() + GATE_LIFE;
    }
}

/// The Unix time that converts between TTLs and expiry times: this host's, unless its peers outvote it.
pub(crate) fn agreed_unix_ms(host: &Host) -> u64 {
    let own_ms = host.now_ms();
    host.raft().map_or(own_ms, |raft| raft.agreed_unix_ms(own_ms))
}

fn clock_origin(host: &Host) -> Option<ClockOrigin> {
    host.raft().and_then(RaftHost::clock_origin)
}

fn clocks(host: &Host) -> Clocks {
    Clocks {
        host: host.id(),
        origin: clock_origin(host),
        unix_ms: host.now_ms(),
        uptime: host.uptime(),
    }
}

impl Host {
    /// Reads the wall clocks of the connected peers that were not probed lately.
    pub(crate) async fn read_clocks(&self) {
        let peers = Vec::from_iter(self.map().hosts.keys().copied().filter(|id| *id != self.id()));
        if let Some(raft) = self.raft().filter(|_| !peers.is_empty()) {
            raft.read_clocks(peers).await;
        }
    }
}

impl LocalShard {
    /// The stamp for an entry that no request has brought; `None` if this replica does not lead.
    pub(crate) fn next_stamp<'a>(&'a self, host: &'a Host) -> BoxFuture<'a, Option<Stamp>> {
        Box::pin(async move {
            self.group.leading_term()?;
            timeout(LOG_TIMEOUT, self.group.await_established_term())
                .await
                .ok()??;
            if self.store.expiry_status().is_some() && host.had_recent_outage(self.group.id()) {
                host.read_clocks().await;
            }
            Some(self.stamp(host))
        })
    }

    /// A batch that only advances the shard's clocks; `None` if this replica does not lead.
    pub(crate) async fn empty_batch(&self, host: &Host) -> Option<Bytes> {
        let stamp = self.next_stamp(host).await?;
        Some(stamp.encode_under(Rules::V9, self.next_timestamp_ms(host), []))
    }

    /// A stamp for now. Propose it only once [`Self::is_expiry_late`] is false.
    pub(crate) fn stamp(&self, host: &Host) -> Stamp {
        let (term, unix_ms) = (self.group.leading_term().unwrap_or(0), agreed_unix_ms(host));
        let has_large_history = self.store.has_large_history_after_pause(self.now_ms(host));
        let (status, has_quorum) = (self.store.expiry_status(), host.has_quorum(self.group.id()));
        let (mut state, clocks) = (self.ttl_state(), clocks(host));
        let observed = status.map(|status| state.stopwatch.observe(&status, &clocks));
        // Batches that wait for a quorum must not end up behind one of a later run: their time would count
        // twice.
        if has_quorum || !state.stopwatch.has_time_bound() {
            state.stopwatch.calibrate(&clocks);
        }
        let reading = state.stopwatch.read(&clocks);
        Stamp {
            term,
            run: reading.run,
            uptime_ms: reading.uptime_ms,
            unix_ms,
            keeps_revision: None,
            has_large_history,
            observed,
            expires_keys: false,
            lifts_lease_limit: host.config().limits.leases_max == LEASES_UNLIMITED
                && !host.map().data_limits.set.contains_key("leases_max"),
            map_version_min: 0,
            append_floor: 0,
        }
    }

    /// Whether this replica's stamps let a later leader count an outage.
    pub(crate) fn has_time_bound(&self) -> bool {
        self.ttl_state().stopwatch.has_time_bound()
    }

    /// Whether the shard may hold keys that expired in an outage, so that requests must wait for their
    /// deletion.
    ///
    /// Keys that are overdue while entries are applied, as when very many expire at once, delay no request.
    pub(crate) fn is_expiry_late(&self, host: &Host) -> bool {
        let Some(status) = self.store.expiry_status() else {
            return false;
        };
        let had_outage = host.had_recent_outage(self.group.id());
        let (mut state, clocks) = (self.ttl_state(), clocks(host));
        if clocks.uptime < state.gated_until {
            return false;
        }
        let unlogged_ms = state.stopwatch.unlogged_ms(&status, &clocks);
        let (was_late, needs_clocks) = (state.is_late, state.stopwatch.needs_wall_clocks(&status, &clocks));
        drop(state);
        // A leader waits for its own first stamp, for which it reads all clocks.
        let is_unmeasured = had_outage
            && needs_clocks
            && (self.group.is_leader() || clocks.origin.is_none())
            && self.group.is_in_contact();
        let is_late = match had_outage || was_late {
            true => is_unmeasured || self.store.has_overdue_key(unlogged_ms, CAUGHT_UP_MS),
            false => unlogged_ms > LATE_MS && self.store.has_overdue_key(unlogged_ms, LATE_MS),
        };
        if is_late != was_late {
            self.ttl_state().is_late = is_late;
        }
        is_late
    }

    fn ttl_state(&self) -> MutexGuard<'_, State> {
        sync::lock(&self.ttl_timer.0)
    }
}

impl LocalShard {
    /// Logs the time that has passed, before a replica that has not measured it takes over.
    pub(super) async fn log_ttl_time(&self, host: &Host) {
        if self.store.expiry_status().is_some() && host.has_served_version() {
            self.log_steady_time(host).await;
        }
    }

    /// Advances the clock by which keys and request ids expire.
    pub(crate) async fn log_steady_time(&self, host: &Host) {
        if let Some(entry) = self.empty_batch(host).await {
            drop(timeout(LOG_TIMEOUT, self.group.propose(entry)).await);
        }
    }

    /// Observes the shard's clock. True if the caller must now propose.
    pub(crate) fn begin_expiry(&self, host: &Host) -> bool {
        let Some(status) = self.store.expiry_status() else {
            return false;
        };
        let is_late = self.is_expiry_late(host);
        let can_propose = self.group.is_leader()
            && (host.has_quorum(self.group.id()) || self.group.is_in_contact())
            && !self.store.is_frozen();
        let (mut state, clocks) = (self.ttl_state(), clocks(host));
        let wait_ms = (status.due_in_ms / 2)
            .clamp(UNLOGGED_MS_MIN, UNLOGGED_MS_MAX)
            .min(status.due_in_ms);
        let is_due = state.stopwatch.unlogged_ms(&status, &clocks) >= wait_ms
            || is_late
            || state.stopwatch.is_log_outdated(&status, &clocks);
        if !can_propose || state.is_proposing || !is_due {
            state.due_since = None;
            return false;
        }
        let due_since = *state.due_since.get_or_insert(clocks.uptime);
        state.is_proposing = clocks.uptime >= state.gated_until.min(due_since + POSTPONED_MAX);
        state.is_proposing
    }

    pub(crate) async fn propose_expiry(self, host: Host) {
        let until = host.uptime() + BURST;
        let mut entries = 1;
        while entries > 0 {
            let deleted = join_all((0..entries).map(|_| self.expire_batch(&host))).await;
            entries = if deleted.contains(&false) || !self.store.has_overdue_key(0, 0) {
                0
            } else if self.is_expiry_late(&host) {
                CATCH_UP_ENTRIES
            } else {
                usize::from(host.uptime() < until)
            };
        }
        let mut state = self.ttl_state();
        (state.is_proposing, state.due_since) = (false, None);
    }

    /// True if keys were deleted. The next pass repeats a proposal that fails.
    async fn expire_batch(&self, host: &Host) -> bool {
        let Some(mut stamp) = self.next_stamp(host).await else {
            return false;
        };
        stamp.expires_keys = true;
        let entry = stamp.encode_under(Rules::V9, self.next_timestamp_ms(host), []);
        let Ok(Ok((_, response))) = timeout(PROPOSAL_TIMEOUT, self.group.propose(entry)).await else {
            return false;
        };
        let outcomes: Vec<Outcome> = response.take().unwrap_or_default();
        outcomes
            .iter()
            .any(|outcome| matches!(outcome.kind, OutcomeKind::Applied { existed: true, .. }))
    }
}
