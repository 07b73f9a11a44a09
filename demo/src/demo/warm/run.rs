//! The steps of a warm demo, in order.

use std::path::Path;
use std::time::Duration;

use controller::config::PolicyName;
use futures_util::future::try_join_all;
use godwit_node::process::own_command;
use tokio::time::Instant;

use super::WarmStart;
use crate::demo::contender::Contender;
use crate::demo::fit::Demand;
use crate::demo::progress::minutes;
use crate::demo::run::{read_back, start_console, stop};
use crate::demo::{
    DemoError, FIXED, HOUR_MS, Prepared, Schedule, Workload, capacity, closing, file_error, prediction,
    sample, scores,
};
use crate::report::{DemoReport, policy_table, simulated_table};
use crate::{DemoArgs, Reads};

const DAYS: u32 = 7;
const QUICK_DAYS: u32 = 1;
/// Training and the first copies take longer with each range, however slow the clock.
const QUICK_RANGES_MAX: usize = 64;

/// A workload that fits this machine.
pub(in crate::demo) struct Fitted {
    prepared: Prepared,
    clock_speed: u32,
    ranges_left_out: usize,
    started: Instant,
}

/// Reads the trace, measures the machine, and trains the model on the ranges that fit.
pub(in crate::demo) fn prepare(args: &DemoArgs) -> Result<Fitted, DemoError> {
    let started = Instant::now();
    let workload = Workload {
        source: args.source(),
        days: args.days.unwrap_or(if args.quick { QUICK_DAYS } else { DAYS }),
        shards: args.shards,
        seed: args.seed,
    };
    let (mut scenario, all) = workload.read()?;
    let (plan, policies) = (&scenario.plan, args.policies());
    let is_moving = |policy: &&PolicyName| ![FIXED, PolicyName::StaticHash].contains(policy);
    let demand = Demand {
        clusters: policies.len(),
        moving_clusters: policies.iter().filter(is_moving).count(),
        ranges: all
            .count()
            .min(if args.quick { QUICK_RANGES_MAX } else { usize::MAX }),
        rows_per_range_hour: plan.rows() as f64 / (plan.windows.len() * all.count()) as f64,
        clock_speed: args.clock_speed,
    };
    let cores = capacity::measure_cores().map_err(DemoError::Capacity)?;
    let fit = demand.fit(cores);
    println!(
        "This machine affords the work of {cores:.1} reference cores. The demo replays {} of {} shards, at {} s a day.",
        fit.ranges,
        all.count(),
        86_400 / fit.clock_speed
    );
    let ranges = sample::keep(&mut scenario, &all, fit.ranges, args.seed);
    Ok(Fitted {
        prepared: Prepared::train(scenario, ranges, args.seed)?,
        clock_speed: fit.clock_speed,
        ranges_left_out: all.count() - fit.ranges,
        started,
    })
}

/// Starts the clusters below `directory`, replays the days, kills a host, and reads every write back.
pub(in crate::demo) async fn run(
    args: &DemoArgs,
    fitted: &Fitted,
    directory: &Path,
) -> Result<DemoReport, DemoError> {
    let (prepared, notes) = (&fitted.prepared, notes(args, fitted));
    let scenario = &prepared.scenario;
    println!("\n{}\n", notes.join("\n"));
    fitted.announce(0, &format!("Starting the hosts in {}", directory.display()));
    let start = WarmStart::new(prepared, directory, fitted.clock_speed)?;
    let program = own_command().map_err(file_error("this program".as_ref()))?;
    let settings = Vec::from_iter(args.reads.fixed_placement_setting());
    let clusters = try_join_all(args.policies().into_iter().map(async |policy| {
        let rules = (args.survive.into(), args.reads.into());
        Ok::<_, DemoError>((policy, start.launch(&program, policy, rules, &settings).await?))
    }))
    .await?;
    let model = clusters
        .iter()
        .position(|(policy, _)| *policy == PolicyName::BurnModel);
    let shown = model.unwrap_or(clusters.len() - 1);
    let _console = start_console(&clusters[shown].1).await;

    fitted.announce(
        1,
        "Moving all shards to the best fixed placement, and loading the records",
    );
    let loading = Instant::now();
    let contenders = start.load(&clusters).await?;
    let predictions = match args.reads {
        Reads::Index => {
            prediction::predict(&PolicyName::ALL, args.survive.into(), &clusters[0].1, prepared).await?
        }
        // The simulator has no holders of read leases.
        _ => Default::default(),
    };
    fitted.announce(
        2,
        "Copying shards to the regions where the history says that they will be needed",
    );
    // The simulator has learned the same history, and the fixed placement has made about as many copies.
    let schedule = start.settle(&contenders, loading.elapsed()).await?;
    fitted.announce(
        3,
        "Replaying the trace on all clusters at once; mean latency so far:",
    );
    let hours = start.replay(&contenders, &schedule).await?;

    let mut report = scores::report(args, scenario, &hours, usize::MAX);
    report.details.settings.shards_left_out = fitted.ranges_left_out as u32;
    report.details.settings.time_compression = fitted.clock_speed.into();
    (report.details.notes, report.details.predictions) = (notes, predictions);
    fitted.announce(
        4,
        "Moving shards by hand, killing a host, and reading back every write",
    );
    let Contender {
        cluster, replayer, ..
    } = &contenders[shown];
    closing::measure(args, cluster, scenario, replayer, &mut report).await?;
    read_back(contenders, &mut report).await;
    stop(args, clusters).await;
    if args.report.is_some() || args.html.is_some() {
        report.details.head_room = prepared.head_room();
    }
    println!("\n{}", policy_table(&report));
    if let Some(table) = simulated_table(&report) {
        println!("\n{table}");
    }
    Ok(report)
}

impl Fitted {
    /// Prints a step's title, and about how long the demo will take from its start.
    fn announce(&self, step: usize, title: &str) {
        let hours = self.prepared.scenario.plan.windows.len() as u64;
        let replay = Duration::from_millis(hours * HOUR_MS) / self.clock_speed;
        // As on two cores, with the ranges of a quick demo.
        let usual = Duration::from_secs;
        let steps = [usual(10), usual(15), usual(15), usual(5) + replay, usual(15)];
        let left = minutes(steps[step..].iter().sum());
        println!("[{}, about {left} left] {title}", minutes(self.started.elapsed()));
    }
}

fn notes(args: &DemoArgs, fitted: &Fitted) -> Vec<String> {
    let scenario = &fitted.prepared.scenario;
    vec![
        scenario.describe_replay(fitted.clock_speed),
        format!(
            "An hour's accesses are evenly spaced, after {:.1?} for its moves. Nothing waits for a late move.",
            Schedule::pause_at(fitted.clock_speed)
        ),
        format!("{}.", scenario.describe_network()),
        format!(
            "Each policy has {} hosts, which are processes with real files, and survives the loss of a {}.",
            scenario.sites.len(),
            args.survive.as_str()
        ),
        args.reads.note(),
        format!(
            "Changed from the defaults, alike for all policies: {}.",
            WarmStart::changed_settings(fitted.clock_speed).join(", ")
        ),
    ]
}
