//! The account of the placement: what clients wait for distance, what they would wait in one region, and the bytes
//! between regions.
//!
//! It is fed by the polls of [`super::react`], which tell the serving host, so a move within a window is priced where it
//! happens. The region to compare with is the best over days: that of each window would itself follow the sun.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use client::Traffic;
use client::proto::{PlacementAccount, RegionWaits};
use godwit_control::sync::lock_unpoisoned as lock;
use placement::planner::{Waits, price_waits, zone_exposed_shards};
use placement::{HostId, Region, Shard, ShardId};

use super::Rebalancer;
use super::react::Polled;

/// The mean life of an access in the choice of the region, in workload time.
const CHOICE_LIFE_MS: f64 = 7.0 * 86_400_000.0;
/// The recent figures cover a window, and up to one part in this many more.
const PARTS_PER_WINDOW: u32 = 16;

/// By the clients' region.
type Tally = BTreeMap<Option<Region>, Waits>;

#[derive(Default)]
pub(super) struct Ledger {
    /// At the previous poll.
    homes: BTreeMap<ShardId, HostId>,
    /// The oldest first.
    parts: VecDeque<Part>,
    total: BTreeMap<Option<Region>, RegionWaits>,
    /// For each region, the decaying sum of the waits with all homes there.
    candidates: BTreeMap<Region, f64>,
    users: super::exposure::Users,
}

/// Consecutive polls.
#[derive(Default)]
struct Part {
    span: Duration,
    waits: Tally,
    traffic: Traffic,
}

impl Rebalancer {
    /// Takes in what the hosts served and sent during `span` of real time and `workload_ms`, and publishes the account.
    pub(super) fn account(&self, polled: &[Polled], traffic: Traffic, span: Duration, workload_ms: u64) {
        // An unusable file of distances has its own alarm.
        let Ok(rtt) = self.observer.rtt() else {
            self.term.published().account = None;
            return;
        };
        let (mut ledger, state) = (lock(&self.ledger), self.term.state());
        let homes = state
            .data_shards()
            .filter_map(|shard| Some((shard.id, shard.home_host()?)));
        let earlier = std::mem::replace(&mut ledger.homes, homes.collect());
        let served = polled.iter().filter_map(|it| {
            let home = state.shard(it.shard()).and_then(Shard::home_host)?;
            Some(it.mix(home, earlier.get(&it.shard()).copied()))
        });
        let served = Vec::from_iter(served);
        let waits = price_waits(&state, &rtt, &served);
        ledger.users.observe(&state, &served, span);
        let (at_risk, at_risk_count) = ledger.users.exposed(&state, &self.partitioner);
        let exposed = zone_exposed_shards(&state);
        drop(state);
        let window = Duration::from_millis(self.term.config().profiler.real_window_ms());
        ledger.record(Part { span, waits, traffic }, workload_ms, window);
        self.term.published().account = Some(PlacementAccount {
            zone_exposed_shards: exposed,
            at_risk,
            at_risk_count,
            ..ledger.account()
        });
    }
}

impl Ledger {
    fn record(&mut self, poll: Part, workload_ms: u64, window: Duration) {
        self.weigh_regions(&poll.waits, workload_ms);
        let best = self.best_region().cloned();
        for (region, waits) in &poll.waits {
            add_row(
                self.total.entry(region.clone()).or_default(),
                waits,
                best.as_ref(),
            );
        }
        match self
            .parts
            .back_mut()
            .filter(|last| last.span < window / PARTS_PER_WINDOW)
        {
            Some(last) => last.add(&poll),
            None => self.parts.push_back(poll),
        }
        while self.parts.len() > 1 && self.parts.iter().skip(1).map(|it| it.span).sum::<Duration>() >= window
        {
            self.parts.pop_front();
        }
    }

    /// A new region begins as the worst so far, and one that has left is forgotten.
    fn weigh_regions(&mut self, waits: &Tally, workload_ms: u64) {
        let decay = (-(workload_ms as f64) / CHOICE_LIFE_MS).exp();
        self.candidates.values_mut().for_each(|sum| *sum *= decay);
        let worst = self.candidates.values().copied().fold(0.0, f64::max);
        for waits in waits.values() {
            self.candidates
                .retain(|region, _| waits.one_region_micros.contains_key(region));
            for (region, micros) in &waits.one_region_micros {
                *self.candidates.entry(region.clone()).or_insert(worst) += *micros as f64;
            }
        }
    }

    /// `None` unless there is a choice.
    fn best_region(&self) -> Option<&Region> {
        let (best, _) = self.candidates.iter().min_by(|a, b| a.1.total_cmp(b.1))?;
        (self.candidates.len() > 1).then_some(best)
    }

    fn account(&self) -> PlacementAccount {
        let (mut recent, mut traffic, best) = (BTreeMap::new(), Traffic::default(), self.best_region());
        for part in &self.parts {
            traffic.merge(&part.traffic);
            for (region, waits) in &part.waits {
                add_row(recent.entry(region.clone()).or_default(), waits, best);
            }
        }
        let named = |(region, row): (&Option<Region>, &RegionWaits)| RegionWaits {
            region: region.as_ref().map(|it| it.0.clone()).unwrap_or_default(),
            ..row.clone()
        };
        PlacementAccount {
            span_ms: self.parts.iter().map(|it| it.span).sum::<Duration>().as_millis() as u64,
            recent: recent.iter().map(named).collect(),
            total: self.total.iter().map(named).collect(),
            one_region: best.map(|it| it.0.clone()).unwrap_or_default(),
            traffic: traffic.rows(),
            ..PlacementAccount::default()
        }
    }
}

impl Part {
    fn add(&mut self, other: &Self) {
        self.span += other.span;
        self.traffic.merge(&other.traffic);
        for (region, waits) in &other.waits {
            let sums = self.waits.entry(region.clone()).or_default();
            sums.accesses += waits.accesses;
            sums.actual_micros += waits.actual_micros;
            sums.zone_goal_micros += waits.zone_goal_micros;
            for (region, micros) in &waits.one_region_micros {
                *sums.one_region_micros.entry(region.clone()).or_default() += micros;
            }
        }
    }
}

/// Without a region to compare with, nothing is saved.
fn add_row(row: &mut RegionWaits, waits: &Waits, one_region: Option<&Region>) {
    let compared = one_region.and_then(|region| waits.one_region_micros.get(region));
    row.accesses += waits.accesses;
    row.actual_micros += waits.actual_micros;
    row.one_region_micros += compared.unwrap_or(&waits.actual_micros);
    row.zone_goal_micros += waits.zone_goal_micros;
}
