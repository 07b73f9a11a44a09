//! The `bench` program; and, as `bench godwit ...`, the very `godwit` that it measures.

mod cli;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use crate::compare::{self, Matrix, compare, compare_builds, compare_secure, render_page};
use crate::failover::{Trials, failover};
use crate::geo::{GeoOptions, geo, geo_without_model, users};
use crate::grow::grow;
use crate::keyspaces::{Setup, cut_over, tenants};
use crate::measurement::MeasurementArgs;
use crate::output::{self, write_json};
use crate::peer::{Etcd, Peer};
use crate::report::Report;
use crate::scale::scale;
use crate::soak::soak;
use crate::transactions::transactions;
use crate::wan::{WanReport, wan};
use crate::watch::watch;
use godwit_demo::demo::{Source, Workload};

use cli::{Cli, Command, CompareArgs, FailoverArgs, GeoArgs, Measurement};

/// Runs the subcommand that the process's arguments name.
pub fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1).peekable();
    if arguments.peek().is_some_and(|first| first == "godwit") {
        return server::program::main(arguments);
    }
    let Cli { command, measurement } = server::cli::parse_with_units(std::env::args_os());
    if matches!(command, Command::Measure(Measurement::Wan(_)))
        && let Err(e) = godwit_testnet::namespace::isolate_process()
    {
        eprintln!("bench: {e:#}");
        return ExitCode::FAILURE;
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            eprintln!("bench: cannot start: {e}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(run(command, &measurement)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            eprintln!("bench: {e:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(command: Command, args: &MeasurementArgs) -> anyhow::Result<()> {
    match command {
        Command::Measure(measurement) => unless_told_to_end(measure(measurement, args)).await,
        Command::Load => crate::load::serve().await,
        Command::Godwit { .. } => anyhow::bail!("`godwit` must be the first argument"),
    }
}

/// Measures until that is done, or until the process is told to end: the processes that were started end, and what they wrote
/// goes, as the measurement is dropped.
async fn unless_told_to_end(measured: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let told_to_end = godwit_node::process::told_to_end()?;
    tokio::select! {
        measured = measured => measured,
        signal = told_to_end => anyhow::bail!("ended by {signal}"),
    }
}

async fn measure(command: Measurement, measurement: &MeasurementArgs) -> anyhow::Result<()> {
    let json = measurement.json.as_deref();
    json.map_or(Ok(()), output::check)?;
    let report = &mut Report::new(measurement.json.clone());
    let arguments = Vec::from_iter(
        std::env::args_os()
            .skip(1)
            .map(|it| it.to_string_lossy().into_owned()),
    );
    report.add_condition(format!(
        "{}: bench {}",
        measurement.godwit(1)?.version()?,
        arguments.join(" ")
    ));
    let outcome = match command {
        Measurement::Compare(args) => return Box::pin(compared(&args, measurement)).await,
        Measurement::Secure(args) => return Box::pin(compared_secure(args.matrix(), measurement)).await,
        Measurement::Wan(args) => return Box::pin(run_wan(args, measurement)).await,
        Measurement::Geo(args) => Box::pin(compare_across_regions(args, measurement, report)).await,
        Measurement::Failover(args) => failed_over(&args, measurement, report).await,
        Measurement::Scale(options) => scale(&options, measurement, report).await,
        Measurement::Grow(options) => Box::pin(grow(&options, measurement, report)).await,
        Measurement::Watch(options) => watch(&options, measurement, report).await,
        Measurement::Transactions(options) => Box::pin(transactions(&options, measurement, report)).await,
        Measurement::Soak(options) => Box::pin(soak(&options, measurement, report)).await,
        Measurement::Tenants(args) => {
            let setup = Setup::new(args.etcd.as_deref(), measurement)?;
            Box::pin(tenants(&setup, &args.options, report)).await
        }
        Measurement::CutOver(args) => {
            let setup = Setup::new(args.etcd.as_deref(), measurement)?;
            Box::pin(cut_over(&setup, &args.options, report)).await
        }
    };
    report.note("the run", outcome);
    print!("{report}");
    write_json(json, report)?;
    report.check()
}

async fn run_wan(args: cli::WanArgs, measurement: &MeasurementArgs) -> anyhow::Result<()> {
    let json = measurement.json.as_deref();
    output::check(&args.svg)?;
    let progress = |report: &WanReport| output::try_keep_json(json, report);
    let report = wan(&args.options, &measurement.data, &measurement.settings, progress).await?;
    print!("\n{report}");
    write_json(json, &report)?;
    output::write(&args.svg, &report.plot())?;
    println!("Latency over time: {}", args.svg.display());
    report.check()
}

async fn compared(args: &CompareArgs, measurement: &MeasurementArgs) -> anyhow::Result<()> {
    let options = compare::Options {
        etcd: args.etcd.clone(),
        seed: args.seed,
        ..compare_options(args.matrix(), measurement)
    };
    let (json, html) = (measurement.json.as_deref(), args.html.as_deref());
    html.map_or(Ok(()), output::check)?;
    let mut report = compare::Report::default();
    let progress = |report: &compare::Report| show_last_row(report, json);
    let compared = match &args.baseline {
        Some(baseline) => compare_builds(&options, baseline, &mut report, progress).await,
        None => compare(&options, &mut report, progress).await,
    };
    if compared.is_err() && report.rows.is_empty() {
        return compared;
    }
    // Hours of rows are worth as much when an error ends them.
    print!("{report}");
    write_json(json, &report)?;
    if let Some(file) = html {
        output::write(file, &render_page(&report))?;
    }
    compared
}

async fn compared_secure(matrix: Matrix, measurement: &MeasurementArgs) -> anyhow::Result<()> {
    let (options, json) = (compare_options(matrix, measurement), measurement.json.as_deref());
    let mut report = compare::Report::default();
    let compared = compare_secure(&options, &mut report, |report| show_last_row(report, json)).await;
    print!("{report}");
    write_json(json, &report).and(compared)
}

fn compare_options(matrix: Matrix, measurement: &MeasurementArgs) -> compare::Options {
    compare::Options {
        matrix,
        etcd: None,
        folder: measurement.data.clone(),
        seed: 1,
        settings: measurement.settings.clone(),
    }
}

fn show_last_row(report: &compare::Report, json: Option<&Path>) {
    if let Some(row) = report.rows.last() {
        eprintln!("{row}");
    }
    output::try_keep_json(json, report);
}

async fn failed_over(
    args: &FailoverArgs,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let cli::PeerName::Etcd = args.peer;
    let peers: [&dyn Peer; 2] = [
        &measurement.godwit(args.shards)?,
        &Etcd::find(args.etcd.as_deref())?,
    ];
    for loss in &args.loss {
        for peer in peers {
            let trials = Trials {
                loss: *loss,
                count: args.trials,
                idle: Duration::from_secs(args.idle_s),
            };
            failover(peer, trials, measurement, report).await?;
        }
    }
    Ok(())
}

async fn compare_across_regions(
    args: GeoArgs,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let source = args.trace.as_deref().map(Source::in_directory).transpose()?;
    let options = GeoOptions {
        workload: Workload {
            source: source.unwrap_or_default(),
            days: args.days,
            shards: args.shards,
            seed: args.seed,
        },
        goals: args.survive,
        etcd: args.etcd,
        directory: measurement.data.clone(),
        settings: measurement.settings.clone(),
    };
    if let Some(count) = args.users {
        return match (args.trace, args.accesses_per_row) {
            (Some(_), Some(accesses)) => Box::pin(users::replay_sessions(&options, accesses, report)).await,
            (Some(_), None) => Box::pin(users::replay(&options, report)).await,
            (None, _) => {
                Box::pin(users::synthetic(
                    &options,
                    count as usize,
                    args.rate,
                    &args.parts,
                    report,
                ))
                .await
            }
        };
    }
    let reads = args.reads.unwrap_or(server::cli::ReadsArg::Index);
    match args.no_model {
        true => {
            Box::pin(geo_without_model(
                &options,
                reads,
                args.writes.unwrap_or(0),
                report,
            ))
            .await
        }
        false => geo(&options, report).await,
    }
}
