//! The prices of moves, in client latency. The planner, the model gate and the circuit breaker all use these.

use super::input::PlanCosts;

/// The fixed price of a leader transfer, in microseconds. It decides for quiet shards, where no request meets a move.
pub const HOME_MOVE_MICROS: u64 = 500;

/// A shard serves nothing for about this many round trips between its old home and its new one.
const PAUSE_ROUND_TRIPS: u128 = 3;

impl PlanCosts {
    /// The prices that hosts use with windows of `window_ms`. A copy has the rate that hosts send moves at by default.
    pub fn for_window(window_ms: u64) -> Self {
        Self {
            home_move_micros: HOME_MOVE_MICROS,
            replica_move_micros: 5_000,
            copy_bytes_per_s: 8 << 20,
            copy_weight_ppm: 100_000,
            window_ms,
        }
    }

    /// The price of a leader transfer over `rtt_micros`, for a shard with `accesses_milli` thousandths of an access
    /// in a window. Requests that arrive during the pause wait for half of it on average.
    pub fn transfer_micros(&self, accesses_milli: u64, rtt_micros: u32) -> u64 {
        let pause = PAUSE_ROUND_TRIPS * u128::from(rtt_micros);
        let waiting = (pause * pause / 2)
            .saturating_mul(accesses_milli.into())
            .checked_div(u128::from(self.window_ms) * 1_000_000);
        u64::try_from(waiting.unwrap_or(0))
            .unwrap_or(u64::MAX)
            .saturating_add(self.home_move_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_costs_what_requests_wait_for_it() {
        let costs = PlanCosts::for_window(300_000);
        assert_eq!(costs.transfer_micros(0, 100_000), HOME_MOVE_MICROS);
        // At 100 requests a second, 30 meet a pause of 300 ms.
        assert_eq!(
            costs.transfer_micros(30_000_000, 100_000),
            HOME_MOVE_MICROS + 30 * 150_000
        );
        assert_eq!(costs.transfer_micros(u64::MAX, u32::MAX), u64::MAX);
    }
}
