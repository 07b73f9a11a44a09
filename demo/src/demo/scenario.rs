//! A trace, its replayed days, and where hosts and clients stand.

use std::collections::BTreeMap;
use std::time::Duration;

use ml::{KeyLoad, ZoneMap};
use placement::planner::RttMatrix;

use super::topology::{Load, Topology};
use super::{DemoError, HOUR_MS, Schedule, Site, Source};
use crate::replay::{PlanError, ReplayPlan, RowKind, Trace};

/// Older history has no say in the regions and key ranges.
const HISTORY_DAYS_MAX: u64 = 180;

/// What both demos begin with. The regions depend on the plan's training part alone.
pub struct Scenario {
    /// The trace's name.
    pub name: String,
    /// The accesses, each from the zone of one of the sites.
    pub trace: Trace,
    /// Which of them train, and which are replayed.
    pub plan: ReplayPlan,
    /// Where hosts stand.
    pub sites: Vec<Site>,
    /// Round trips between the sites.
    pub rtt: RttMatrix,
    pub(super) zones: ZoneMap,
}

impl Scenario {
    pub(super) fn read(
        source: &Source,
        plan: impl FnOnce(&Trace) -> Result<ReplayPlan, PlanError>,
    ) -> Result<Self, DemoError> {
        Self::new(source.name(), source.read()?, plan)
    }

    pub(super) fn new(
        name: String,
        (mut trace, given): (Trace, ZoneMap),
        plan: impl FnOnce(&Trace) -> Result<ReplayPlan, PlanError>,
    ) -> Result<Self, DemoError> {
        let mut plan = plan(&trace)?;
        limit_history(&mut plan, &trace, HISTORY_DAYS_MAX);
        let mut load = Load::new();
        for row in &trace.rows()[plan.training.clone()] {
            *load.entry(trace.zone(row).clone()).or_default() += 1;
        }
        let Topology {
            sites,
            zones,
            rtt,
            clients,
        } = Topology::new(&given, &load)?;
        trace.rename_zones(&clients);
        Ok(Self {
            name,
            trace,
            plan,
            sites,
            rtt,
            zones,
        })
    }

    /// Plans the same days again, after rows were dropped from the trace.
    pub(super) fn replan(&mut self) {
        self.plan = ReplayPlan::of_slice(self.trace.rows(), self.plan.slice, self.plan.window_ms);
        self.limit_history(HISTORY_DAYS_MAX);
    }

    /// Shortens the training part to its last `days`.
    pub(super) fn limit_history(&mut self, days: u64) {
        limit_history(&mut self.plan, &self.trace, days);
    }

    /// The shortest round trip between each two regions and within each, for people.
    pub fn describe_network(&self) -> String {
        describe_network(&self.sites, &self.rtt)
    }

    /// A sentence on how many accesses are replayed, since a [`Schedule`] samples the busiest hours.
    pub fn describe_replay(&self, clock_speed: u32) -> String {
        let schedule = Schedule::starting(self.plan.slice.from_ms, clock_speed, Duration::ZERO);
        let hours = self.plan.windows.iter();
        let rows: usize = hours.map(|hour| schedule.rows(&self.trace, hour).len()).sum();
        format!(
            "{}: {rows} of the {} accesses of {} hours are replayed, at {} s a day.",
            self.name,
            self.plan.rows(),
            self.plan.windows.len(),
            86_400 / clock_speed
        )
    }

    /// The training part's accesses of each key, in the order of [`ZoneMap::zones`].
    pub(super) fn training_loads(&self) -> KeyLoad {
        let (trace, plan, zones) = (&self.trace, &self.plan, self.zones.zones());
        let mut loads = vec![Vec::new(); trace.keys().len()];
        for row in &trace.rows()[plan.training.clone()] {
            let Some(at) = zones.iter().position(|zone| zone == trace.zone(row)) else {
                continue;
            };
            let load = &mut loads[row.key_number()];
            load.resize(zones.len(), 0);
            load[at] += 1 + u64::from(row.kind == RowKind::Session);
        }
        let keys = trace.keys().iter().map(|key| key.as_bytes().to_vec());
        keys.zip(loads).filter(|(_, load)| !load.is_empty()).collect()
    }
}

fn limit_history(plan: &mut ReplayPlan, trace: &Trace, days: u64) {
    let oldest_ms = plan.slice.from_ms.saturating_sub(days * 24 * HOUR_MS);
    plan.training.start = trace.rows().partition_point(|row| row.at_ms < oldest_ms);
}

/// The shortest round trip between each two regions and within each, for people.
pub(super) fn describe_network(sites: &[Site], rtt: &RttMatrix) -> String {
    let mut least: BTreeMap<String, u32> = BTreeMap::new();
    for from in sites {
        for to in sites.iter().filter(|to| *to != from && from.region <= to.region) {
            let way = match from.region == to.region {
                true => "zones of a region".to_owned(),
                false => format!("{} to {}", from.region, to.region),
            };
            let micros = least.entry(way).or_insert(u32::MAX);
            *micros = rtt.micros(&from.zone, &to.zone).min(*micros);
        }
    }
    let ways = least
        .iter()
        .map(|(way, micros)| format!("{way} {:.0} ms", f64::from(*micros) / 1e3));
    format!("Emulated round trips: {}", ways.collect::<Vec<_>>().join(", "))
}
