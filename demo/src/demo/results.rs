//! Adds the hours of a replay up to each policy's result and price.

use std::time::Duration;

use client::proto::PlanOutcome;

use super::Measured;
use crate::report::{Catalogue, PolicyResult, Price, Saturation, WindowPoint};

/// Each policy's hours, in order.
pub(super) type Hours = Catalogue<Vec<Hour>>;

/// An hour of the trace, and one cluster at its end.
#[derive(Default)]
pub(super) struct Hour {
    pub(super) starts_at_ms: u64,
    /// Rows that were due, alike for all clusters.
    pub(super) rows: usize,
    /// The mean wait for a CPU, alike for all clusters.
    pub(super) cpu_wait: Duration,
    /// Whether a trained model made the forecasts.
    pub(super) has_model: bool,
    /// The home moves that a trained model's forecast caused.
    pub(super) model_home_moves: u64,
    pub(super) measured: Measured,
    /// Of `measured`, whose histograms are slow to add up.
    pub(super) latency_sum_us: f64,
    pub(super) ended: PlanOutcome,
    pub(super) shards: u32,
    pub(super) replicas: usize,
}

/// One replay under one policy.
#[derive(Debug, Clone, Default)]
pub struct PolicyRun {
    /// What clients measured.
    pub measured: Measured,
    /// What it cost, the way to the policy's steady state included.
    pub price: Price,
    /// Each hour's figures.
    pub windows: Vec<WindowPoint>,
}

impl PolicyRun {
    /// Consecutive hours as one run.
    pub(super) fn of(hours: &[Hour]) -> Self {
        let mut run = Self::default();
        for hour in hours {
            run.charge(&hour.ended);
            run.measured.add(&hour.measured);
            run.windows.push(hour.point());
            run.price.replicas_per_shard += hour.replicas as f64 / f64::from(hour.shards.max(1));
        }
        run.price.region_bytes = run.measured.usage.region_bytes;
        run.price.replicas_per_shard /= hours.len().max(1) as f64;
        run
    }

    fn charge(&mut self, outcome: &PlanOutcome) {
        self.price.migrations += u64::from(outcome.done);
        self.price.leader_transfers += u64::from(outcome.home_moves);
        self.price.vote_shifts += u64::from(outcome.shifts);
        self.price.replicas_copied += u64::from(outcome.copies);
        self.price.bytes_copied += outcome.bytes_moved;
        self.price.not_done += u64::from(outcome.aborted);
    }
}

/// How many of the hours were saturated, and whether the others suffice.
pub(super) fn saturation(hours: &[Hour]) -> Saturation {
    Saturation::of(hours.iter().map(|hour| (hour.rows, hour.cpu_wait)))
}

/// The moves of all hours, and the latencies of those that count.
pub(super) fn result(hours: &[Hour]) -> PolicyResult {
    let (saturation, price) = (saturation(hours), PolicyRun::of(hours).price);
    let mut measured = Measured::default();
    for hour in hours.iter().filter(|hour| saturation.counts(hour.cpu_wait)) {
        measured.add(&hour.measured);
    }
    PolicyResult {
        local_access_ratio: measured.local_access_ratio(),
        rtt_mean_us: measured.rtt_mean_us(),
        latency_mean_us: measured.latency_mean_us(),
        read_p50_us: measured.reads.value_at_quantile(0.5),
        read_p99_us: measured.reads.value_at_quantile(0.99),
        write_p99_us: measured.writes.value_at_quantile(0.99),
        migrations_done: price.migrations,
        home_moves: price.home_moves(),
        bytes_moved: price.bytes_copied,
    }
}

impl Hour {
    fn point(&self) -> WindowPoint {
        let Self { measured, ended, .. } = self;
        WindowPoint {
            starts_at_ms: self.starts_at_ms,
            accesses: measured.accesses,
            local_accesses: measured.local,
            latency_mean_us: measured.latency_mean_us().round() as u64,
            read_p50_us: measured.reads.value_at_quantile(0.5),
            read_p99_us: measured.reads.value_at_quantile(0.99),
            write_p50_us: measured.writes.value_at_quantile(0.5),
            write_p99_us: measured.writes.value_at_quantile(0.99),
            home_moves: u64::from(ended.home_moves + ended.shifts),
            has_model: self.has_model,
            model_home_moves: self.model_home_moves,
            migrations_started: u64::from(ended.proposed),
            migrations_done: u64::from(ended.done),
            migrations_aborted: u64::from(ended.aborted),
            disk_stall_us: measured.usage.disk_stall_us,
            cpu_ms: measured.usage.cpu.as_millis() as u64,
            machine_busy_percent: measured.usage.machine_busy_percent(),
            cpu_wait_us: self.cpu_wait.as_micros() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An hour with one read and one move.
    fn hour(latency_us: u64, cpu_wait_ms: u64) -> Hour {
        let mut hour = Hour {
            rows: 1,
            cpu_wait: Duration::from_millis(cpu_wait_ms),
            ..Hour::default()
        };
        hour.measured.reads.saturating_record(latency_us);
        hour.ended.shifts = 1;
        hour
    }

    #[test]
    fn a_saturated_hour_adds_its_moves_and_not_its_latency() {
        let result = result(&[hour(100, 0), hour(900, 50), hour(200, 0)]);
        assert_eq!((result.latency_mean_us, result.home_moves), (150.0, 3));
    }

    #[test]
    fn without_a_verdict_the_figures_are_those_of_all_hours() {
        let hours = [hour(100, 0), hour(900, 50), hour(200, 50)];
        assert!(saturation(&hours).prevents_verdict);
        assert_eq!(result(&hours).latency_mean_us, 400.0);
    }
}
