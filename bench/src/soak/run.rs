//! The phases of a soak: start, load the keys, run and sample, read everything back.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use client::{AdminClient, ClientConfig};
use futures_util::future::try_join_all;
use godwit_node::config::HostConfig;
use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::report::MEMORY_BYTES_MAX;
use super::target::{LEASE_TTL, Target};
use super::worker::{Model, SharedTally, WORKERS, Worker};
use super::{Interval, SoakReport};
use crate::elections::{Elections, move_home};
use crate::peer::{Cluster, Godwit, Keyspace, Peer, Route, keyspace};
use crate::workload::random_bytes;

const HOSTS: usize = 3;
const SHARDS: u32 = 4;
/// The other workers use the keyspace.
const NATIVE_WORKERS: u32 = WORKERS / 4 * 3;
/// Shortened to fit a whole number into each quarter of the run.
const INTERVAL_S: u32 = 10;
const INTERVALS_PER_MOVE: usize = 3;

/// What to run.
#[derive(Clone, Debug, Default, Args, Serialize)]
pub struct SoakOptions {
    /// The length of the run. It should be eight times the retention period, or more.
    #[arg(long, value_name = "SECONDS", default_value_t = 2_400)]
    #[arg(value_parser = value_parser!(u32).range(4..=10_000_000))]
    pub duration_s: u32,
    /// Offers at most this many operations per second. Without it, the clients go as fast as they can.
    #[arg(long, value_name = "PER_S", value_parser = value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// The number of keys, a quarter of them in the keyspace.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(2 * u64::from(WORKERS)..))]
    pub keys: u64,
    /// The retention period of the shards and the keyspace.
    #[arg(long, value_name = "MS", default_value_t = HostConfig::default().limits.retention_ms)]
    pub retention_ms: u64,
    /// The seed of the operations.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// Runs a soak in a temporary directory below `folder`, and calls `progress` after each interval.
///
/// # Errors
/// When the cluster does not start, a host ends, or the keys cannot be loaded or read back.
pub async fn soak(
    options: &SoakOptions,
    folder: &Path,
    settings: &[String],
    progress: impl Fn(&SoakReport),
) -> anyhow::Result<SoakReport> {
    std::fs::create_dir_all(folder)?;
    let folder = tempfile::tempdir_in(folder)?;
    let peer = Keyspace(Godwit {
        settings: [&base_settings(options)[..], settings].concat(),
        ..Godwit::own(SHARDS, Route::Stream)?
    });
    let mut report = SoakReport {
        version: peer.version()?,
        options: options.clone(),
        settings: settings.to_vec(),
        ..SoakReport::default()
    };
    let cluster = peer
        .start_retaining(folder.path(), HOSTS, options.retention_ms)
        .await?;
    let native = Target::connect(Route::Stream, cluster.endpoints.clone()).await?;
    let keyspace = Target::connect(Route::Etcd, keyspace::endpoints(&cluster).await?).await?;
    let bytes = random_bytes(options.seed);
    let workers = (0..WORKERS).map(|number| {
        let target = if number < NATIVE_WORKERS {
            &native
        } else {
            &keyspace
        };
        Worker::load(number, target.clone(), options, bytes.clone())
    });
    let models = measure(&cluster, try_join_all(workers).await?, &mut report, progress).await?;
    read_back([native, keyspace], models, &mut report).await?;
    report.judge();
    Ok(report)
}

/// Also restores the automatic splits that [`Godwit`] turns off.
fn base_settings(options: &SoakOptions) -> [String; 5] {
    let shards = HostConfig::default().shards;
    [
        format!("limits.memory_bytes_max={MEMORY_BYTES_MAX}"),
        format!("limits.retention_ms={}", options.retention_ms),
        format!("shards.accesses_max_per_s={}", shards.accesses_max_per_s),
        format!("shards.affinity_gain_min_ppm={}", shards.affinity_gain_min_ppm),
        format!("shards.bytes_max={}", shards.lowest_bytes_max()),
    ]
}

async fn measure(
    cluster: &Cluster,
    workers: Vec<Worker>,
    report: &mut SoakReport,
    progress: impl Fn(&SoakReport),
) -> anyhow::Result<Vec<Model>> {
    let SoakOptions { duration_s, rate, .. } = report.options;
    let duration = Duration::from_secs(duration_s.into());
    let intervals = duration_s.div_ceil(INTERVAL_S).next_multiple_of(4);
    let pace = rate.map_or(Duration::ZERO, |rate| Duration::from_secs(WORKERS.into()) / rate);
    let admin = AdminClient::new(ClientConfig::new(&cluster.endpoints))?;
    let (tally, mut running) = (SharedTally::default(), JoinSet::new());
    let mut sampler = Sampler {
        cluster,
        admin: &admin,
        tally: &tally,
        elections: Elections::begin(&admin, &cluster.endpoints).await?,
        at_s: 0.0,
        cpu_s: cluster.usage()?.cpu_s,
    };
    let began = Instant::now();
    for worker in workers {
        running.spawn(worker.run(began + duration, pace, tally.clone()));
    }
    let end_of = |interval: u32| sleep_until(began + duration * interval / intervals);
    let moving = async {
        for (round, interval) in (1..intervals).step_by(INTERVALS_PER_MOVE).enumerate() {
            end_of(interval).await;
            if let Err(error) = move_home(&admin, round).await {
                tally.record_failure(&error.context("move"));
            }
        }
        anyhow::Ok(())
    };
    let sampling = async {
        for interval in 1..intervals {
            end_of(interval).await;
            report.intervals.push(sampler.sample(began).await?);
            progress(report);
        }
        anyhow::Ok(())
    };
    tokio::try_join!(moving, sampling)?;
    // The last interval includes the operations that are still in flight at the end.
    end_of(intervals).await;
    let models = running.join_all().await;
    report.intervals.push(sampler.sample(began).await?);
    progress(report);
    Ok(models)
}

async fn read_back(
    targets: [Arc<Target>; 2],
    models: Vec<Model>,
    report: &mut SoakReport,
) -> anyhow::Result<()> {
    sleep(LEASE_TTL * 3).await;
    // The two targets have no key in common.
    let mut stored = targets[0].read_all().await?;
    stored.append(&mut targets[1].read_all().await?);
    for mut model in models {
        report.keys_read_back += model.check_all(&mut stored);
        report.wrong_reads += model.wrong_reads;
    }
    report.wrong_reads += stored.len() as u64;
    Ok(())
}

struct Sampler<'a> {
    cluster: &'a Cluster,
    admin: &'a AdminClient,
    tally: &'a SharedTally,
    elections: Elections,
    /// The time of the last sample, and the hosts' CPU time then.
    at_s: f64,
    cpu_s: f64,
}

impl Sampler<'_> {
    async fn sample(&mut self, began: Instant) -> anyhow::Result<Interval> {
        let (tally, at_s, cpu_s) = (
            self.tally.take(),
            began.elapsed().as_secs_f64(),
            self.cluster.usage()?.cpu_s,
        );
        let (mut resident_bytes, mut disk_bytes) = (0, 0);
        for (host, endpoint) in self.cluster.hosts.iter().zip(&self.cluster.endpoints) {
            resident_bytes = host.usage()?.resident_bytes.max(resident_bytes);
            disk_bytes = self.admin.usage_of(endpoint).await?.used_bytes.max(disk_bytes);
        }
        // This fails during an election of the controller, which the next sample then counts.
        if let Err(error) = self.elections.observe(self.admin, &self.cluster.endpoints).await {
            self.tally.record_failure(&error.context("reading terms"));
        }
        let operations = tally.latencies.count() as f64;
        let interval = Interval {
            at_s,
            ops_s: operations / (at_s - self.at_s),
            p99_ms: tally.latencies.quantile_us(0.99) / 1e3,
            max_ms: tally.latencies.quantile_us(1.0) / 1e3,
            cpu_us_per_op: (cpu_s - self.cpu_s) * 1e6 / operations,
            resident_bytes,
            disk_bytes,
            failures: tally.failures,
            first_failure: tally.first_failure,
            home_moves: self.elections.planned(),
            unplanned_elections: self.elections.unplanned().len() as u64,
        };
        (self.at_s, self.cpu_s) = (at_s, cpu_s);
        Ok(interval)
    }
}
