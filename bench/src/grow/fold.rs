//! What reading from the disk costs: a folded key index against a whole one, and puts beside cold scans.
//!
//! Two hosts get the same keys, and only one of them folds. They are measured in turn, without a row cache.

use std::time::Duration;

use client::KeyRange;
use futures_util::future::{select, try_join_all};
use tokio::time::{Instant, sleep};

use super::GrowOptions;
use super::cluster::Cluster;
use super::dataset::{Dataset, Operation};
use super::index::{FOLDING, RETENTION};
use crate::report::Report;

const UNCACHED: &str = "checkpoint.row_cache_bytes=0";
const ROUNDS: usize = 3;
/// Few enough puts that most keys are still folded when they are written.
const ROUND: Duration = Duration::from_secs(2);
const SCANNERS: u8 = 16;
const SCAN_PAIRS: usize = 1_000;
const SCANS_FOR: Duration = Duration::from_secs(8);
const PUT_PAUSE: Duration = Duration::from_millis(10);
const EVICTION_PAUSE: Duration = Duration::from_millis(200);
const PUT_MS_MAX: f64 = 5.0;
/// The most times that an operation may take as long on folded keys.
const SLOWDOWNS_MAX: [(Operation, f64); 2] = [(Operation::Get, 1.0 / 0.4), (Operation::Put, 1.0 / 0.3)];

pub(super) async fn measure(
    options: &GrowOptions,
    folded: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (mut whole, twin) = (folded.sibling()?, dataset.twin());
    folded.add_hosts(1, &[UNCACHED, FOLDING[0], "index.bytes_max=1"])?;
    whole.add_hosts(1, &[UNCACHED, FOLDING[0], "index.bytes_max=1024GiB"])?;
    for (cluster, dataset) in [(&mut *folded, dataset), (&mut whole, &twin)] {
        cluster.init().await?;
        dataset
            .fill(cluster, 0..options.fold_keys as usize, u64::MAX)
            .await?;
    }
    sleep(RETENTION * 3 / 2).await;
    for (operation, slowdown_max) in SLOWDOWNS_MAX {
        let mut rates = [0.0; 2];
        for _ in 0..ROUNDS {
            rates[0] += dataset.rate(folded, operation, ROUND).await? / ROUNDS as f64;
            rates[1] += twin.rate(&whole, operation, ROUND).await? / ROUNDS as f64;
        }
        report.add(&format!("{operation:?}s per second, folded"), rates[0]);
        report.add(&format!("{operation:?}s per second, whole"), rates[1]);
        report.at_most(
            &format!("{operation:?}s: whole / folded"),
            rates[1] / rates[0],
            slowdown_max,
        );
    }
    for (name, cluster) in [("folded", &*folded), ("whole", &whole)] {
        report.add(
            &format!("Median put alone, {name}, ms"),
            median_put_ms(cluster).await?,
        );
        let beside = median_put_beside_scans_ms(cluster).await?;
        report.at_most(
            &format!("Median put beside {SCANNERS} cold scans, {name}, ms"),
            beside,
            PUT_MS_MAX,
        );
    }
    dataset.read_back(folded).await
}

async fn median_put_beside_scans_ms(cluster: &Cluster) -> anyhow::Result<f64> {
    let scans = (0..SCANNERS).map(|scanner| keep_scanning(cluster, scanner));
    let load =
        async { tokio::try_join!(try_join_all(scans), keep_evicting(cluster)).map(|(_, ())| f64::NAN) };
    select(Box::pin(median_put_ms(cluster)), Box::pin(load))
        .await
        .factor_first()
        .0
}

async fn keep_evicting(cluster: &Cluster) -> anyhow::Result<()> {
    loop {
        cluster.evict_files()?;
        sleep(EVICTION_PAUSE).await;
    }
}

async fn keep_scanning(cluster: &Cluster, scanner: u8) -> anyhow::Result<()> {
    let client = cluster.connect().await?;
    for round in (0..=u8::MAX).cycle() {
        let start = vec![round.wrapping_mul(37).wrapping_add(scanner * 16)];
        client.scan(KeyRange::of(start..), SCAN_PAIRS).collect().await?;
    }
    Ok(())
}

async fn median_put_ms(cluster: &Cluster) -> anyhow::Result<f64> {
    let (client, began, mut latencies) = (cluster.connect().await?, Instant::now(), Vec::new());
    while began.elapsed() < SCANS_FOR {
        let sent = Instant::now();
        client.put("~", "value").await?;
        latencies.push(sent.elapsed());
        sleep(PUT_PAUSE).await;
    }
    latencies.sort();
    Ok(latencies[latencies.len() / 2].as_secs_f64() * 1e3)
}
