//! What more shards and more keys cost: throughput, latency, and what a cluster uses that nobody asks anything.
//!
//! Each point is a cluster of its own. The cost of an idle replica is the slope between two points that differ in their
//! shards: so what a process takes anyway does not count.

use std::time::{Duration, Instant};

use anyhow::Context;

use crate::counts::Counts;
use crate::failover::kill_leader;
use crate::load::{Load, Pace, run};
use crate::measurement::MeasurementArgs;
use crate::peer::Peer;
use crate::process::Usage;
use crate::report::Report;
use crate::workload::{Keys, Kind, Workload};

/// Where one dimension of a scale varies, the other has this.
const BASE_KEYS: u64 = 100_000;
const BASE_SHARDS: u32 = 16;
const CLIENTS: usize = 256;
const CONNECTIONS: usize = 16;
const VALUE_BYTES: usize = 256;
const WARM_UP_S: f64 = 1.0;
/// How long a cluster is left alone before its idleness is measured. A group hibernates after ten seconds without use, its file
/// gives up its pages within ten more, and the allocator follows.
const SETTLE: Duration = Duration::from_secs(60);

/// What is measured.
#[derive(Clone, Debug, clap::Args)]
pub struct ScaleOptions {
    /// Numbers of shards, each with 100,000 keys.
    #[arg(long, value_delimiter = ',', default_values_t = [1, 4, 16, 64, 256])]
    shards: Vec<u32>,
    /// Numbers of keys, each with 16 shards.
    #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000, 100_000, 1_000_000, 10_000_000])]
    keys: Vec<u64>,
    /// Hosts of each cluster, all with a replica of each shard.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=3))]
    hosts: u8,
    /// Of each load, and of the idleness.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Of every random choice.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// A cluster of so many shards and keys.
struct ScalePoint {
    shards: u32,
    keys: u64,
    /// What the hosts use together when nobody asks them anything.
    idle: Usage,
}

/// Measures every point, each in a column.
///
/// # Errors
/// When a cluster does not start, or a key cannot be written.
pub async fn scale(
    options: &ScaleOptions,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let by_shards = options.shards.iter().map(|shards| (*shards, BASE_KEYS));
    let by_keys = options.keys.iter().map(|keys| (BASE_SHARDS, *keys));
    let mut points = Vec::<ScalePoint>::new();
    report.add_condition(format!("{CLIENTS} clients, values of {VALUE_BYTES} bytes"));
    report.begin_table(format!("{} hosts together", options.hosts));
    for (shards, keys) in by_shards.chain(by_keys) {
        if !points
            .iter()
            .any(|point| (point.shards, point.keys) == (shards, keys))
        {
            points.push(measure(options, measurement, (shards, keys), report).await?);
            report.keep();
        }
    }
    if let Some((cpu_s, resident_bytes)) = slope(&points, options.hosts) {
        report.begin_table("One more idle replica");
        report.add("% of a core", 100.0 * cpu_s / options.seconds);
        report.add("KiB", resident_bytes / 1024.0);
    }
    Ok(())
}

async fn measure(
    options: &ScaleOptions,
    measurement: &MeasurementArgs,
    (shards, keys): (u32, u64),
    report: &mut Report,
) -> anyhow::Result<ScalePoint> {
    let (folder, godwit) = (measurement.scratch()?, measurement.godwit(shards)?);
    let column = &format!("{shards} shards, {keys} keys");
    let began = Instant::now();
    let mut cluster = godwit.start(folder.path(), options.hosts.into()).await?;
    report.add_in(
        column,
        "seconds until every shard has a home",
        began.elapsed().as_secs_f64(),
    );
    let mut accesses = godwit.accesses(&cluster, CONNECTIONS).await?;
    let mut load = Load {
        access: accesses.pop().context("a peer without a way to reach it")?,
        workload: Workload {
            kind: Kind::Put,
            keys: Keys::Uniform,
            key_count: keys,
            value_bytes: VALUE_BYTES,
        },
        pace: Pace::Fill { clients: CLIENTS },
        warm_up_s: WARM_UP_S,
        seconds: options.seconds,
        seed: options.seed,
    };
    let (filled, _) = run(&load, || cluster.usage()).await?;
    if let Some(failure) = filled.first_failure {
        anyhow::bail!("{} keys were not written: {failure}", filled.failures);
    }
    report.add_in(column, "seconds to write all keys", filled.seconds);
    load.pace = Pace::Closed { clients: CLIENTS };
    for (phase, kind) in [("put", Kind::Put), ("get", Kind::Get)] {
        load.workload.kind = kind;
        let before = Counts::take(&cluster.endpoints).await?;
        let (measured, used) = run(&load, || cluster.usage()).await?;
        let counts = Counts::take(&cluster.endpoints).await?.per_request_since(&before);
        let costs = [
            ("CPU µs", used.cpu_s * 1e6),
            ("bytes written", used.written_bytes as f64),
        ];
        let costs = costs.map(|(name, sum)| (name, sum / measured.operations.max(1) as f64));
        report.add_load(column, phase, &measured);
        for (name, value) in costs.into_iter().chain(counts) {
            report.add_in(column, &format!("{phase}: {name} each"), value);
        }
    }
    tokio::time::sleep(SETTLE).await;
    let before = cluster.usage()?;
    tokio::time::sleep(Duration::from_secs_f64(options.seconds)).await;
    let idle = cluster.usage()? - before;
    report.add_usage(column, "idle", idle, options.seconds);
    if options.hosts >= 3 {
        let outage = kill_leader(&godwit, &mut cluster).await?;
        report.add_in(
            column,
            "seconds from a kill until an idle shard takes a write",
            outage.as_secs_f64(),
        );
    }
    Ok(ScalePoint { shards, keys, idle })
}

/// An idle replica's CPU seconds and bytes, between the two points with most shards among those with the keys of the
/// point with most.
fn slope(points: &[ScalePoint], hosts: u8) -> Option<(f64, f64)> {
    let most = points.iter().max_by_key(|point| point.shards)?;
    let alike = points.iter().filter(|point| point.keys == most.keys);
    let fewer = alike
        .filter(|point| point.shards < most.shards)
        .max_by_key(|point| point.shards)?;
    let replicas = f64::from(most.shards - fewer.shards) * f64::from(hosts);
    let bytes = most.idle.resident_bytes as f64 - fewer.idle.resident_bytes as f64;
    Some(((most.idle.cpu_s - fewer.idle.cpu_s) / replicas, bytes / replicas))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn point(shards: u32, keys: u64, cpu_s: f64, mebibytes: u64) -> ScalePoint {
        let idle = Usage {
            cpu_s,
            resident_bytes: mebibytes << 20,
            ..Usage::default()
        };
        ScalePoint { shards, keys, idle }
    }

    #[test]
    fn a_slope_is_taken_between_the_points_with_most_shards() {
        let points = [
            point(1, 1_000, 0.5, 900),
            point(64, 1_000, 0.1, 100),
            point(256, 1_000, 0.1 + 0.576, 100 + 144),
            point(16, 5, 9.0, 9),
        ];
        let (cpu_s, bytes) = slope(&points, 3).expect("two points");
        assert!((cpu_s - 0.001).abs() < 1e-9, "{cpu_s}");
        assert!((bytes - f64::from(256 << 10)).abs() < 1.0, "{bytes}");
        assert_eq!(slope(&points[..1], 3), None);
    }
}
