//! One of five hosts with many small replicas is drained under load.
//!
//! The controller starts on a sixth host, which is cordoned and holds no shard. The CPU time of its process is therefore
//! that of the controller, the placement group and the benchmark's polls.

use anyhow::Context;
use client::proto::InitRequest;
use placement::HostId;
use tokio::time::Instant;

use super::GrowOptions;
use super::cluster::Cluster;
use super::dataset::Dataset;
use crate::report::Report;

pub(super) const KEYS_PER_REPLICA: u32 = 16;
pub(super) const VALUE_BYTES: usize = 100;
/// With fewer, the drain would shrink the placement group, and take the cordoned host out of it.
const HOSTS: u32 = 5;
const REPLICAS: u32 = 3;
const SECONDS_MAX: f64 = 300.0;
const CORE_PERCENT_MAX: f64 = 20.0;

pub(super) async fn measure(
    options: &GrowOptions,
    cluster: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    let request = InitRequest {
        shards: (options.replicas * HOSTS).div_ceil(REPLICAS),
        hosts: HOSTS,
        ..InitRequest::default()
    };
    cluster.add_hosts(1, &[])?;
    cluster.processes.init(&request).await?;
    cluster.change_admission(HostId::FIRST.0, "cordoned").await?;
    cluster.add_hosts(HOSTS as usize, &[])?;
    cluster
        .wait("the shards", |view| {
            view.shards.len() >= request.shards as usize && view.is_served(REPLICAS as usize)
        })
        .await?;
    dataset.fill(cluster, 0..dataset.key_count(), u64::MAX).await?;
    dataset.under_load(options.rate, cluster, report, drain).await
}

async fn drain(cluster: &mut Cluster, report: &mut Report) -> anyhow::Result<()> {
    let view = &cluster.view;
    let held = view
        .hosts
        .iter()
        .map(|host| (view.shards_on(host.host_id).count(), host.host_id));
    let (replicas, host) = held.max().context("there is no host")?;
    report.add("Replicas of the drained host", replicas as f64);
    let (began, cpu_before) = (Instant::now(), view.controller_cpu);
    cluster.change_admission(host, "draining").await?;
    let outcome = cluster
        .wait("the drain", |view| view.shards_on(host).next().is_none())
        .await;
    let (view, time) = (&cluster.view, began.elapsed());
    if outcome.is_ok() {
        report.at_most("Seconds until drained", time.as_secs_f64(), SECONDS_MAX);
    }
    let percent = 100.0 * (view.controller_cpu - cpu_before).div_duration_f64(time);
    report.at_most("Controller, % of a core", percent, CORE_PERCENT_MAX);
    for usage in view.usage.values().filter(|usage| usage.is_controller) {
        report.add(
            "Replicas of the controller's host",
            view.shards_on(usage.host_id).count() as f64,
        );
    }
    let memory = view.usage.values().map(|usage| usage.memory_bytes).max();
    report.add("Memory of the largest host, MB", memory.unwrap_or(0) as f64 / 1e6);
    // The last poll read the terms before the last move had ended.
    outcome.and(cluster.wait("the terms", |_| true).await)
}
