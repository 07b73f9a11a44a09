//! One store on one host, larger than etcd advises: filled, read, written, killed and restarted.

use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{Args, value_parser};
use godwit_etcd::Client;
use godwit_etcd::copy::{Summary, summarize};

use super::figures::{Figures, MIB};
use super::setup::{CLIENTS, Contender, Dataset, Running, Setup};
use crate::load::Pace;
use crate::workload::Kind;

const RESTART_TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Flags of `bench large-keyspace`.
#[derive(Debug, Args)]
pub struct LargeOptions {
    /// The size of all values.
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    megabytes: u32,
    /// The size of a value.
    #[arg(long, value_name = "BYTES", default_value_t = 5_000)]
    #[arg(value_parser = value_parser!(u32).range(1..=1_000_000))]
    value_bytes: u32,
    /// The length of each phase.
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..))]
    seconds: u32,
    /// The stores to measure, one after the other.
    #[arg(long, value_delimiter = ',', default_value = "godwit,etcd")]
    stores: Vec<Contender>,
    /// Measure the bytes that filling writes and the CPU time of a restore instead, also for native keys. Needs
    /// etcdctl and etcdutl beside etcd.
    #[arg(long)]
    restore: bool,
}

/// Measures each store by itself.
pub async fn large(setup: &Setup, options: &LargeOptions) -> anyhow::Result<Figures> {
    let mut figures = Figures::default();
    let dataset = Dataset {
        megabytes: options.megabytes,
        value_bytes: options.value_bytes,
    };
    if options.restore {
        return super::restore::restores(setup, &options.stores, dataset).await;
    }
    for &store in &options.stores {
        let (mut running, began) = (setup.start(store, 1, 1).await?, Instant::now());
        running.fill(0, dataset).await?;
        figures.add(store, "fill, s", began.elapsed().as_secs_f64());
        let (endpoints, pace) = (running.endpoints(0).await?, Pace::Closed { clients: CLIENTS });
        for (phase, kind) in [("gets", Kind::Get), ("gets and puts", Kind::Mix)] {
            let (measured, usage) = running
                .run(dataset.load(&endpoints, kind, pace, options.seconds))
                .await?;
            figures.add_load(store, phase, &measured);
            figures.add_usage(store, phase, usage, measured.seconds);
        }
        let peak_bytes = running.clusters[0].hosts[0].peak_bytes()?;
        figures.add(
            store,
            "restart after a kill, s",
            restart(&mut running).await?.as_secs_f64(),
        );
        let peak_bytes = peak_bytes.max(running.clusters[0].hosts[0].peak_bytes()?);
        figures.add(store, "peak resident MiB", peak_bytes as f64 / MIB);
    }
    Ok(figures)
}

async fn restart(running: &mut Running) -> anyhow::Result<Duration> {
    let (before, began) = (summary(running).await?, Instant::now());
    running.clusters[0].hosts[0].restart()?;
    let serving = async {
        loop {
            match summary(running).await {
                Ok(after) => return after,
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    };
    let after = tokio::time::timeout(RESTART_TIMEOUT, serving)
        .await
        .context("no service after the restart")?;
    anyhow::ensure!(
        after.keys == before.keys && after.revision >= before.revision,
        "{before:?} became {after:?}"
    );
    Ok(began.elapsed())
}

async fn summary(running: &Running) -> anyhow::Result<Summary> {
    Ok(summarize(&Client::new(&running.endpoints(0).await?[0])?).await?)
}
