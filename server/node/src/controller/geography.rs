//! The ground that plans are made on: ranges, zones, and the round trips between them.

use std::collections::BTreeSet;

use ml::KeyRanges;
use placement::planner::RttMatrix;
use placement::{Host, Zone};

use super::Controller;
use super::balance::BalanceError;
use crate::net::read_rtt_matrix;

/// Round trips assumed where none are configured or measured, by whether zone or region are shared.
const SAME_ZONE_MICROS: u32 = 500;
const SAME_REGION_MICROS: u32 = 2_000;
const OTHER_REGION_MICROS: u32 = 40_000;

impl Controller {
    /// The shards' ranges.
    pub(super) fn ranges(&self) -> KeyRanges {
        let state = self.local.machine.state();
        let shards = state.data_shards();
        KeyRanges::of_shards(
            shards
                .map(|shard| (shard.range.start.clone(), shard.id))
                .collect(),
        )
    }

    pub(super) fn zones(&self) -> Vec<Zone> {
        let state = self.local.machine.state();
        state
            .hosts()
            .values()
            .map(|host| host.zone.clone())
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect()
    }

    /// The configured or emulated round trips; or else the measured ones, and assumed ones for the rest.
    pub(super) fn rtt(&self) -> Result<RttMatrix, BalanceError> {
        let config = self.host.config();
        let named = config
            .balancer
            .rtt_matrix
            .as_ref()
            .or(config.emulation.rtt_matrix.as_ref());
        if let Some(path) = named {
            return Ok(read_rtt_matrix(path)?);
        }
        let state = self.local.machine.state();
        let distances = self.distances();
        let mut rtt = RttMatrix::default();
        for from in state.hosts().values() {
            for to in state.hosts().values() {
                let measured = distances.micros(&from.zone.0, &to.zone.0);
                let micros = measured.unwrap_or_else(|| assumed_micros(from, to));
                rtt.insert(from.zone.clone(), to.zone.clone(), micros);
            }
        }
        Ok(rtt)
    }
}

fn assumed_micros(from: &Host, to: &Host) -> u32 {
    match (from.zone == to.zone, from.region == to.region) {
        (true, _) => SAME_ZONE_MICROS,
        (false, true) => SAME_REGION_MICROS,
        (false, false) => OTHER_REGION_MICROS,
    }
}
