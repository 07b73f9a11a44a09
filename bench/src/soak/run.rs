//! The phases of a soak: start, load the keys, run and sample, read everything back.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::{Args, value_parser};
use client::{AdminClient, ClientConfig};
use futures_util::future::try_join_all;
use godwit_localcluster::free_address;
use godwit_node::config::HostConfig;
use placement::Keyspace;
use tokio::time::{Instant, sleep, sleep_until};

use super::collection::Followed;
use super::entity_api::COLLECTION;
use super::entity_worker::{ENTITY_WORKERS, EntityWorker};
use super::pace::{self, SharedTally};
use super::samples::{self, MEMORY_BYTES_MAX, Sampler};
use super::target::{LEASE_TTL, Target};
use super::worker::{WORKERS, Worker};
use crate::elections::{Elections, move_home};
use crate::measurement::MeasurementArgs;
use crate::output;
use crate::peer::{Route, keyspace};
use crate::report::Report;

const HOSTS: usize = 3;
const SHARDS: u32 = 4;
/// The other workers use the keyspace.
const NATIVE_WORKERS: u32 = WORKERS / 4 * 3;
/// Shortened to fit a whole number into each quarter of the run.
const INTERVAL_S: u32 = 10;
const INTERVALS_PER_MOVE: usize = 3;

/// What to run.
#[derive(Clone, Debug, Args)]
pub struct SoakOptions {
    /// The length of the run. It should be eight times the retention period, or more.
    #[arg(long, value_name = "SECONDS", default_value_t = 2_400)]
    #[arg(value_parser = value_parser!(u32).range(4..=10_000_000))]
    pub duration_s: u32,
    /// Offers at most this many operations per second. Without it, the clients go as fast as they can.
    #[arg(long, value_name = "PER_S", value_parser = value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// The number of keys, a quarter of them in the keyspace. For each hundred there is also an entity.
    #[arg(long, default_value_t = 100_000, value_parser = value_parser!(u64).range(2 * u64::from(WORKERS)..))]
    pub keys: u64,
    /// The retention period of the shards and the keyspace.
    #[arg(long, value_name = "MS", default_value_t = HostConfig::default().limits.retention_ms)]
    pub retention_ms: u64,
    /// The seed of the operations.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Writes a plot of the run.
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

impl SoakOptions {
    pub(super) fn seed_of(&self, worker: u32) -> u64 {
        self.seed.rotate_left(32) ^ u64::from(worker)
    }
}

/// Runs a soak.
///
/// # Errors
/// When the cluster does not start, a host ends, or the keys cannot be loaded or read back.
pub async fn soak(
    options: &SoakOptions,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    options.svg.as_deref().map_or(Ok(()), output::check)?;
    let (folder, mut godwit) = (measurement.scratch()?, measurement.godwit(SHARDS)?);
    godwit.settings.splice(..0, base_settings(options));
    let (mut hosts, mut monitors) = (godwit.specs(folder.path(), HOSTS)?, Vec::new());
    for (number, host) in (1..).zip(&mut hosts) {
        let monitor = free_address()?;
        host.region = format!("r{number}");
        host.flags.push(format!("--listen-metrics={monitor}"));
        monitors.push(monitor);
    }
    let cluster = godwit.start_hosts(&hosts).await?;
    let (admin, tally) = (
        AdminClient::new(ClientConfig::new(&cluster.endpoints))?,
        SharedTally::default(),
    );
    let keyspace = keyspace::create(&cluster, Keyspace::DEFAULT, options.retention_ms).await?;
    let followed = Box::pin(Followed::create(&admin, &hosts, &tally)).await?;
    let targets = [
        Target::connect(Route::Stream, cluster.endpoints.clone()).await?,
        Target::connect(Route::Etcd, keyspace).await?,
    ];
    let load = |number| {
        Worker::load(
            number,
            targets[usize::from(number >= NATIVE_WORKERS)].clone(),
            options,
        )
    };
    let workers = try_join_all((0..WORKERS).map(load)).await?;
    let load = |number| EntityWorker::load(number, followed.regions.clone(), options);
    let owners = try_join_all((0..ENTITY_WORKERS).map(load)).await?;
    let mut sampler = Sampler {
        cluster: &cluster,
        monitors: &monitors,
        admin: &admin,
        tally: &tally,
        elections: Elections::begin(&admin, &cluster.endpoints).await?,
        at_s: 0.0,
        cpu_s: cluster.usage()?.cpu_s,
    };

    let (began, duration) = (Instant::now(), Duration::from_secs(options.duration_s.into()));
    let pace = options.rate.map_or(Duration::ZERO, |rate| {
        Duration::from_secs((WORKERS + ENTITY_WORKERS).into()) / rate
    });
    let workers = pace::spawn(workers, began + duration, pace, &tally);
    let owners = pace::spawn(owners, began + duration, pace, &tally);
    move_and_sample(began, options.duration_s, &mut sampler, report).await?;
    // The last interval includes the operations that are still in flight at the end.
    let (workers, owners) = (workers.join_all().await, owners.join_all().await);
    sampler.sample(began, report).await?;
    samples::judge(report);
    if let Some(file) = &options.svg {
        output::write(file, &samples::plot(report))?;
    }

    let moves: u64 = admin
        .collections()
        .await?
        .collections
        .iter()
        .map(|it| it.moves)
        .sum();
    report.add("Automatic moves of entities", moves as f64);
    sleep(LEASE_TTL * 3).await;
    read_back_keys(&targets, &workers, report).await?;
    read_back_entities(&followed, &owners, report).await
}

async fn read_back_keys(
    targets: &[Arc<Target>; 2],
    workers: &[Worker],
    report: &mut Report,
) -> anyhow::Result<()> {
    // The two targets have no key in common.
    let (mut stored, collection) = (targets[0].read_all().await?, format!("{COLLECTION}/"));
    stored.retain(|key, _| !key.starts_with(collection.as_bytes()));
    stored.append(&mut targets[1].read_all().await?);
    report.add("Keys read back", stored.len() as f64);
    let wrong: u64 = workers.iter().map(|worker| worker.check_all(&mut stored)).sum();
    report.add_faults("", "wrong reads of keys", wrong + stored.len() as u64);
    Ok(())
}

async fn read_back_entities(
    followed: &Followed,
    owners: &[EntityWorker],
    report: &mut Report,
) -> anyhow::Result<()> {
    let mut stored = followed.read_all().await?;
    report.add("Keys of entities read back", stored.len() as f64);
    let compared = report.note(
        "comparing the feeds' copies",
        followed.compare_copies(&stored).await,
    );
    report.at_least(
        "The feeds' copies equal the store",
        compared.is_some().into(),
        1.0,
    );
    let wrong: u64 = owners.iter().map(|owner| owner.check_all(&mut stored)).sum();
    report.add_faults("", "wrong reads of entities", wrong + stored.len() as u64);
    Ok(())
}

/// Also restores the automatic splits that [`crate::peer::Godwit`] turns off.
fn base_settings(options: &SoakOptions) -> [String; 6] {
    let shards = HostConfig::default().shards;
    [
        keyspace::listening(&[Keyspace::DEFAULT.to_owned()]),
        format!("limits.memory_bytes_max={MEMORY_BYTES_MAX}"),
        format!("limits.retention_ms={}", options.retention_ms),
        format!("shards.accesses_max_per_s={}", shards.accesses_max_per_s),
        format!("shards.affinity_gain_min_ppm={}", shards.affinity_gain_min_ppm),
        format!("shards.bytes_max={}", shards.lowest_bytes_max()),
    ]
}

/// Returns at the end of the run, before its last sample.
async fn move_and_sample(
    began: Instant,
    duration_s: u32,
    sampler: &mut Sampler<'_>,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (admin, tally, duration) = (
        sampler.admin,
        sampler.tally,
        Duration::from_secs(duration_s.into()),
    );
    let intervals = duration_s.div_ceil(INTERVAL_S).next_multiple_of(4);
    let end_of = |interval: u32| sleep_until(began + duration * interval / intervals);
    let moving = async {
        for (round, interval) in (1..intervals).step_by(INTERVALS_PER_MOVE).enumerate() {
            end_of(interval).await;
            // The home of a slot may not leave its region.
            if let Err(error) = move_home(admin, round, &format!("{COLLECTION}/")).await {
                tally.record_failure(&error.context("move"));
            }
        }
        anyhow::Ok(())
    };
    let sampling = async {
        for interval in 1..intervals {
            end_of(interval).await;
            sampler.sample(began, report).await?;
        }
        anyhow::Ok(())
    };
    tokio::try_join!(moving, sampling)?;
    end_of(intervals).await;
    Ok(())
}
