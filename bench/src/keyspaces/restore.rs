//! What a fill writes, and the CPU time of restoring it: the tool's and the new host's, from its start.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, ensure};
use godwit_etcd::Client;
use godwit_etcd::copy::summarize;
use tokio::process::Command;

use super::Figures;
use super::setup::{CLIENTS, Contender, Dataset, Setup};
use crate::load::Pace;
use crate::peer::{Cluster, Peer, Route};
use crate::process::{Usage, children_cpu_s};
use crate::workload::Kind;

/// By default, the last checkpoint would come a minute after the measurement.
const CHECKPOINTS: &str = "checkpoint.interval_ms=1000";
const QUIET: Duration = Duration::from_secs(2);
/// More than an idle host writes in that time.
const QUIET_BYTES: u64 = 1 << 20;

pub(super) async fn restores(
    setup: &Setup,
    stores: &[Contender],
    dataset: Dataset,
) -> anyhow::Result<Figures> {
    let (mut setup, mut figures) = (setup.clone(), Figures::default());
    setup.godwit.settings.insert(0, CHECKPOINTS.to_owned());
    for (api, route) in [("etcd's API", Route::Etcd), ("native", Route::Stream)] {
        for &store in stores
            .iter()
            .filter(|store| route == Route::Etcd || **store == Contender::Godwit)
        {
            for (name, value) in measure(&setup, store, route, dataset).await? {
                figures.add(store, &format!("{api}: {name}"), value);
            }
        }
    }
    Ok(figures)
}

async fn measure(
    setup: &Setup,
    store: Contender,
    route: Route,
    dataset: Dataset,
) -> anyhow::Result<[(&'static str, f64); 4]> {
    let directory = tempfile::tempdir_in(&setup.directory)?;
    let (backup, target) = (directory.path().join("backup"), directory.path().join("target"));
    let source = setup.start(store, 1, 1).await?;
    let endpoints = match route {
        Route::Etcd => source.endpoints(0).await?,
        Route::Stream | Route::Unary => source.clusters[0].endpoints.clone(),
    };
    let mut fill = dataset.load(&endpoints, Kind::Put, Pace::Fill { clients: CLIENTS }, 0);
    fill.access.route = route;
    let (keys, empty) = (fill.workload.key_count, source.usage()?);
    let failure = source.run(fill).await?.0.first_failure;
    ensure!(failure.is_none(), "filling failed: {failure:?}");
    let filled = settled_usage(&source.clusters[0]).await? - empty;
    match store {
        Contender::Godwit => run_backup(setup, "create", &backup, &source.clusters[0]).await?,
        Contender::Etcd => {
            let save = ["--endpoints", &endpoints[0], "snapshot", "save"];
            run(Command::new(setup.etcd.tool("etcdctl")).args(save).arg(&backup)).await?
        }
    };
    drop(source);

    let (tool_s, cluster) = match store {
        Contender::Godwit => {
            let cluster = setup.godwit.start(&target, 1).await?;
            (run_backup(setup, "restore", &backup, &cluster).await?, cluster)
        }
        Contender::Etcd => {
            let mut restore = Command::new(setup.etcd.tool("etcdutl"));
            restore.args(["snapshot", "restore", "--data-dir"]);
            let tool_s = run(restore.arg(target.join("m0/data")).arg(&backup)).await?;
            let cluster = setup.etcd.start(&target, 1).await?;
            let found = summarize(&Client::new(&cluster.endpoints[0])?).await?.keys;
            ensure!(found == keys, "etcd restored {found} of {keys} keys");
            (tool_s, cluster)
        }
    };
    let host_s = settled_usage(&cluster).await?.cpu_s;
    let value_bytes = keys * u64::from(dataset.value_bytes);
    Ok([
        (
            "bytes written per byte put",
            filled.written_bytes as f64 / value_bytes as f64,
        ),
        ("restore, CPU s", tool_s + host_s),
        ("restore, CPU s of the tool", tool_s),
        ("restore, CPU s of the host", host_s),
    ])
}

async fn run_backup(setup: &Setup, verb: &str, backup: &Path, cluster: &Cluster) -> anyhow::Result<f64> {
    let mut command = Command::from(setup.godwit.command());
    run(command
        .args(["backup", verb, "--connect", &cluster.endpoints[0]])
        .arg(backup))
    .await
}

/// Returns the command's CPU time in seconds. No other child may end meanwhile.
async fn run(command: &mut Command) -> anyhow::Result<f64> {
    let (line, before) = (format!("{:?}", command.as_std()), children_cpu_s()?);
    let output = command.kill_on_drop(true).output().await.context(line.clone())?;
    ensure!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(children_cpu_s()? - before)
}

async fn settled_usage(cluster: &Cluster) -> anyhow::Result<Usage> {
    loop {
        let before = cluster.usage()?;
        tokio::time::sleep(QUIET).await;
        let after = cluster.usage()?;
        if (after - before).written_bytes < QUIET_BYTES {
            return Ok(after);
        }
    }
}
