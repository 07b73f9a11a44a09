//! The forecasts of the last horizon, summed by the origin that each found likeliest.
//!
//! A shard that is read from Europe by day and from America by night has two phases, and a standby pays in
//! both regions. One that is read from both at all times has the same mean, but a single phase: its home would
//! never move, so no standby pays. An average alone cannot tell the two apart.

use std::collections::BTreeMap;

use crate::ids::{ShardId, Zone};
use crate::planner::{Forecast, PPM, ShardForecast};

/// Phases kept per shard; the smallest is dropped first.
const PHASES_MAX: usize = 8;

/// Exponentially decaying sums of forecasts: the demand to expect over the next horizon.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Phases {
    windows: u64,
    shards: BTreeMap<ShardId, BTreeMap<Zone, Phase>>,
}

/// Sums in billionths of an access, so that those of a quiet shard decay at the same rate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Phase {
    origins: BTreeMap<Zone, u128>,
    writes: u128,
}

impl Phases {
    /// The phases of a forecast that holds for a whole horizon.
    pub fn steady(forecast: &Forecast, horizon_windows: u32) -> Self {
        let mut phases = Self::default();
        phases.add(forecast, horizon_windows);
        phases
    }

    /// Adds the forecast of one more window.
    pub fn observe(&mut self, forecast: &Forecast, horizon_windows: u32) {
        let horizon = u128::from(horizon_windows.max(1));
        self.shards.retain(|_, phases| {
            phases.retain(|_, phase| {
                phase
                    .origins
                    .values_mut()
                    .chain([&mut phase.writes])
                    .for_each(|sum| *sum -= sum.div_ceil(horizon));
                phase.accesses() >= u128::from(PPM)
            });
            !phases.is_empty()
        });
        self.add(forecast, 1);
        self.windows += 1;
    }

    /// Gives a shard without phases those of the shard that it was split from, so that it keeps its standbys.
    pub fn inherit(&mut self, from: ShardId, to: ShardId) {
        if let Some(phases) = self.shards.get(&from).filter(|_| !self.shards.contains_key(&to)) {
            self.shards.insert(to, phases.clone());
        }
    }

    /// How many windows were observed.
    pub fn windows(&self) -> u64 {
        self.windows
    }

    /// Each phase of a shard, as a forecast for the horizon.
    pub(super) fn of(&self, shard: ShardId) -> impl Iterator<Item = ShardForecast> {
        self.shards
            .get(&shard)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(Phase::forecast)
    }

    fn add(&mut self, forecast: &Forecast, windows: u32) {
        for (shard, expected) in &forecast.shards {
            // Doubt about single windows averages out over the horizon, but a pure guess says nothing.
            let Some(origin) = expected
                .likeliest_origin()
                .filter(|_| expected.accesses_milli() > 0 && expected.uncertainty_ppm < PPM)
            else {
                continue;
            };
            let phases = self.shards.entry(*shard).or_default();
            let phase = phases.entry(origin.clone()).or_default();
            let sum = |milli: u64, ppm: u32| u128::from(milli) * u128::from(ppm) * u128::from(windows);
            phase.writes += sum(expected.writes_milli, PPM);
            for (zone, ppm) in expected.shares.iter() {
                *phase.origins.entry(zone.clone()).or_default() += sum(expected.accesses_milli(), ppm);
            }
            if phases.len() > PHASES_MAX {
                let others = phases.iter().filter(|(zone, _)| *zone != origin);
                let smallest = others
                    .min_by_key(|(_, phase)| phase.accesses())
                    .map(|(zone, _)| zone.clone());
                phases.retain(|zone, _| Some(zone) != smallest.as_ref());
            }
        }
    }
}

impl Phase {
    fn accesses(&self) -> u128 {
        self.origins.values().sum()
    }

    fn forecast(&self) -> ShardForecast {
        let accesses = self.accesses().max(1);
        let milli = |sum: u128| u64::try_from(sum / u128::from(PPM)).unwrap_or(u64::MAX);
        let share = |sum: u128| u32::try_from(sum * u128::from(PPM) / accesses).unwrap_or(PPM);
        ShardForecast {
            reads_milli: milli(accesses.saturating_sub(self.writes)),
            writes_milli: milli(self.writes),
            shares: self
                .origins
                .iter()
                .map(|(zone, sum)| (zone.clone(), share(*sum)))
                .collect(),
            uncertainty_ppm: 0,
        }
    }
}
