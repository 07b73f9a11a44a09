//! The prices of moves, in client latency. The planner, the model gate and the circuit breaker all use these.

use super::input::PlanCosts;

/// The fixed price of a leader transfer, in microseconds. It decides for quiet shards, where no request meets a move.
pub const HOME_MOVE_MICROS: u64 = 500;

/// A shard serves nothing for about this many round trips between its old home and its new one.
const PAUSE_ROUND_TRIPS: u128 = 3;

/// A leader transfer is about this many messages and tasks, each of which delays a request when CPUs are busy.
const TRANSFER_TASKS: u64 = 20;
/// The same for creating a replica and copying a small shard to it.
const COPY_TASKS: u64 = 200;

impl PlanCosts {
    /// The prices while work waits this long for a CPU. Only the moves that gain most still pay.
    #[must_use]
    pub fn under_cpu_wait(self, wait: std::time::Duration) -> Self {
        let price =
            |tasks: u64| u64::try_from(wait.as_micros()).map_or(u64::MAX, |it| it.saturating_mul(tasks));
        Self {
            home_move_micros: self.home_move_micros.saturating_add(price(TRANSFER_TASKS)),
            replica_move_micros: self.replica_move_micros.saturating_add(price(COPY_TASKS)),
            copy_surcharge_micros: price(COPY_TASKS),
            ..self
        }
    }

    /// The prices that hosts use with windows of `window_ms`. A copy has the rate that hosts send moves at by default.
    pub fn for_window(window_ms: u64) -> Self {
        Self {
            home_move_micros: HOME_MOVE_MICROS,
            replica_move_micros: 5_000,
            copy_bytes_per_s: 8 << 20,
            copy_weight_ppm: 100_000,
            window_ms,
            copy_surcharge_micros: 0,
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
    fn moves_cost_more_only_while_work_waits_for_a_cpu() {
        let costs = |wait_ms| {
            PlanCosts::for_window(300_000).under_cpu_wait(std::time::Duration::from_millis(wait_ms))
        };
        assert_eq!(costs(0).transfer_micros(0, 100_000), HOME_MOVE_MICROS);
        assert_eq!(costs(5).transfer_micros(0, 100_000), HOME_MOVE_MICROS + 100_000);
        assert_eq!(costs(5).replica_micros(0) - costs(0).replica_micros(0), 1_000_000);
    }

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
