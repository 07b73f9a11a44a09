//! Which local replicas have lost their quorum: for readiness, metrics, watches and stale admin answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use placement::{HostId, ReplicaId, ShardId};

use crate::host::Host;
use crate::sync::lock;

/// How long an outage counts as recent.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// A longer gap between two checks shows that the process was paused, which is an outage of all its groups.
const CHECK_GAP_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct Quorums {
    state: Mutex<State>,
    /// Whether the last two checks have found the host unready.
    pub(in crate::host) is_unready: tokio::sync::watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    lost: BTreeSet<ShardId>,
    /// The uptime until which each group's outage is recent.
    recovering_until: BTreeMap<ShardId, Duration>,
    /// The same for the last pause of the process.
    resuming_until: Duration,
    checked_at: Option<Duration>,
    /// The uptime at which an admin call last gave up waiting for the placement group.
    stale_read_at: Option<Duration>,
    /// The placement replica that has caught up at least once since the start.
    caught_up: Option<ReplicaId>,
}

impl State {
    fn was_paused_before(&self, now: Duration) -> bool {
        self.checked_at.is_some_and(|at| now > at + CHECK_GAP_MAX)
    }
}

impl Quorums {
    /// The groups whose local voter has been out of contact for longer than an election takes.
    pub(crate) fn lost(&self) -> BTreeSet<ShardId> {
        lock(&self.state).lost.clone()
    }

    pub(crate) fn publish_lost(&self, lost: BTreeSet<ShardId>, now: Duration) {
        let mut state = lock(&self.state);
        if state.was_paused_before(now) {
            state.resuming_until = now + RECOVERY_TIME;
        }
        state.checked_at = Some(now);
        let recovering = &mut state.recovering_until;
        recovering.retain(|_, until| now < *until);
        recovering.extend(lost.iter().map(|shard| (*shard, now + RECOVERY_TIME)));
        match (state.lost.first(), lost.first()) {
            (None, Some(first)) => tracing::error!(groups = lost.len(), %first, "lost contact with a quorum"),
            (Some(_), None) => tracing::info!("every group has a quorum again"),
            _ => {}
        }
        state.lost = lost;
    }

    pub(crate) fn note_restart(&self, shard: ShardId, now: Duration) {
        lock(&self.state)
            .recovering_until
            .insert(shard, now + RECOVERY_TIME);
    }

    pub(crate) fn publish_unready(&self, is_unready: bool) {
        self.is_unready
            .send_if_modified(|known| std::mem::replace(known, is_unready) != is_unready);
    }

    pub(crate) fn note_caught_up(&self, replica: ReplicaId) {
        lock(&self.state).caught_up = Some(replica);
    }

    pub(crate) fn note_stale_read(&self, now: Duration) {
        lock(&self.state).stale_read_at = Some(now);
    }

    pub(crate) fn was_placement_stale_since(&self, began: Duration) -> bool {
        let state = lock(&self.state);
        state.lost.contains(&ShardId::PLACEMENT) || state.stale_read_at > Some(began)
    }
}

impl Host {
    /// Empty until this host runs Raft.
    pub(crate) fn unresponsive_peers(&self) -> BTreeSet<HostId> {
        let peers = self.raft().map(raft::RaftHost::unresponsive_peers);
        peers.unwrap_or_default()
    }

    /// False once the local voter of `shard` has been cut off for a few seconds. No guarantee rests on it.
    pub fn has_quorum(&self, shard: ShardId) -> bool {
        !lock(&self.quorums().state).lost.contains(&shard)
    }

    /// Whether the local replica of `shard` has lately been restarted, paused or without a quorum.
    pub(crate) fn had_recent_outage(&self, shard: ShardId) -> bool {
        let (state, now) = (lock(&self.quorums().state), self.uptime());
        state.recovering_until.contains_key(&shard)
            || now < state.resuming_until
            || state.was_paused_before(now)
    }

    /// Whether the placement state's totals are at least what they were before a restart.
    pub(crate) fn has_replayed_placement(&self) -> bool {
        let caught_up = lock(&self.quorums().state).caught_up;
        self.placement()
            .is_some_and(|local| Some(local.group.replica()) == caught_up)
    }
}
