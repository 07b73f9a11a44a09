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

use super::Goal;
use super::etcd::GeoEtcd;
use super::layout::{Layout, MEMBERS};
use super::report::{Replayed, add_replays};
use crate::peer::{Etcd, Godwit, Peer, Route};
use crate::report::Report;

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
pub async fn geo(options: &GeoOptions, report: &mut Report) -> anyhow::Result<()> {
    let etcd = begin(options, report)?;
    let prepared = Prepared::new(&options.workload)?;
    let scenario = &prepared.scenario;
    report.add_condition(scenario.describe_replay(CLOCK_SPEED));
    report.add_condition(scenario.describe_network());
    let settings = WarmStart::changed_settings(CLOCK_SPEED).join(", ");
    report.add_condition(format!("{} shards; settings: {settings}", prepared.shards()));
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
        add_replays(report, goal, &ours, &theirs);
    }
    Ok(())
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
    report: &mut Report,
) -> anyhow::Result<()> {
    let etcd = begin(options, report)?;
    let untrained = Untrained::read(&options.workload.source, options.workload.days, writes_percent)?;
    let Untrained {
        name,
        trace,
        plan,
        sites,
        rtt,
    } = &untrained;
    report.add_condition(format!(
        "{name}: {} accesses at {OPERATIONS_PER_S} a second, of which the first {} are not measured",
        plan.rows(),
        plan.windows[0].rows.len()
    ));
    report.add_condition(untrained.describe_network());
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
        println!(
            "\ngodwit, surviving a {goal}, reads {}",
            placement::ReadRule::from(reads)
        );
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
        let ours = Replayed {
            lost_writes: replayer.verify().await,
            errors: replayer.errors(),
            measured: run.measured,
            price: run.price,
        };
        add_replays(report, goal, &ours, &theirs);
    }
    Ok(())
}

/// Finds etcd, and makes the data directory.
fn begin(options: &GeoOptions, report: &mut Report) -> anyhow::Result<Etcd> {
    let etcd = Etcd::find(options.etcd.as_deref())?;
    std::fs::create_dir_all(&options.directory).with_context(|| options.directory.display().to_string())?;
    report.add_condition(etcd.version()?);
    Ok(etcd)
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
) -> anyhow::Result<Replayed> {
    let program = Godwit::own(prepared.shards(), Route::Stream)?.program;
    let (start, policy) = (
        WarmStart::new(prepared, directory, CLOCK_SPEED)?,
        PolicyName::BurnModel,
    );
    let rules = (survive(goal), ReadRule::Index);
    let cluster = start.launch(&program, policy, rules, &options.settings).await?;
    let outcome = start.measure(policy, cluster).await?;
    Ok(Replayed {
        lost_writes: outcome.lost_writes,
        errors: outcome.errors,
        measured: outcome.run.measured,
        price: outcome.run.price,
    })
}

async fn run_etcd(
    etcd: &Etcd,
    goal: Goal,
    replay: &Replay<'_>,
    directory: &Path,
) -> anyhow::Result<Replayed> {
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
    Ok(Replayed {
        lost_writes: replayer.verify().await,
        errors: replayer.errors(),
        measured,
        price,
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
