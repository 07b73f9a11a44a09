//! A trace, its replayed days, and where hosts and clients stand.

use std::collections::BTreeMap;

use ml::{KeyLoad, ZoneMap};
use placement::planner::RttMatrix;

use super::topology::{Load, Topology};
use super::{DemoError, HOUR_MS, Site, Source};
use crate::replay::{PlanError, ReplayPlan, Trace};

/// Older history is not read: it would make training and each policy's start slow.
const HISTORY_MS_MAX: u64 = 180 * 24 * HOUR_MS;

/// What both demos begin with. The regions depend on the plan's training part alone.
pub(super) struct Scenario {
    pub(super) name: String,
    pub(super) trace: Trace,
    pub(super) plan: ReplayPlan,
    pub(super) sites: Vec<Site>,
    pub(super) rtt: RttMatrix,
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
        let oldest_ms = plan.slice.from_ms.saturating_sub(HISTORY_MS_MAX);
        plan.training.start = trace.rows().partition_point(|row| row.at_ms < oldest_ms);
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

    /// The training part's accesses of each key, in the order of [`ZoneMap::zones`].
    pub(super) fn training_loads(&self) -> KeyLoad {
        let (trace, plan, zones) = (&self.trace, &self.plan, self.zones.zones());
        let mut loads = KeyLoad::new();
        for row in &trace.rows()[plan.training.clone()] {
            let Some(at) = zones.iter().position(|zone| zone == trace.zone(row)) else {
                continue;
            };
            let load = loads
                .entry(trace.key(row).as_bytes().to_vec())
                .or_insert_with(|| vec![0; zones.len()]);
            let (reads, writes) = trace.entry(row).accesses();
            load[at] += reads + writes;
        }
        loads
    }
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
