//! Expiry of keys with a TTL; see [`storage::shard::ttl`].
//!
//! Every replica notes since when its shard's clock has stood still, so that a new leader loses no time. The leader
//! proposes an entry when a key is due, and in an idle shard also now and then, for replicas that start later.

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use storage::shard::ttl::{Observation, Stamp};
use storage::shard::{LEASES_UNLIMITED, Outcome, OutcomeKind, Rules};
use tokio::time::timeout;

use crate::host::{Host, LocalShard};
use crate::sync;

/// The most time that a restart of all replicas adds to a TTL, beside the downtime.
const UNLOGGED_MS_MAX: u64 = 60_000;
const UNLOGGED_MS_MIN: u64 = 1_000;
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
    run: Option<u64>,
    observed: Option<Observation>,
    gated_until: Duration,
    due_since: Option<Duration>,
    is_proposing: bool,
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

impl LocalShard {
    /// A stamped batch under the newest rules.
    pub(crate) fn encode_batch(
        &self,
        host: &Host,
        stamped_ms: u64,
        mutations: impl IntoIterator<Item = Bytes>,
    ) -> Bytes {
        self.stamp(host).encode_under(Rules::V9, stamped_ms, mutations)
    }

    pub(crate) fn stamp(&self, host: &Host) -> Stamp {
        let (term, unix_ms) = (self.group.leading_term().unwrap_or(0), agreed_unix_ms(host));
        let has_large_history = self.store.has_large_history_after_pause(self.now_ms(host));
        let mut state = sync::lock(&self.ttl_timer.0);
        Stamp {
            term,
            run: *state
                .run
                .get_or_insert_with(|| unix_ms ^ host.id().0.reverse_bits()),
            uptime_ms: host.uptime().as_millis() as u64,
            unix_ms,
            keeps_revision: None,
            has_large_history,
            observed: state.observed,
            expires_keys: false,
            lifts_lease_limit: host.config().limits.leases_max == LEASES_UNLIMITED
                && !host.map().data_limits.set.contains_key("leases_max"),
            map_version_min: 0,
        }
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
        let entry = self.encode_batch(host, self.next_timestamp_ms(host), []);
        drop(timeout(LOG_TIMEOUT, self.group.propose(entry)).await);
    }

    /// Observes the shard's clock. True if the caller must now propose.
    pub(crate) fn begin_expiry(&self, host: &Host) -> bool {
        let Some(status) = self.store.expiry_status() else {
            return false;
        };
        let can_propose =
            self.group.is_leader() && host.has_quorum(self.group.id()) && !self.store.is_frozen();
        let (mut state, now) = (sync::lock(&self.ttl_timer.0), host.uptime());
        let (ticks, uptime_ms) = (status.ticks, now.as_millis() as u64);
        state.observed.take_if(|observed| observed.ticks != ticks);
        let since_ms = state
            .observed
            .get_or_insert(Observation { ticks, uptime_ms })
            .uptime_ms;
        let wait_ms = (status.due_in_ms / 2)
            .clamp(UNLOGGED_MS_MIN, UNLOGGED_MS_MAX)
            .min(status.due_in_ms);
        if !can_propose || state.is_proposing || uptime_ms < since_ms + wait_ms {
            state.due_since = None;
            return false;
        }
        let due_since = *state.due_since.get_or_insert(now);
        state.is_proposing = now >= state.gated_until.min(due_since + POSTPONED_MAX);
        state.is_proposing
    }

    pub(crate) async fn propose_expiry(self, host: Host) {
        let until = host.uptime() + BURST;
        let is_overdue = || {
            self.store
                .expiry_status()
                .is_some_and(|status| status.due_in_ms == 0)
        };
        while self.expire_batch(&host).await && is_overdue() && host.uptime() < until {}
        let mut state = sync::lock(&self.ttl_timer.0);
        (state.is_proposing, state.due_since) = (false, None);
    }

    /// True if keys were deleted. The next pass repeats a proposal that fails.
    async fn expire_batch(&self, host: &Host) -> bool {
        let stamp = Stamp {
            expires_keys: true,
            ..self.stamp(host)
        };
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
