//! Which local replicas have lost their quorum: for readiness, metrics, watches and stale admin answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use placement::{HostId, ReplicaId, ShardId};

use crate::host::Host;
use crate::host::replicas::worklist::Worklist;
use crate::sync::lock;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(crate) struct Quorums {
    state: Mutex<State>,
    /// Whether the last two checks have found the host unready.
    pub(in crate::host) is_unready: tokio::sync::watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    lost: BTreeSet<ShardId>,
    /// The uptime at which an admin call last gave up waiting for the placement group.
    stale_read_at: Option<Duration>,
    /// The placement replica that has caught up at least once since the start.
    caught_up: Option<ReplicaId>,
}

impl Quorums {
    /// The groups whose local voter has been out of contact for longer than an election takes.
    pub(crate) fn lost(&self) -> BTreeSet<ShardId> {
        lock(&self.state).lost.clone()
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
    pub(in crate::host) fn unresponsive_peers(&self) -> BTreeSet<HostId> {
        let peers = self.raft().map(raft::RaftHost::unresponsive_peers);
        peers.unwrap_or_default()
    }

    /// False once the local voter of `shard` has been cut off for a few seconds. No guarantee rests on it.
    pub fn has_quorum(&self, shard: ShardId) -> bool {
        !lock(&self.shared.upkeep.quorums.state).lost.contains(&shard)
    }

    /// Whether the placement state's totals are at least what they were before a restart.
    pub(crate) fn has_replayed_placement(&self) -> bool {
        let caught_up = lock(&self.shared.upkeep.quorums.state).caught_up;
        self.placement()
            .is_some_and(|local| Some(local.group.replica()) == caught_up)
    }

    pub(crate) async fn watch_quorums(self) {
        let patience = Duration::from_millis(self.config().raft.election_max_ms).max(2 * CHECK_INTERVAL);
        let mut silent_since: BTreeMap<ShardId, Duration> = BTreeMap::new();
        let (mut worklist, mut unresponsive) = (Worklist::default(), BTreeSet::new());
        let mut was_unready = false;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = self.uptime();
            let is_silent =
                |group: &raft::Group| !group.is_in_contact() && (group.is_leader() || is_known_voter(group));
            let peers = self.unresponsive_peers();
            // A hibernating group loses its quorum only with a peer.
            if peers != unresponsive {
                (worklist, unresponsive) = (Worklist::default(), peers);
            }
            let shards = worklist
                .select(&self, |local| is_silent(&local.group))
                .into_iter()
                .map(|local| local.group);
            let silent = shards.chain(self.placement().map(|local| local.group).filter(is_silent));
            silent_since = silent
                .map(|group| (group.id(), silent_since.get(&group.id()).copied().unwrap_or(now)))
                .collect();
            let lost = silent_since.iter().filter(|(_, since)| now >= **since + patience);
            self.publish_lost(lost.map(|(shard, _)| *shard).collect());
            let is_unready = self.unready_reason().is_some();
            let stays_unready = std::mem::replace(&mut was_unready, is_unready) && is_unready;
            self.quorums()
                .is_unready
                .send_if_modified(|known| std::mem::replace(known, stays_unready) != stays_unready);
        }
    }

    fn publish_lost(&self, lost: BTreeSet<ShardId>) {
        let mut state = lock(&self.shared.upkeep.quorums.state);
        match (state.lost.first(), lost.first()) {
            (None, Some(first)) => tracing::error!(groups = lost.len(), %first, "lost contact with a quorum"),
            (Some(_), None) => tracing::info!("every group has a quorum again"),
            _ => {}
        }
        state.lost = lost;
    }

    pub(crate) async fn watch_placement_replay(self) {
        loop {
            if !self.has_replayed_placement()
                && let Some(local) = self.placement()
                && let Ok(Ok(())) =
                    tokio::time::timeout(10 * CHECK_INTERVAL, local.group.read_index_here()).await
            {
                lock(&self.shared.upkeep.quorums.state).caught_up = Some(local.group.replica());
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// A new replica knows no membership yet, and has no quorum to lose.
fn is_known_voter(group: &raft::Group) -> bool {
    group
        .status()
        .voters
        .iter()
        .any(|voters| voters.contains(&group.replica()))
}
