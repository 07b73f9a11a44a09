//! The options, and the order of the parts.

use std::time::Duration;

use anyhow::ensure;
use clap::{Args, ValueEnum, value_parser};

use super::cluster::Cluster;
use super::dataset::Dataset;
use super::{drain, fold, growth, index, large, shard};
use crate::measurement::MeasurementArgs;
use crate::report::Report;

const KEYS_MAX: i64 = 500_000_000;

/// What `bench grow` measures.
#[derive(Clone, Debug, Args)]
pub struct GrowOptions {
    /// The parts to run, each on a new cluster.
    #[arg(long, value_delimiter = ',', default_value = "growth,drain,index,fold")]
    parts: Vec<Part>,
    /// Growth: megabytes of keys and values. The disk needs about eight times as much.
    #[arg(long, default_value_t = 2_000, value_parser = value_parser!(u32).range(1..=100_000))]
    pub(super) data_mb: u32,
    /// Growth: shards split above this many MiB.
    #[arg(long, default_value_t = 32, value_parser = value_parser!(u32).range(1..))]
    pub(super) shard_mib: u32,
    /// Growth: three hosts grow to this many.
    #[arg(long, default_value_t = 9, value_parser = value_parser!(u8).range(4..))]
    pub(super) hosts: u8,
    /// Drain: the replicas of the drained host.
    #[arg(long, default_value_t = 2_048, value_parser = value_parser!(u32).range(1..=9_830))]
    pub(super) replicas: u32,
    /// Index: the numbers of keys at which to measure, ascending.
    #[arg(long, value_delimiter = ',', default_value = "1000000,10000000", value_parser = value_parser!(u32).range(1..=KEYS_MAX))]
    pub(super) keys: Vec<u32>,
    /// Fold: the number of keys on each of the two hosts.
    #[arg(long, default_value_t = 2_000_000, value_parser = value_parser!(u32).range(1_000..=KEYS_MAX))]
    pub(super) fold_keys: u32,
    /// Large: the number of keys. The disk needs about 900 bytes for each.
    #[arg(long, default_value_t = 20_000_000, value_parser = value_parser!(u32).range(1_000..=KEYS_MAX))]
    large_keys: u32,
    /// Shard: its size in MiB. The disk needs about eight times as much.
    #[arg(long, default_value_t = 4_096, value_parser = value_parser!(u32).range(64..=65_536))]
    one_shard_mib: u32,
    /// Index, fold and large: the size of a value.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(32..=524_288))]
    pub(super) value_bytes: u32,
    /// Operations per second while replicas move, half puts and half gets.
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u32).range(1..))]
    pub(super) rate: u32,
    /// A phase that takes longer fails its part.
    #[arg(long, default_value_t = 900)]
    patience_s: u32,
    /// Seeds the values and the order of the keys.
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    Growth,
    Drain,
    Index,
    Fold,
    Large,
    Shard,
}

/// Runs the parts. One that fails leaves its hosts' logs in the data directory.
///
/// # Errors
/// When the options or the directory are unusable. Failed parts are in the report.
pub async fn grow(
    options: &GrowOptions,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    ensure!(
        options.keys.is_sorted_by(|one, next| one < next),
        "--keys must ascend"
    );
    std::fs::create_dir_all(&measurement.data)?;
    let (godwit, patience) = (
        measurement.godwit(1)?,
        Duration::from_secs(options.patience_s.into()),
    );
    for part in &options.parts {
        let (mut cluster, failures) = (
            Cluster::new(&godwit, &measurement.data, patience)?,
            report.failures.len(),
        );
        report.begin_table(format!("{part:?}"));
        measure(*part, options, &mut cluster, report).await;
        if report.failures.len() > failures {
            eprintln!("the logs are in {}", cluster.keep_logs().display());
        }
        report.keep();
    }
    Ok(())
}

async fn measure(part: Part, options: &GrowOptions, cluster: &mut Cluster, report: &mut Report) {
    let (keys, value_bytes) = match part {
        Part::Growth => (options.data_mb * 1_000, growth::VALUE_BYTES),
        Part::Drain => (options.replicas * drain::KEYS_PER_REPLICA, drain::VALUE_BYTES),
        Part::Fold => (options.fold_keys, options.value_bytes as usize),
        Part::Large => (options.large_keys, options.value_bytes as usize),
        Part::Shard => (options.one_shard_mib * 1_024, shard::VALUE_BYTES),
        Part::Index => (
            options.keys.last().copied().unwrap_or(1),
            options.value_bytes as usize,
        ),
    };
    let mut dataset = Dataset::new(keys, value_bytes, options.seed);
    if matches!(part, Part::Shard) {
        dataset.load_in_key_order();
    }
    let outcome = match part {
        Part::Growth => Box::pin(growth::measure(options, cluster, &dataset, report)).await,
        Part::Drain => Box::pin(drain::measure(options, cluster, &dataset, report)).await,
        Part::Fold => Box::pin(fold::measure(options, cluster, &dataset, report)).await,
        Part::Large => Box::pin(large::measure(options, cluster, &dataset, report)).await,
        Part::Shard => Box::pin(shard::measure(options, cluster, &dataset, report)).await,
        Part::Index => Box::pin(index::measure(options, cluster, &dataset, report)).await,
    };
    report.note("a phase", outcome);
    report.add_faults("", "failed operations", dataset.failures());
    report.add_faults("", "lost writes", dataset.lost_writes());
    report.add_faults(
        "",
        "unplanned elections",
        cluster.unplanned_elections().len() as u64,
    );
}
