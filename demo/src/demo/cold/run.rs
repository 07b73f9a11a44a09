//! The steps of a cold replay, in order.

use std::path::Path;
use std::time::Duration;

use controller::config::PolicyName;
use futures_util::future::try_join_all;
use godwit_node::process::own_command;
use ml::KeyRanges;

use super::fixed;
use crate::DemoArgs;
use crate::demo::contender::Contender;
use crate::demo::history::History;
use crate::demo::results::{Hour, Hours, result};
use crate::demo::run::{read_back, start_console, stop};
use crate::demo::{
    Cluster, DemoError, FIXED, HOUR_MS, Launch, PolicyRun, Scenario, Schedule, file_error, host_settings,
    runner, scores,
};
use crate::replay::{PlanError, ReplayPlan};
use crate::report::{ColdStart, Day, DemoReport, SCORED_HOURS, day_header, day_line};

/// Two days before the first training, two to split and copy, and two to measure.
const DAYS: u32 = 6;

/// Reads the trace. If it has no history before the replayed days, the fixed placement is chosen in hindsight.
pub(in crate::demo) fn read(args: &DemoArgs) -> Result<Scenario, DemoError> {
    let days = args.days.unwrap_or(DAYS);
    Scenario::read(&args.source(), |trace| {
        match ReplayPlan::typical(trace, days, HOUR_MS) {
            Err(PlanError::TooShort { .. }) => ReplayPlan::in_hindsight(trace, days, HOUR_MS),
            plan => plan,
        }
    })
}

/// Starts the clusters below `directory`, replays the days, and reads every write back.
pub(in crate::demo) async fn run(
    args: &DemoArgs,
    scenario: &Scenario,
    directory: &Path,
) -> Result<DemoReport, DemoError> {
    let notes = notes(args, scenario);
    println!(
        "{}\n\nStarting the hosts in {}",
        notes.join("\n"),
        directory.display()
    );
    let mut clusters = Vec::new();
    let others = args.policies().into_iter().filter(|policy| *policy != FIXED);
    for policy in std::iter::once(FIXED).chain(others) {
        clusters.push((
            policy,
            start(args, scenario, policy, &directory.join(policy.as_str())).await?,
        ));
    }
    let _console = start_console(&clusters[clusters.len() - 1].1).await;
    let contenders = clusters
        .iter()
        .map(|(policy, cluster)| Contender::new(*policy, cluster, scenario));
    let contenders = try_join_all(contenders).await?;
    let schedule = Schedule::starting(
        scenario.plan.slice.from_ms,
        args.cold_clock_speed(),
        Duration::ZERO,
    );
    println!("\n{}", day_header());
    let hours = runner::play(scenario, &schedule, &contenders, day_lines).await?;
    let mut report = scores::report(args, scenario, &hours, SCORED_HOURS);
    report.details.settings.window_ms = args.window_ms();
    report.details.settings.time_compression = args.cold_clock_speed().into();
    (report.details.notes, report.details.cold) = (notes, Some(cold_start(&hours)));
    read_back(contenders, &mut report).await;
    stop(args, clusters).await;
    Ok(report)
}

async fn start(
    args: &DemoArgs,
    scenario: &Scenario,
    policy: PolicyName,
    directory: &Path,
) -> Result<Cluster, DemoError> {
    let (mut ranges, mut settings) = (KeyRanges::default(), clock_settings(args));
    let history = (policy == FIXED)
        .then(|| History::create(scenario, directory, 1))
        .transpose()?;
    if let Some(history) = &history {
        ranges = fixed::ranges(scenario, args.shards, args.survive);
        // It never plans again, so it can keep the real clock, on which it does least.
        settings = [host_settings::clock(1, HOUR_MS), host_settings::warm()].concat();
        settings.extend(history.settings());
        settings.extend(args.reads.fixed_placement_setting());
    }
    settings.extend(host_settings::policy(policy));
    let launch = Launch {
        sites: &scenario.sites,
        rtt: &scenario.rtt,
        ranges: &ranges,
        survive: args.survive.into(),
        settings,
    };
    let program = own_command().map_err(file_error("this program".as_ref()))?;
    let cluster = Cluster::launch(&program, launch, directory).await?;
    cluster.set_reads(args.reads.into()).await?;
    if let Some(history) = &history {
        // In hindsight, the history includes the replayed days.
        let schedule = Schedule::starting(scenario.plan.slice.until_ms, 1, Duration::ZERO);
        history.align(&schedule)?;
        cluster.settle(FIXED, schedule.first_window()).await?;
    }
    cluster.wait_until_idle().await?;
    cluster.clients.refresh_maps().await;
    Ok(cluster)
}

fn clock_settings(args: &DemoArgs) -> Vec<String> {
    host_settings::clock(args.cold_clock_speed(), args.window_ms())
}

/// The table's lines for the day that has just ended, if one has.
fn day_lines(hours: &Hours) -> Vec<String> {
    let fixed = hours.get(FIXED).map_or(&[][..], Vec::as_slice);
    if !fixed.len().is_multiple_of(24) {
        return Vec::new();
    }
    let (number, fixed) = (fixed.len() / 24, day(scores::last(fixed, 24)));
    // The fixed placement is the first, and has a line only if it is alone.
    let others = hours.iter().skip(usize::from(hours.iter().count() > 1));
    let lines = others.map(|(policy, hours)| day_line(number, policy, &day(scores::last(hours, 24)), &fixed));
    lines.collect()
}

fn day(hours: &[Hour]) -> Day {
    let run = PolicyRun::of(hours);
    Day {
        result: result(hours),
        price: run.price,
        cpu_s: run.measured.usage.cpu.as_secs_f64(),
        shards: hours.last().map_or(0, |hour| hour.shards),
    }
}

fn cold_start(hours: &Hours) -> ColdStart {
    let of = |policy| hours.get(policy).map_or(&[][..], Vec::as_slice);
    ColdStart {
        days: hours
            .iter()
            .map(|(policy, hours)| (policy, hours.chunks(24).map(day).collect()))
            .collect(),
        fixed: result(scores::last(of(FIXED), SCORED_HOURS)),
        model_after_hours: of(PolicyName::BurnModel)
            .iter()
            .position(|hour| hour.has_model)
            .map(|hour| hour + 1),
    }
}

fn notes(args: &DemoArgs, scenario: &Scenario) -> Vec<String> {
    let plan = &scenario.plan;
    let basis = match plan.training.end > plan.windows[0].rows.start {
        true => "the replayed days, in hindsight",
        false => "the trace before these days",
    };
    vec![
        scenario.describe_replay(args.cold_clock_speed()),
        format!("{}.", scenario.describe_network()),
        format!(
            "Each policy starts on {} hosts with one empty shard, no history and no model, and survives the loss of a {}.",
            scenario.sites.len(),
            args.survive.as_str()
        ),
        format!("Changed from the defaults: {}.", clock_settings(args).join(", ")),
        format!("The best fixed placement ({FIXED}) runs beside it, and is chosen from {basis}."),
        args.reads.note(),
    ]
}
