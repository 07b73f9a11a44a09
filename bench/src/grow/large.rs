//! Three hosts of 1 GiB hold more keys than their memory could index. Under load, one is killed and a fourth joins.

use tokio::time::Instant;

use super::cluster::{Cluster, View};
use super::dataset::Dataset;
use super::{GrowOptions, growth, index};
use crate::process::peak_bytes_of;
use crate::report::Report;

const HOSTS: usize = 3;
const SETTINGS: [&str; 2] = ["limits.memory_bytes_max=1GiB", index::FOLDING[0]];
const MEMORY_MIB_MAX: f64 = 1_024.0;

pub(super) async fn measure(
    options: &GrowOptions,
    cluster: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    cluster.add_hosts(HOSTS, &SETTINGS)?;
    cluster.init().await?;
    let (began, keys) = (Instant::now(), dataset.key_count());
    dataset.fill(cluster, 0..keys, u64::MAX).await?;
    report.add(
        "Loading: puts per second",
        keys as f64 / began.elapsed().as_secs_f64(),
    );
    let has_settled = |view: &View| view.is_served(HOSTS) && view.is_quiet();
    cluster.wait("splits", has_settled).await?;
    report.add("Shards", cluster.view.shards.len() as f64);
    cluster
        .measure_files("Loaded", dataset.bytes_of(HOSTS * keys), report)
        .await?;
    report_peak_memory("Loading", cluster, report)?;

    let phases = async |cluster: &mut Cluster, report: &mut Report| {
        cluster.log("killing a host");
        cluster.evict_files()?;
        let killed = Instant::now();
        cluster.restart(HOSTS - 1).await?;
        report.add(
            "Restart: seconds until all replicas run",
            killed.elapsed().as_secs_f64(),
        );
        cluster.wait("leaders", has_settled).await?;
        // The killed host's groups had to elect.
        cluster.count_elections().await?;
        cluster.log("adding a host");
        cluster.add_hosts(1, &SETTINGS)?;
        growth::rebalance("New host", HOSTS + 1, cluster, dataset, report).await
    };
    dataset.under_load(options.rate, cluster, report, phases).await?;
    report_peak_memory("At the end", cluster, report)
}

fn report_peak_memory(phase: &str, cluster: &Cluster, report: &mut Report) -> anyhow::Result<()> {
    let peaks = cluster.processes.pids().into_iter().map(peak_bytes_of);
    let peak = peaks.collect::<Result<Vec<u64>, _>>()?.into_iter().max();
    let name = format!("{phase}: peak memory of a host, MiB");
    report.at_most(
        &name,
        peak.unwrap_or(0) as f64 / f64::from(1 << 20),
        MEMORY_MIB_MAX,
    );
    Ok(())
}
