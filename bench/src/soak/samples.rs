//! The samples of a soak, their means by quarter, their targets and their plot.

use client::AdminClient;
use godwit_demo::report::plot::{Series, panels};
use tokio::time::Instant;

use super::gauges::{self, ANONYMOUS};
use super::pace::SharedTally;
use crate::elections::Elections;
use crate::peer::Cluster;
use crate::process::usage_of;
use crate::report::{MIB, Report};

/// Each host's memory limit.
pub(super) const MEMORY_BYTES_MAX: u64 = 1 << 30;
const THROUGHPUT_RATIO_MIN: f64 = 0.9;
/// Memory and disk have leveled off if they grow by no more than this from the third quarter to the last.
const GROWTH_MAX: f64 = 1.1;

const MINUTES: &str = "Minutes since the start";
const THROUGHPUT: &str = "Operations per second";
const FAILURES: &str = "Failed operations";
const ELECTIONS: &str = "Unplanned elections so far";
// The series of each host end with these.
const RESIDENT: &str = "MiB: resident";
const DISK: &str = "MiB: disk space";

pub(super) struct Sampler<'a> {
    pub(super) cluster: &'a Cluster,
    /// The hosts' `monitoring.listen`.
    pub(super) monitors: &'a [String],
    pub(super) admin: &'a AdminClient,
    pub(super) tally: &'a SharedTally,
    pub(super) elections: Elections,
    /// The time of the last sample, and the hosts' CPU time then.
    pub(super) at_s: f64,
    pub(super) cpu_s: f64,
}

impl Sampler<'_> {
    /// Adds one sample to each series. Figures per operation are NaN if none succeeded.
    pub(super) async fn sample(&mut self, began: Instant, report: &mut Report) -> anyhow::Result<()> {
        // This fails during an election of the controller, which the next sample then counts.
        if let Err(error) = self.elections.observe(self.admin, &self.cluster.endpoints).await {
            self.tally.record_failure(&error.context("reading terms"));
        }
        let (tally, at_s, cpu_s) = (
            self.tally.take(),
            began.elapsed().as_secs_f64(),
            self.cluster.usage()?.cpu_s,
        );
        let operations = tally.latencies.count() as f64;
        let (ops_s, p99_ms) = (
            operations / (at_s - self.at_s),
            tally.latencies.quantile_us(0.99) / 1e3,
        );
        for (name, value) in [
            (MINUTES, at_s / 60.0),
            (THROUGHPUT, ops_s),
            ("Latency: p99, ms", p99_ms),
            ("Latency: maximum, ms", tally.latencies.quantile_us(1.0) / 1e3),
            (
                "CPU time of all hosts per operation, µs",
                (cpu_s - self.cpu_s) * 1e6 / operations,
            ),
            (FAILURES, tally.failures as f64),
            ("Moves of homes so far", self.elections.planned() as f64),
            (ELECTIONS, self.elections.unplanned().len() as f64),
        ] {
            report.add_sample(name, value);
        }
        let cores = (cpu_s - self.cpu_s) / (at_s - self.at_s);
        let mut line =
            format!("{at_s:5.0} s: {ops_s:.0} ops/s, p99 {p99_ms:.1} ms, {cores:.2} cores, resident MiB");
        for (host, endpoint) in self.cluster.endpoints.iter().enumerate() {
            let mut add = |name: &str, value| report.add_sample(&format!("Host {}, {name}", host + 1), value);
            let resident = usage_of(self.cluster.hosts[host].id())?.resident_bytes as f64 / MIB;
            add(RESIDENT, resident);
            add(DISK, self.admin.usage_of(endpoint).await?.used_bytes as f64 / MIB);
            for (name, value) in gauges::read(&self.monitors[host]).await? {
                add(&name, value);
            }
            line += &format!(" {resident:.0}");
        }
        line.extend(
            tally
                .first_failure
                .map(|error| format!("; {} failed: {error}", tally.failures)),
        );
        eprintln!("{line}");
        (self.at_s, self.cpu_s) = (at_s, cpu_s);
        report.keep();
        Ok(())
    }
}

/// Each series must have a multiple of four samples.
pub(super) fn judge(report: &mut Report) {
    let series = report.series.clone();
    report.begin_table("Mean of quarter");
    for (name, samples) in &series {
        (1..=4).for_each(|quarter| report.add_in(quarter, name, mean(samples, quarter)));
    }
    report.begin_table("");
    for (name, samples) in &series {
        let highest = samples.iter().copied().fold(0.0, f64::max);
        let last_to = |quarter| mean(samples, 4) / mean(samples, quarter);
        match name.as_str() {
            THROUGHPUT => report.at_least(
                "Throughput, last quarter / second",
                last_to(2),
                THROUGHPUT_RATIO_MIN,
            ),
            FAILURES => report.at_most(name, samples.iter().sum(), 0.0),
            ELECTIONS => report.at_most("Unplanned elections", highest, 0.0),
            _ => {}
        }
        if [RESIDENT, ANONYMOUS, DISK].iter().any(|end| name.ends_with(end)) {
            report.at_most(&format!("{name}, last quarter / third"), last_to(3), GROWTH_MAX);
        }
        if name.ends_with(RESIDENT) {
            report.at_most(
                &format!("{name}, highest sample"),
                highest,
                MEMORY_BYTES_MAX as f64 / MIB,
            );
        }
    }
}

/// Each series over time, as a standalone SVG.
pub(super) fn plot(report: &Report) -> String {
    let minutes = &report.series[MINUTES];
    let label = |(number, minute): (usize, &f64)| match number.is_multiple_of(minutes.len() / 4) {
        true => format!("{minute:.1} min"),
        false => String::new(),
    };
    let series = report
        .series
        .iter()
        .filter(|(name, _)| *name != MINUTES)
        .map(|(name, samples)| Series {
            name: name.clone(),
            colour: 0,
            values: samples
                .iter()
                .map(|value| value.is_finite().then_some(*value))
                .collect(),
        });
    panels(
        &Vec::from_iter((1..).zip(minutes).map(label)),
        &Vec::from_iter(series),
    )
}

/// Quarters count from 1.
fn mean(samples: &[f64], quarter: usize) -> f64 {
    let count = samples.len() / 4;
    samples[(quarter - 1) * count..quarter * count]
        .iter()
        .sum::<f64>()
        / count as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sampled(name: &str, samples: [f64; 4]) -> Report {
        let mut report = Report::default();
        for (name, samples) in [(MINUTES, [1.0, 2.0, 3.0, 4.0]), (name, samples)] {
            samples
                .into_iter()
                .for_each(|value| report.add_sample(name, value));
        }
        report
    }

    #[test]
    fn each_fault_misses_its_own_target() {
        let of_host = |name| format!("Host 2, {name}");
        for (name, steady, faulty, target) in [
            (
                THROUGHPUT.to_owned(),
                100.0,
                [100.0, 100.0, 100.0, 89.0],
                "/ second",
            ),
            (of_host(RESIDENT), 100.0, [100.0, 100.0, 100.0, 111.0], "/ third"),
            (
                of_host(RESIDENT),
                100.0,
                [1_025.0, 100.0, 100.0, 100.0],
                "highest",
            ),
            (of_host(DISK), 100.0, [100.0, 100.0, 100.0, 111.0], "/ third"),
            (of_host(ANONYMOUS), 100.0, [100.0, 100.0, 100.0, 111.0], "/ third"),
            (ELECTIONS.to_owned(), 0.0, [0.0, 0.0, 0.0, 1.0], "elections"),
            (FAILURES.to_owned(), 0.0, [0.0, 1.0, 0.0, 0.0], "Failed"),
        ] {
            for (samples, expected) in [([steady; 4], &[][..]), (faulty, &[true])] {
                let mut report = sampled(&name, samples);
                judge(&mut report);
                let missed = report.verdicts.iter().filter(|verdict| !verdict.met);
                assert_eq!(
                    Vec::from_iter(missed.map(|it| it.target.contains(target))),
                    expected,
                    "{report}"
                );
            }
        }
    }

    #[test]
    fn an_interval_without_operations_is_a_gap_in_the_plot() {
        let svg = plot(&sampled("p99", [1.0, f64::NAN, 1.0, 1.0]));
        assert_eq!(svg.matches("<path").count(), 1);
        assert!(!svg.contains("NaN"), "{svg}");
    }
}
