//! A token bucket for the home moves of forecasts, which the accesses to all shards fill.
//!
//! Across an ocean a small chance of one access pays for a move, so prices alone would move sparse shards more
//! often than they are used.

use serde::{Deserialize, Serialize};

/// Two moves for three accesses, which leaves room for copies and reactions.
const MOVES_PER_ACCESS_MILLI: u64 = 666;
/// Moves per shard that can be saved up, for those that are made in quiet hours ahead of the load.
const SAVED_PER_SHARD_MAX: i64 = 3;

/// The bucket. Its balance may be overdrawn by one move per shard, so the first plan is not limited.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::planner) struct MoveBudget {
    balance_milli: i64,
    /// The moves of the last plan. They are charged in the next window, so that planning again gives the same plan.
    pub(super) spent: i64,
    /// The accesses since the last plan; `None` while nobody reports them.
    pub(in crate::planner) observed: Option<u64>,
}

impl MoveBudget {
    pub(super) fn observe(&mut self, accesses: u64) {
        self.observed = Some(self.observed.unwrap_or(0).saturating_add(accesses));
    }

    /// Begins a window. Forecasts can overstate sparse load, so `expected_milli` counts only without observations.
    pub(super) fn refill(&mut self, expected_milli: u64, shards: usize) {
        let observed = self.observed.as_mut().map(std::mem::take);
        let accesses_milli = observed.map_or(expected_milli, |accesses| accesses.saturating_mul(1_000));
        self.balance_milli = (self.balance_milli - std::mem::take(&mut self.spent) * 1_000)
            .saturating_add_unsigned(accesses_milli.saturating_mul(MOVES_PER_ACCESS_MILLI) / 1_000)
            .min(shards as i64 * SAVED_PER_SHARD_MAX * 1_000);
    }

    /// The moves that this window's plan may have.
    pub(super) fn available(&self, shards: usize) -> u64 {
        (shards as u64).saturating_add_signed(self.balance_milli.div_euclid(1_000))
    }
}
