//! Fits a replay to the machine, so that its latencies are those of the placement and not of a queue for the CPUs.
//!
//! Leaving out key ranges lowers operations and moves alike. Too few ranges make a noisy result, so the clock slows
//! down before their number falls below [`RANGES_ENOUGH`].

use super::schedule::ROWS_PER_S_MAX;

/// The share of the machine that a replay may take in its mean hour.
const BUSY_SHARE_MAX: f64 = 0.5;
/// From 96 s a day to 240 s. On a faster clock, too much of each hour would pass before its moves have ended.
const CLOCK_SPEEDS: [u32; 5] = [900, 720, 600, 450, 360];
const RANGES_ENOUGH: usize = 48;
/// Fewer might be too few to train on.
const RANGES_MIN: usize = 16;

// CPU seconds of hosts and clients on the reference machine of `capacity`.
/// For each cluster and real second.
const IDLE_S: f64 = 0.14;
/// More of the same for each range.
const IDLE_RANGE_S: f64 = 0.001;
/// For each cluster and replayed row.
const ROW_S: f64 = 0.015;
/// For each range and hour under a policy that moves it.
const RANGE_S: f64 = 0.01;

/// What a replay would do on a machine without limits.
#[derive(Debug, Clone, Copy)]
pub(super) struct Demand {
    pub(super) clusters: usize,
    /// Clusters whose policy moves shards.
    pub(super) moving_clusters: usize,
    pub(super) ranges: usize,
    /// In the mean hour and range.
    pub(super) rows_per_range_hour: f64,
    /// The user's choice.
    pub(super) clock_speed: Option<u32>,
}

/// What it does on this one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Fit {
    pub(super) ranges: usize,
    pub(super) clock_speed: u32,
}

impl Demand {
    /// The fastest clock at which `cores` afford enough ranges, with as many as they afford.
    pub(super) fn fit(&self, cores: f64) -> Fit {
        let at = |clock_speed| {
            let mut counts = (RANGES_MIN..=self.ranges).rev();
            let afforded = counts.find(|ranges| self.cores(*ranges, clock_speed) <= BUSY_SHARE_MAX * cores);
            Fit {
                ranges: afforded.unwrap_or(RANGES_MIN.min(self.ranges)),
                clock_speed,
            }
        };
        let [faster @ .., slowest] = CLOCK_SPEEDS.map(at);
        let is_enough = |fit: &Fit| fit.ranges >= RANGES_ENOUGH.min(self.ranges);
        match self.clock_speed {
            Some(chosen) => at(chosen),
            None => faster.into_iter().find(is_enough).unwrap_or(slowest),
        }
    }

    fn cores(&self, ranges: usize, clock_speed: u32) -> f64 {
        let range_hours_per_s = ranges as f64 * f64::from(clock_speed) / 3_600.0;
        let rows_per_s = (range_hours_per_s * self.rows_per_range_hour).min(ROWS_PER_S_MAX.into());
        self.clusters as f64 * (IDLE_S + ranges as f64 * IDLE_RANGE_S + rows_per_s * ROW_S)
            + self.moving_clusters as f64 * range_hours_per_s * RANGE_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLIGHTS: Demand = Demand {
        clusters: 2,
        moving_clusters: 1,
        ranges: 256,
        rows_per_range_hour: 0.3,
        clock_speed: None,
    };

    fn fit(demand: Demand, cores: f64) -> (usize, u32) {
        let fit = demand.fit(cores);
        (fit.ranges, fit.clock_speed)
    }

    #[test]
    fn ranges_are_left_out_before_the_clock_slows_and_the_load_stays_under_half() {
        assert_eq!(fit(FLIGHTS, 16.0), (256, 900));
        assert_eq!(fit(FLIGHTS, 0.01), (RANGES_MIN, 360));
        for tenths in 8..60 {
            let cores = f64::from(tenths) / 10.0;
            let (ranges, speed) = fit(FLIGHTS, cores);
            assert!(FLIGHTS.cores(ranges, speed) <= cores / 2.0, "{cores}");
            assert!(ranges >= RANGES_ENOUGH || speed == 360, "{cores}");
        }
    }

    #[test]
    fn a_chosen_clock_and_a_few_ranges_are_kept_on_any_machine() {
        let demand = Demand {
            ranges: 4,
            clock_speed: Some(18_000),
            ..FLIGHTS
        };
        assert_eq!([0.01, 16.0].map(|cores| fit(demand, cores)), [(4, 18_000); 2]);
    }
}
