//! One very large shard is folded, moved, backed up, erased, killed and split under load, as an operator would.
//!
//! The split comes last, so that each operation meets the whole size.

use std::time::Duration;

use anyhow::Context;
use tokio::time::{Instant, sleep};

use super::GrowOptions;
use super::cluster::{Cluster, View};
use super::dataset::Dataset;
use crate::process::peak_bytes_of;
use crate::report::Report;
use crate::wan::tenant::SPREAD_KEY_BYTES;

/// A pair has 1 KiB.
pub(super) const VALUE_BYTES: usize = 1_024 - SPREAD_KEY_BYTES;
const HOSTS: usize = 3;
/// Nothing splits the shard, and nothing can be folded until the retention is shortened.
const SETTINGS: [&str; 5] = [
    "shards.bytes_max=0",
    "balancer.enabled=false",
    "limits.retention_ms=1h",
    "index.bytes_max=1",
    "checkpoint.row_cache_bytes=128MiB",
];
const SHORT_RETENTION: &str = "retention_ms=20s";
/// Well within that retention.
const BACKUP_PIECE: &str = "--piece-ms=5s";
/// A move that adapts its rate takes a quarter of an hour on a busy machine.
const MOVE_RATE: &str = "--move-rate=64MiB";
/// For the puts that an operation has held up to end.
const AFTERMATH: Duration = Duration::from_secs(3);
const PAUSE_MS_MAX: f64 = 1_000.0;

#[derive(Clone, Copy, Debug)]
enum Operation {
    Fold,
    Move,
    Backup,
    Erase,
    Kill,
    Split,
}

pub(super) async fn measure(
    options: &GrowOptions,
    cluster: &mut Cluster,
    dataset: &Dataset,
    report: &mut Report,
) -> anyhow::Result<()> {
    cluster.add_hosts(HOSTS, &SETTINGS)?;
    cluster.init().await?;
    let began = Instant::now();
    dataset.fill(cluster, 0..dataset.key_count(), u64::MAX).await?;
    report.add("Loading: seconds", began.elapsed().as_secs_f64());
    cluster.add_hosts(1, &SETTINGS)?;
    let has_settled = |view: &View| view.hosts.len() > HOSTS && view.is_served(HOSTS);
    cluster.wait("the spare host", has_settled).await?;

    let phases = async |cluster: &mut Cluster, report: &mut Report| {
        use Operation::{Backup, Erase, Fold, Kill, Move, Split};
        for operation in [Fold, Move, Backup, Erase, Kill, Split] {
            operation.measure(cluster, dataset, report).await?;
        }
        Ok(())
    };
    dataset.under_load(options.rate, cluster, report, phases).await
}

impl Operation {
    async fn measure(
        self,
        cluster: &mut Cluster,
        dataset: &Dataset,
        report: &mut Report,
    ) -> anyhow::Result<()> {
        cluster.log(&format!("{self:?}"));
        let (began, failed_before) = (Instant::now(), dataset.failures());
        let outcome = self.run(cluster).await;
        report.add(&format!("{self:?}: seconds"), began.elapsed().as_secs_f64());
        sleep(AFTERMATH).await;
        let failed = (dataset.failures() - failed_before) as f64;
        report.at_most(&format!("{self:?}: failed operations"), failed, 0.0);
        let pause_ms = dataset.take_slowest_put().as_secs_f64() * 1e3;
        report.at_most(
            &format!("{self:?}: longest pause of writes, ms"),
            pause_ms,
            PAUSE_MS_MAX,
        );
        outcome.with_context(|| format!("{self:?}"))?;
        let peaks = cluster.processes.pids().into_iter().flat_map(peak_bytes_of);
        let peak_mib = peaks.max().unwrap_or(0) >> 20;
        report.add(
            &format!("{self:?}: peak memory of a host so far, MiB"),
            peak_mib as f64,
        );
        if matches!(self, Self::Kill) {
            // The killed host's groups had to elect.
            cluster.count_elections().await?;
        }
        cluster.wait("leaders", |view| view.is_served(HOSTS)).await?;
        let elections = cluster.unplanned_elections().len() as f64;
        report.at_most(&format!("{self:?}: unplanned elections so far"), elections, 0.0);
        Ok(())
    }

    async fn run(self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let shard = cluster.view.shards.first().context("there is no shard")?;
        let (id, home) = (shard.shard_id.to_string(), shard.home);
        match self {
            Self::Fold => fold(cluster).await,
            Self::Move => {
                let mut hosts = cluster.view.hosts.iter().map(|host| host.host_id);
                let spare = hosts.find(|host| cluster.view.shards_on(*host).next().is_none());
                let to = format!("--to={}", spare.context("no host is spare")?);
                let from = format!("--from={home}");
                cluster.command(&["admin", "limits", MOVE_RATE]).await?;
                cluster
                    .command(&["admin", "move", &id, &from, &to, "--wait"])
                    .await
            }
            Self::Backup => {
                // It goes with the cluster's directory. Deleting it now would block the writer's task for seconds.
                let folder = cluster.scratch()?.keep();
                let path = folder.to_string_lossy();
                cluster.command(&["backup", "create", &path, BACKUP_PIECE]).await
            }
            Self::Erase => cluster.command(&["admin", "erase", "--wait"]).await,
            Self::Kill => kill(cluster, home).await,
            Self::Split => cluster.command(&["admin", "split", &id, "--wait"]).await,
        }
    }
}

/// Includes the wait for the shorter retention to pass.
async fn fold(cluster: &mut Cluster) -> anyhow::Result<()> {
    let largest_index = |view: &View| {
        let tenants = view.usage.values().flat_map(|usage| &usage.tenants);
        tenants.map(|tenant| tenant.stored_bytes).max().unwrap_or(0)
    };
    let whole_bytes = largest_index(&cluster.view);
    cluster
        .command(&["admin", "limits", "--set", SHORT_RETENTION])
        .await?;
    cluster
        .wait("the folds", |view| largest_index(view) < whole_bytes / 2)
        .await
}

async fn kill(cluster: &mut Cluster, host: u64) -> anyhow::Result<()> {
    let known = cluster.view.hosts.iter().find(|known| known.host_id == host);
    let address = &known.context("the shard has no home")?.address;
    let process = cluster.processes.addresses().iter().position(|it| it == address);
    cluster.restart(process.context("the home is unknown")?).await?;
    cluster.wait("leaders", |view| view.is_served(HOSTS)).await
}
