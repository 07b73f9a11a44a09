//! The runs of `bench geo`, one cluster at a time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use client::proto::Survive;
use placement::Zone;
use server::config::PolicyName;
use server::demo::{
    Cluster, Measured, OPERATIONS_PER_S, Prepared, Replayer, Trial, Workload, changed_settings,
};
use server::replay::RowKind;
use server::report::Price;

use super::etcd::GeoEtcd;
use super::layout::{Layout, MEMBERS};
use super::{GeoReport, Goal, Row, StoreName};
use crate::peer::{Etcd, Godwit, Peer, Route};

/// What to compare.
#[derive(Clone, Debug)]
pub struct GeoOptions {
    /// The trace, and how much of it.
    pub workload: Workload,
    /// Each store runs once for each goal.
    pub goals: Vec<Goal>,
    /// etcd's program; `None` searches for it.
    pub etcd: Option<PathBuf>,
    /// Where the clusters keep their data meanwhile.
    pub directory: PathBuf,
    /// More settings of Godwit's hosts, as `field=value`.
    pub settings: Vec<String>,
}

/// Runs the comparison. Failed operations and lost writes are part of the report.
///
/// # Errors
/// When the trace cannot be used, or a cluster does not start or keep its leader.
pub async fn geo(options: &GeoOptions) -> anyhow::Result<GeoReport> {
    let etcd = Etcd::find(options.etcd.as_deref())?;
    std::fs::create_dir_all(&options.directory).with_context(|| options.directory.display().to_string())?;
    let prepared = Prepared::new(&options.workload)?;
    let mut report = GeoReport {
        trace: prepared.name.clone(),
        from_ms: prepared.plan.slice.from_ms,
        days: options.workload.days,
        shards: prepared.shards(),
        operations_per_s: OPERATIONS_PER_S,
        network: prepared.describe_network(),
        godwit_version: Godwit::own(prepared.shards(), Route::Stream)?.version()?,
        etcd_version: etcd.version()?,
        settings: [changed_settings(), options.settings.clone()].concat(),
        ..GeoReport::default()
    };
    for &goal in &options.goals {
        let directory = tempfile::tempdir_in(&options.directory)?;
        println!("\netcd, surviving a {goal}");
        let theirs = run_etcd(&etcd, goal, &prepared, directory.path()).await?;
        println!("\ngodwit, surviving a {goal}");
        let ours = run_godwit(options, goal, &prepared, directory.path()).await?;
        report.add(ours, theirs);
    }
    Ok(report)
}

async fn run_godwit(
    options: &GeoOptions,
    goal: Goal,
    prepared: &Prepared,
    directory: &Path,
) -> anyhow::Result<Row> {
    let survive = match goal {
        Goal::Zone => Survive::Zone,
        Goal::Region => Survive::Region,
    };
    let program = Godwit::own(prepared.shards(), Route::Stream)?.program;
    let cluster = Cluster::start(&program, prepared, directory, survive, &options.settings).await?;
    let trial = Trial::load(&cluster, prepared).await?;
    let run = trial.run(PolicyName::BurnModel).await?;
    Ok(Row {
        lost_writes: trial.replayer().verify().await,
        errors: trial.replayer().errors(),
        ..Row::new(StoreName::Godwit, goal, &run.measured, run.price)
    })
}

async fn run_etcd(etcd: &Etcd, goal: Goal, prepared: &Prepared, directory: &Path) -> anyhow::Result<Row> {
    let layout = Layout::best(goal, &prepared.sites, &prepared.rtt, &operations(prepared));
    let layout = layout.context("etcd needs three regions")?;
    let store = GeoEtcd::start(etcd, &layout, prepared, directory).await?;
    let replayer = Replayer::new(&store, &prepared.trace, &prepared.rtt);
    replayer.load(&prepared.plan).await?;
    let mut measured = Measured::default();
    for window in &prepared.plan.windows {
        measured.add(&replayer.replay(window).await);
        let leader = etcd.leader(&store.cluster).await?;
        anyhow::ensure!(
            leader == 0,
            "etcd's leader left its best site; the run would be unfair"
        );
    }
    println!(
        "  mean latency {:.2} ms, leader in {}",
        measured.latency_mean_us() / 1e3,
        layout.leader
    );
    let price = Price {
        replicas_per_shard: MEMBERS as f64,
        ..Price::default()
    };
    Ok(Row {
        lost_writes: replayer.verify().await,
        errors: replayer.errors(),
        leader: Some(layout.leader.0),
        ..Row::new(StoreName::Etcd, goal, &measured, price)
    })
}

/// The replayed operations by their client's zone.
fn operations(prepared: &Prepared) -> BTreeMap<&Zone, u64> {
    let mut counts = BTreeMap::new();
    for window in &prepared.plan.windows {
        for row in &prepared.trace.rows()[window.rows.clone()] {
            let count = 1 + u64::from(row.kind == RowKind::Session);
            *counts.entry(prepared.trace.zone(row)).or_default() += count;
        }
    }
    counts
}
