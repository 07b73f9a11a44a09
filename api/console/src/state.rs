//! What the console knows: the latest placement state, and rates derived from the hosts' counters.

use std::collections::BTreeMap;
use std::time::Duration;

use client::Traffic;
use client::proto::{AccessCount, CollectionRoute, LoadReply, PlacementViewReply, ShardStatus, UsageReply};

use crate::account::AccountHistory;
use crate::collections::{self, Census, Usages};
use crate::heat::{Heat, Row};
use crate::history::History;
use crate::served::Served;

/// The time constant of the moving average behind current rates.
const SMOOTHING_S: f32 = 5.0;
/// Lower rates are dropped, in accesses per second.
const RATE_MIN: f32 = 0.01;
/// Longer than an idle console's poll that waits for a hanging host.
const AGE_MAX: Duration = Duration::from_secs(10);

/// One host's answers to a poll.
pub(crate) struct HostSample {
    pub(crate) usage: UsageReply,
    pub(crate) load: Option<LoadReply>,
    /// `None` if the call failed.
    pub(crate) counts: Option<Vec<AccessCount>>,
}

/// Accesses to one shard at one host, from one zone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub(crate) shard: u64,
    pub(crate) host: u64,
    pub(crate) zone: String,
}

/// Why the data may be out of date.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Stale {
    #[error("The console is waiting for the cluster's answer.")]
    Waiting,
    #[error("No quorum of the placement group answers.")]
    NoQuorum,
    #[error("No host returns the placement state ({0}).")]
    Unreachable(String),
}

/// Times count from the console's start.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) view: PlacementViewReply,
    pub(crate) confirmed_at: Option<Duration>,
    /// The hosts that answered the last poll, by id.
    pub(crate) hosts: BTreeMap<u64, HostSample>,
    pub(crate) sampled_at: Duration,
    /// Accesses per second.
    pub(crate) rates: BTreeMap<Flow, f32>,
    pub(crate) heat: Heat,
    pub(crate) history: History,
    pub(crate) account: AccountHistory,
    /// By migration, the home that its shard had when it was first seen.
    pub(crate) earlier_homes: BTreeMap<u64, u64>,
    /// The cores that each host kept busy between the last two polls.
    pub(crate) cores: BTreeMap<u64, f32>,
    pub(crate) collections: Vec<CollectionRoute>,
    /// Of the shard map that `collections` came with.
    pub(crate) map_version: u64,
    /// By the collection's name.
    pub(crate) censuses: BTreeMap<String, Census>,
    pub(crate) usages: Usages,
    problem: Option<Stale>,
}

impl State {
    /// The native shards, then those of keyspaces.
    pub(crate) fn shards(&self) -> impl Iterator<Item = &ShardStatus> {
        let keyspaces = self.view.keyspaces.iter().flat_map(|it| &it.shard);
        self.view.shards.iter().chain(keyspaces)
    }

    pub(crate) fn staleness(&self, now: Duration) -> Option<Stale> {
        let is_old = self
            .confirmed_at
            .is_none_or(|at| now.saturating_sub(at) > AGE_MAX);
        self.problem.clone().or(is_old.then_some(Stale::Waiting))
    }

    pub(crate) fn update_view(&mut self, now: Duration, view: Result<PlacementViewReply, Stale>) {
        self.problem = match &view {
            Ok(view) => (!view.confirmed).then_some(Stale::NoQuorum),
            Err(problem) => Some(problem.clone()),
        };
        let Ok(view) = view else { return };
        let position =
            |view: &PlacementViewReply| view.status.as_ref().map(|status| status.placement_applied);
        if view.confirmed {
            self.confirmed_at = Some(now);
        } else if position(&view) < position(&self.view) {
            return;
        }
        let row = |shard: &ShardStatus| Row {
            // A copy, since a slice would keep an old reply in memory.
            start: shard.start.to_vec().into(),
            is_collection: collections::shard_name(self, shard).is_some(),
        };
        let rows = view.shards.iter().map(row).collect();
        self.heat.reshard(rows);
        let balancer = view.status.as_ref().and_then(|status| status.balancer.as_ref());
        if let Some(account) = balancer.and_then(|balancer| balancer.account.as_ref()) {
            self.account.record_waits(now, &account.total);
        }
        let migrations = view.migrations.iter().filter_map(|it| it.status.as_ref());
        let earlier_homes = migrations.map(|it| {
            let present = || {
                self.shards()
                    .find(|shard| shard.shard_id == it.shard_id)
                    .map_or(0, |shard| shard.home)
            };
            (
                it.migration_id,
                self.earlier_homes
                    .get(&it.migration_id)
                    .copied()
                    .unwrap_or_else(present),
            )
        });
        self.earlier_homes = earlier_homes.collect();
        self.view = view;
    }

    pub(crate) fn update_hosts(&mut self, now: Duration, hosts: BTreeMap<u64, HostSample>) {
        let elapsed_s = now.saturating_sub(self.sampled_at).as_secs_f32().max(0.001);
        let decay = (-elapsed_s / SMOOTHING_S).exp();
        self.rates.retain(|_, rate| {
            *rate *= decay;
            *rate >= RATE_MIN
        });
        let mut by_shard: BTreeMap<u64, f32> = BTreeMap::new();
        for (flow, accesses) in hosts
            .iter()
            .flat_map(|(id, new)| increases(*id, self.hosts.get(id), new))
        {
            *by_shard.entry(flow.shard).or_default() += accesses;
            *self.rates.entry(flow).or_default() += (1.0 - decay) * accesses / elapsed_s;
        }
        if hosts.keys().any(|id| self.hosts.contains_key(id)) {
            let cells = self
                .view
                .shards
                .iter()
                .map(|shard| by_shard.remove(&shard.shard_id).unwrap_or(0.0));
            self.heat
                .record(now.as_secs(), elapsed_s, &cells.collect::<Vec<_>>());
        }
        self.measure(now, &hosts);
        self.usages.update(now, &hosts, &self.collections);
        (self.hosts, self.sampled_at) = (hosts, now);
    }

    fn measure(&mut self, now: Duration, hosts: &BTreeMap<u64, HostSample>) {
        let elapsed_ms = (now.saturating_sub(self.sampled_at).as_millis() as u64).max(1);
        let (mut served, mut sent) = (Vec::new(), Traffic::default());
        self.cores.clear();
        for (id, new) in hosts {
            let Some(old) = self.hosts.get(id) else { continue };
            if let Some(micros @ 1..) = new.usage.cpu_micros.checked_sub(old.usage.cpu_micros) {
                self.cores.insert(*id, micros as f32 / 1e3 / elapsed_ms as f32);
            }
            if let (Some(old), Some(new)) = (&old.load, &new.load) {
                served.extend(Served::between(old, new));
                sent.merge(&Traffic::of(&new.traffic).since(&Traffic::of(&old.traffic)));
            }
        }
        if !served.is_empty() {
            self.history.record(now.as_secs(), elapsed_ms, &served);
            self.account.record_traffic(now.as_secs(), elapsed_ms, &sent);
        }
    }

    /// Current rates, summed by a property of their flows. `None` leaves a flow out.
    pub(crate) fn rates_by<'a, K: Ord>(&'a self, key: impl Fn(&'a Flow) -> Option<K>) -> BTreeMap<K, f32> {
        let mut sums = BTreeMap::new();
        for (flow, rate) in &self.rates {
            if let Some(key) = key(flow) {
                *sums.entry(key).or_default() += rate;
            }
        }
        sums
    }
}

/// A host's first sample is only a baseline. A counter that fell was reset with its replica.
fn increases(host: u64, old: Option<&HostSample>, new: &HostSample) -> Vec<(Flow, f32)> {
    let (Some(old), Some(new)) = (old.and_then(|old| old.counts.as_ref()), &new.counts) else {
        return Vec::new();
    };
    let old: BTreeMap<_, _> = old
        .iter()
        .map(|count| ((count.shard_id, &count.zone), count.accesses))
        .collect();
    let increases = new.iter().filter_map(|count| {
        let before = old.get(&(count.shard_id, &count.zone)).copied().unwrap_or(0);
        let accesses = count.accesses.checked_sub(before).unwrap_or(count.accesses);
        let flow = || Flow {
            shard: count.shard_id,
            host,
            zone: count.zone.clone(),
        };
        (accesses > 0).then(|| (flow(), accesses as f32))
    });
    increases.collect()
}
