//! Which voters take part in their groups, as far as this host knows. No guarantee rests on it.
//!
//! The controller knows from its polls. Any other host pings its peers, but only while it misses a quorum or the
//! controller, so a healthy cluster sends nothing extra.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use placement::{HostId, HostState, ShardId};

use crate::host::Host;
use crate::sync;

const PING_PAUSE: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(2);

type CutOff = BTreeMap<HostId, BTreeSet<ShardId>>;

#[derive(Default)]
pub(super) struct Reports {
    /// From the polls of this host's last term as the controller.
    cut_off: CutOff,
    /// The peers that missed the last ping; `None` while none are sent.
    silent: Option<BTreeSet<HostId>>,
}

pub(in crate::host) struct Liveness {
    pub(super) down: BTreeSet<HostId>,
    /// For each host, the groups in which its voter reaches no quorum.
    pub(super) cut_off: CutOff,
}

impl Liveness {
    pub(super) fn is_live(&self, shard: ShardId, host: HostId) -> bool {
        !self.down.contains(&host) && !self.cut_off.get(&host).is_some_and(|lost| lost.contains(&shard))
    }

    pub(in crate::host) fn has_majority(&self, shard: ShardId, voters: &[u64]) -> bool {
        let live = voters.iter().filter(|host| self.is_live(shard, HostId(**host)));
        2 * live.count() > voters.len()
    }
}

impl Host {
    /// Whether this host leads the placement group and reaches its quorum.
    pub(crate) fn leads_placement(&self) -> bool {
        self.placement().is_some_and(|local| local.group.is_leader()) && self.has_quorum(ShardId::PLACEMENT)
    }

    pub(in crate::host) fn misses_controller(&self) -> bool {
        self.is_member()
            && !self.leads_placement()
            && (self.is_unobserved() || !self.has_quorum(ShardId::PLACEMENT))
    }

    /// Records a host's answer to the controller's poll.
    pub(crate) fn note_cut_off(&self, host: HostId, shards: &[u64]) {
        let shards = shards.iter().copied().map(ShardId).collect();
        sync::lock(&self.shared.alarms.reports)
            .cut_off
            .insert(host, shards);
    }

    pub(in crate::host) fn liveness(&self) -> Liveness {
        let (mut cut_off, silent) = match self.leads_placement() {
            true => (sync::lock(&self.shared.alarms.reports).cut_off.clone(), None),
            false => (
                CutOff::new(),
                sync::lock(&self.shared.alarms.reports).silent.clone(),
            ),
        };
        cut_off.insert(self.id(), self.quorums().lost());
        let mut down = silent.or_else(|| self.recorded_as_down()).unwrap_or_default();
        down.remove(&self.id());
        Liveness { down, cut_off }
    }

    fn recorded_as_down(&self) -> Option<BTreeSet<HostId>> {
        self.look_at_placement(|state| {
            let hosts = state.hosts().values();
            let down = hosts.filter(|host| matches!(host.state, HostState::Down | HostState::Dead));
            down.map(|host| host.id).collect()
        })
    }

    pub(crate) async fn ping_while_cut_off(self) {
        let Some(raft) = self.raft() else { return };
        loop {
            tokio::time::sleep(PING_PAUSE).await;
            let mut silent = None;
            if self.misses_controller() || !self.quorums().lost().is_empty() {
                let peers = Vec::from_iter(self.map().hosts.keys().copied().filter(|id| *id != self.id()));
                let replies = join_all(peers.iter().map(|peer| raft.ping(*peer, PING_TIMEOUT))).await;
                let missed = peers
                    .into_iter()
                    .zip(replies)
                    .filter(|(_, reply)| reply.is_none());
                silent = Some(missed.map(|(peer, _)| peer).collect());
            }
            sync::lock(&self.shared.alarms.reports).silent = silent;
        }
    }
}
