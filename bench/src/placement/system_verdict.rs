//! What the whole system's rows come to, trace by trace, against the bars that were set for it.

use std::collections::BTreeSet;

use ml::field::family;
use serde::Serialize;

use super::maps::ShardMap;
use super::system::{FAIR_SHARE_MAX, SystemRow, name};

/// What a trace's rows come to.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct SystemVerdict {
    /// The trace.
    pub trace: String,
    /// The map of the system.
    pub map: ShardMap,
    /// The part of the distance between static majority over ranges of equal load and the oracle over them that the
    /// system closes with reads at the home, in mean round trip; all of them within what hosts may serve.
    pub closed: f64,
    /// The same with neither static majority nor the oracle bound to what hosts may serve, as the system is.
    pub closed_no_limit: f64,
    /// As `closed`, without the first accesses of new keys.
    pub closed_known: f64,
    /// The system's mean round trip over that of the EWMA with hysteresis over ranges of equal load, its setting chosen
    /// in the trial.
    pub to_ewma: f64,
    /// The same over the same map.
    pub to_ewma_same_map: f64,
    /// The mean round trip of reads at the nearest of three voters over that of static majority.
    pub near_to_static: f64,
    /// The same over static majority without a limit.
    pub near_to_static_no_limit: f64,
    /// What the system's busiest host served with reads at the home, as a multiple of the mean.
    pub fair_share_max: f64,
    /// The same with reads at the nearest of three voters.
    pub near_fair_share_max: f64,
}

const CLOSED_MIN: f64 = 0.35;
const NEAR_MAX: f64 = 0.6;

impl SystemVerdict {
    /// For each trace and map with births or names by origin.
    pub(super) fn of(rows: &[SystemRow]) -> Vec<Self> {
        let traces: BTreeSet<&str> = rows.iter().map(|row| row.trace.as_str()).collect();
        let pairs = traces
            .into_iter()
            .flat_map(|trace| [ShardMap::Cut, ShardMap::Named].map(|map| (trace, map)));
        pairs
            .filter_map(|(trace, map)| Self::of_trace(rows, trace, map))
            .collect()
    }

    fn of_trace(rows: &[SystemRow], trace: &str, map: ShardMap) -> Option<Self> {
        let row = |map: ShardMap, policy: &str| {
            rows.iter()
                .find(|row| row.trace == trace && row.map == map && row.policy == policy)
        };
        let (system, near) = (row(map, family::MIXTURE)?, row(map, name::NEAR)?);
        let still = row(ShardMap::Range, family::STATIC_MAJORITY)?;
        let oracle = row(ShardMap::Range, name::BOUNDED_ORACLE)?;
        let still_no_limit = row(ShardMap::Range, name::UNBOUNDED_STATIC)?;
        let oracle_no_limit = row(ShardMap::Range, name::ORACLE)?;
        let ewma = row(ShardMap::Range, family::EWMA)?;
        let ewma_same_map = row(map, family::EWMA)?;
        let closed = |still: &SystemRow, oracle: &SystemRow, mean: fn(&SystemRow) -> f64| {
            (mean(still) - mean(system)) / (mean(still) - mean(oracle))
        };
        let all = |row: &SystemRow| row.mean_ms.mean;
        Some(Self {
            trace: trace.to_owned(),
            map,
            closed: closed(still, oracle, all),
            closed_no_limit: closed(still_no_limit, oracle_no_limit, all),
            closed_known: closed(still, oracle, |row| row.mean_ms_known.mean),
            to_ewma: system.mean_ms.mean / ewma.mean_ms.mean,
            to_ewma_same_map: system.mean_ms.mean / ewma_same_map.mean_ms.mean,
            near_to_static: near.mean_ms.mean / still.mean_ms.mean,
            near_to_static_no_limit: near.mean_ms.mean / still_no_limit.mean_ms.mean,
            fair_share_max: system.fair_share_max.mean,
            near_fair_share_max: near.fair_share_max.mean,
        })
    }

    /// Whether the bars of reads at the home and of hosts' shares are met.
    pub fn home_met(&self) -> bool {
        self.closed >= CLOSED_MIN && self.to_ewma <= 1.0 && self.fair_share_max <= FAIR_SHARE_MAX
    }

    /// Whether the bar of reads nearby is met.
    pub fn near_met(&self) -> bool {
        self.near_to_static <= NEAR_MAX && self.near_fair_share_max <= FAIR_SHARE_MAX
    }
}

impl std::fmt::Display for SystemVerdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let miss = |met: bool| if met { "" } else { " (misses a target)" };
        write!(
            f,
            "{}, {}: closes {:.0} % of the distance from static majority to the oracle{}, {:.0} % where those have no limit, \
             {:.0} % without first accesses; {:.3} of the EWMA over equal ranges, {:.3} over the same; reads nearby {:.2} of \
             static majority{}, {:.2} where it has no limit; the busiest host serves {:.2} times the mean, \
             {:.2} with reads nearby",
            self.trace,
            self.map.name(),
            100.0 * self.closed,
            miss(self.home_met()),
            100.0 * self.closed_no_limit,
            100.0 * self.closed_known,
            self.to_ewma,
            self.to_ewma_same_map,
            self.near_to_static,
            miss(self.near_met()),
            self.near_to_static_no_limit,
            self.fair_share_max,
            self.near_fair_share_max,
        )
    }
}
