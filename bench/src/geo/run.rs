//! The runs of `bench geo`, one cluster at a time.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use client::proto::{ReadRule, Survive};
use controller::config::PolicyName;
use godwit_demo::demo::{
    Measured, OPERATIONS_PER_S, Prepared, Replayer, Schedule, Site, Untrained, WarmStart, Workload,
};
use godwit_demo::replay::{ReplayPlan, RowKind, Trace};
use godwit_demo::report::Price;
use placement::Zone;
use placement::planner::RttMatrix;
use server::cli::ReadsArg;

use super::etcd::GeoEtcd;
use super::layout::{Layout, MEMBERS};
use super::{GeoReport, Goal, Row, StoreName};
use crate::peer::{Etcd, Godwit, Peer, Route};

/// A day takes three minutes.
const CLOCK_SPEED: u32 = 480;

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

/// What etcd replays.
struct Replay<'a> {
    sites: &'a [Site],
    rtt: &'a RttMatrix,
    trace: &'a Trace,
    plan: &'a ReplayPlan,
    warm_up_windows: usize,
    /// `None`: rows come at a constant rate.
    clock_speed: Option<u32>,
}

/// Runs the comparison. Failed operations and lost writes are part of the report.
///
/// # Errors
/// When the trace cannot be used, or a cluster does not start or keep its leader.
pub async fn geo(options: &GeoOptions) -> anyhow::Result<GeoReport> {
    let (etcd, begun) = begin(options)?;
    let prepared = Prepared::new(&options.workload)?;
    let scenario = &prepared.scenario;
    println!(
        "{}\n{}",
        scenario.describe_replay(CLOCK_SPEED),
        scenario.describe_network()
    );
    let mut report = GeoReport {
        trace: scenario.name.clone(),
        from_ms: scenario.plan.slice.from_ms,
        shards: prepared.shards(),
        network: scenario.describe_network(),
        settings: [WarmStart::changed_settings(CLOCK_SPEED), options.settings.clone()].concat(),
        clock_speed: CLOCK_SPEED,
        ..begun
    };
    let replay = Replay {
        sites: &scenario.sites,
        rtt: &scenario.rtt,
        trace: &scenario.trace,
        plan: &scenario.plan,
        warm_up_windows: 0,
        clock_speed: Some(CLOCK_SPEED),
    };
    for &goal in &options.goals {
        let directory = tempfile::tempdir_in(&options.directory)?;
        println!("\netcd, surviving a {goal}");
        let theirs = run_etcd(&etcd, goal, &replay, directory.path()).await?;
        println!("\ngodwit, surviving a {goal}");
        let ours = run_godwit(options, goal, &prepared, directory.path()).await?;
        report.add(ours, theirs);
    }
    Ok(report)
}

/// Runs the comparison on a default cluster with the read rule `reads`, and with `writes_percent` of the trace's reads
/// turned into writes. The workload's shards and seed are not used.
///
/// # Errors
/// As for [`geo`].
pub async fn geo_without_model(
    options: &GeoOptions,
    reads: ReadsArg,
    writes_percent: u8,
) -> anyhow::Result<GeoReport> {
    let (etcd, begun) = begin(options)?;
    let untrained = Untrained::read(&options.workload.source, options.workload.days, writes_percent)?;
    let Untrained {
        name,
        trace,
        plan,
        sites,
        rtt,
    } = &untrained;
    let mut report = GeoReport {
        trace: name.clone(),
        from_ms: plan.slice.from_ms,
        shards: 1,
        operations_per_s: OPERATIONS_PER_S,
        network: untrained.describe_network(),
        read_rule: placement::ReadRule::from(reads).to_string(),
        writes_percent,
        warm_up_rows: plan.windows[0].rows.len(),
        ..begun
    };
    println!(
        "{name}: {} accesses, of which the first {} are not measured\n{}",
        plan.rows(),
        report.warm_up_rows,
        report.network
    );
    let replay = Replay {
        sites,
        rtt,
        trace,
        plan,
        warm_up_windows: 1,
        clock_speed: None,
    };
    let program = Godwit::own(1, Route::Stream)?.program;
    for &goal in &options.goals {
        let directory = tempfile::tempdir_in(&options.directory)?;
        println!("\netcd, surviving a {goal}");
        let theirs = run_etcd(&etcd, goal, &replay, directory.path()).await?;
        println!("\ngodwit, surviving a {goal}, reads {}", report.read_rule);
        let cluster = untrained
            .start(
                &program,
                directory.path(),
                survive(goal),
                reads.into(),
                &options.settings,
            )
            .await?;
        let (run, replayer) = untrained.run(&cluster).await?;
        let ours = Row {
            lost_writes: replayer.verify().await,
            errors: replayer.errors(),
            ..Row::new(StoreName::Godwit, goal, &run.measured, run.price)
        };
        report.add(ours, theirs);
    }
    Ok(report)
}

/// Finds etcd, and fills in the part of the report that does not depend on the trace.
fn begin(options: &GeoOptions) -> anyhow::Result<(Etcd, GeoReport)> {
    let etcd = Etcd::find(options.etcd.as_deref())?;
    std::fs::create_dir_all(&options.directory).with_context(|| options.directory.display().to_string())?;
    let report = GeoReport {
        days: options.workload.days,
        godwit_version: Godwit::own(1, Route::Stream)?.version()?,
        etcd_version: etcd.version()?,
        settings: options.settings.clone(),
        read_rule: placement::ReadRule::Index.to_string(),
        ..GeoReport::default()
    };
    Ok((etcd, report))
}

fn survive(goal: Goal) -> Survive {
    match goal {
        Goal::Zone => Survive::Zone,
        Goal::Region => Survive::Region,
    }
}

async fn run_godwit(
    options: &GeoOptions,
    goal: Goal,
    prepared: &Prepared,
    directory: &Path,
) -> anyhow::Result<Row> {
    let program = Godwit::own(prepared.shards(), Route::Stream)?.program;
    let (start, policy) = (
        WarmStart::new(prepared, directory, CLOCK_SPEED)?,
        PolicyName::BurnModel,
    );
    let rules = (survive(goal), ReadRule::Index);
    let cluster = start.launch(&program, policy, rules, &options.settings).await?;
    let outcome = start.measure(policy, cluster).await?;
    Ok(Row {
        lost_writes: outcome.lost_writes,
        errors: outcome.errors,
        ..Row::new(StoreName::Godwit, goal, &outcome.run.measured, outcome.run.price)
    })
}

async fn run_etcd(etcd: &Etcd, goal: Goal, replay: &Replay<'_>, directory: &Path) -> anyhow::Result<Row> {
    let layout = Layout::best(goal, replay.sites, replay.rtt, &operations(replay));
    let layout = layout.context("etcd needs three regions")?;
    let store = GeoEtcd::start(etcd, &layout, replay.sites, replay.rtt, directory).await?;
    let replayer = Replayer::new(&store, replay.trace, replay.rtt);
    replayer.load(replay.plan).await?;
    let mut measured = Measured::default();
    let (warm_up, windows) = replay.plan.windows.split_at(replay.warm_up_windows);
    for window in warm_up {
        replayer.replay(window).await;
    }
    let schedule = replay
        .clock_speed
        .map(|speed| Schedule::starting(replay.plan.slice.from_ms, speed, Duration::ZERO).spread());
    for window in windows {
        measured.add(&match &schedule {
            Some(schedule) => replayer.replay_at(&schedule.rows(replay.trace, window)).await,
            None => replayer.replay(window).await,
        });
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
fn operations<'a>(replay: &Replay<'a>) -> BTreeMap<&'a Zone, u64> {
    let mut counts = BTreeMap::new();
    for window in &replay.plan.windows {
        for row in &replay.trace.rows()[window.rows.clone()] {
            let count = 1 + u64::from(row.kind == RowKind::Session);
            *counts.entry(replay.trace.zone(row)).or_default() += count;
        }
    }
    counts
}
