//! Which voters take part in their groups, as far as this host knows. No guarantee rests on it.
//!
//! The controller knows from its polls. Any other host pings its peers, but only while it misses a quorum or the
//! controller, so a healthy cluster sends nothing extra.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::MutexGuard;

use controller::Discrepancy;
use godwit_control::proto::ObserveReply;
use placement::{HostId, HostState, ShardId};

use crate::host::Host;
use crate::sync;

type CutOff = BTreeMap<HostId, BTreeSet<ShardId>>;

#[derive(Default)]
pub(crate) struct Reports {
    /// From the audits of this host's last term as the controller.
    discrepancies: BTreeSet<(ShardId, Discrepancy)>,
    /// From the polls of this host's last term as the controller.
    cut_off: CutOff,
    /// Likewise: why hosts are degraded.
    pub(crate) degraded: BTreeMap<HostId, String>,
    /// Likewise: why new shards have not started.
    pub(crate) unstarted: BTreeMap<ShardId, String>,
    /// The peers that missed the last ping; `None` while none are sent.
    silent: Option<BTreeSet<HostId>>,
}

pub(crate) struct Liveness {
    pub(crate) down: BTreeSet<HostId>,
    /// For each host, the groups in which its voter reaches no quorum.
    pub(crate) cut_off: CutOff,
    pub(crate) discrepancies: BTreeSet<(ShardId, Discrepancy)>,
}

impl Liveness {
    pub(crate) fn is_live(&self, shard: ShardId, host: HostId) -> bool {
        !self.down.contains(&host)
            && !self.cut_off.get(&host).is_some_and(|lost| lost.contains(&shard))
            && !self.has(shard, Discrepancy::Absent(host))
    }

    pub(crate) fn has(&self, shard: ShardId, discrepancy: Discrepancy) -> bool {
        self.discrepancies.contains(&(shard, discrepancy))
    }

    pub(crate) fn has_majority(&self, shard: ShardId, voters: &[u64]) -> bool {
        let live = voters.iter().filter(|host| self.is_live(shard, HostId(**host)));
        2 * live.count() > voters.len()
    }
}

impl Host {
    /// Whether this host leads the placement group and reaches its quorum.
    pub(crate) fn leads_placement(&self) -> bool {
        self.placement().is_some_and(|local| local.group.is_leader()) && self.has_quorum(ShardId::PLACEMENT)
    }

    pub(crate) fn misses_controller(&self) -> bool {
        self.is_member()
            && !self.leads_placement()
            && (self.is_unobserved() || !self.has_quorum(ShardId::PLACEMENT))
    }

    /// Records a host's answer to the controller's poll.
    pub(crate) fn note_report(&self, host: HostId, reply: &ObserveReply) {
        let mut reports = sync::lock(&self.shared.alarms.reports);
        reports
            .cut_off
            .insert(host, reply.cut_off.iter().copied().map(ShardId).collect());
        match &reply.degraded {
            Some(evidence) => reports.degraded.insert(host, evidence.clone()),
            None => reports.degraded.remove(&host),
        };
    }

    pub(crate) fn note_unstarted(&self, reasons: BTreeMap<ShardId, String>) {
        sync::lock(&self.shared.alarms.reports).unstarted = reasons;
    }

    pub(crate) fn note_discrepancies(&self, found: BTreeSet<(ShardId, Discrepancy)>) {
        sync::lock(&self.shared.alarms.reports).discrepancies = found;
    }

    pub(crate) fn liveness(&self) -> Liveness {
        let (mut cut_off, discrepancies, silent) =
            match (self.leads_placement(), sync::lock(&self.shared.alarms.reports)) {
                (true, reports) => (reports.cut_off.clone(), reports.discrepancies.clone(), None),
                (false, reports) => (CutOff::new(), BTreeSet::new(), reports.silent.clone()),
            };
        cut_off.insert(self.id(), self.quorums().lost());
        let mut down = silent.or_else(|| self.recorded_as_down()).unwrap_or_default();
        // An adopted shard may have voters on hosts that the placement group has never heard of.
        let map = self.map();
        let voters = map.routes().flat_map(|route| &route.hosts).copied().map(HostId);
        down.extend(voters.filter(|host| !map.hosts.contains_key(host)));
        down.remove(&self.id());
        Liveness {
            down,
            cut_off,
            discrepancies,
        }
    }

    pub(crate) fn recorded_as_down(&self) -> Option<BTreeSet<HostId>> {
        self.look_at_placement(|state| {
            let hosts = state.hosts().values();
            let down = hosts.filter(|host| matches!(host.state, HostState::Down | HostState::Dead));
            down.map(|host| host.id).collect()
        })
    }

    /// Records the peers that missed the last ping; `None` while none are sent.
    pub(crate) fn note_silent(&self, silent: Option<BTreeSet<HostId>>) {
        self.reports().silent = silent;
    }

    /// What this host has heard as the controller.
    pub(crate) fn reports(&self) -> MutexGuard<'_, Reports> {
        sync::lock(&self.shared.alarms.reports)
    }
}
