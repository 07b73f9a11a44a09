//! What warm and cold demos share: checks before the start, signals, the read-back and the output.

use std::fs::File;
use std::path::Path;

use controller::config::PolicyName;
use futures_util::future::join_all;
use godwit_node::process::told_to_end;

use super::contender::Contender;
use super::{Cluster, DemoError, cold, file_error, temporary_directory, warm, write_file};
use crate::DemoArgs;
use crate::report::{DemoReport, render_page, render_picture};

/// Runs the demo. SIGINT and SIGTERM stop every host.
pub async fn demo(args: DemoArgs) -> Result<(), DemoError> {
    check_paths(&args)?;
    args.check_clock()?;
    if args.cold {
        let scenario = cold::read(&args)?;
        return supervise(&args, async |directory| {
            cold::run(&args, &scenario, directory).await
        })
        .await;
    }
    let fitted = warm::prepare(&args)?;
    supervise(&args, async |directory| {
        warm::run(&args, &fitted, directory).await
    })
    .await
}

/// Gives a replay its directory, stops it on a signal, and presents its report.
async fn supervise(
    args: &DemoArgs,
    replay: impl AsyncFnOnce(&Path) -> Result<DemoReport, DemoError>,
) -> Result<(), DemoError> {
    // Until here a signal may end the process at once: there are no hosts yet.
    let signal = told_to_end().map_err(DemoError::Signals)?;
    let temporary = temporary_directory()?;
    let report = tokio::select! {
        report = replay(args.data_dir.as_deref().unwrap_or(temporary.path())) => report?,
        _ = signal => return Err(DemoError::Interrupted),
    };
    present(args, &report)?;
    match (report.lost_writes, report.errors) {
        (0, 0) => Ok(()),
        (lost, errors) => Err(DemoError::Failed { lost, errors }),
    }
}

/// Serves a cluster's console until the result is dropped.
pub(super) async fn start_console(cluster: &Cluster) -> impl Sized + use<> {
    let console = godwit_console::Console::start_local(cluster.hosts.addresses()).await;
    match &console {
        Ok((url, _)) => println!("Console: {url}"),
        Err(error) => eprintln!("godwit: cannot start the console: {error}"),
    }
    console
}

/// Refuses now what would otherwise fail minutes later.
fn check_paths(args: &DemoArgs) -> Result<(), DemoError> {
    if let Some(used) = args.data_dir.as_ref().filter(|dir| {
        let folders = PolicyName::ALL.map(PolicyName::as_str).into_iter().chain([""]);
        folders
            .map(|folder| dir.join(folder).join("host1/data"))
            .any(|data| data.exists())
    }) {
        return Err(DemoError::UsedFolder(used.clone()));
    }
    if let Some(directory) = &args.data_dir {
        std::fs::create_dir_all(directory).map_err(file_error(directory))?;
    }
    for path in [&args.report, &args.html, &args.svg].into_iter().flatten() {
        if path.symlink_metadata().is_err() {
            let created = File::create(path).and_then(|_| std::fs::remove_file(path));
            created.map_err(file_error(path))?;
        }
    }
    Ok(())
}

/// Reads back every acknowledged write of every cluster.
pub(super) async fn read_back(contenders: Vec<Contender<'_>>, report: &mut DemoReport) {
    for contender in contenders {
        report.lost_writes += contender.replayer.verify().await;
        report.errors += contender.replayer.errors();
    }
}

/// Stops the hosts, gracefully only if their data is kept.
pub(super) async fn stop(args: &DemoArgs, clusters: Vec<(PolicyName, Cluster)>) {
    if args.data_dir.is_some() {
        join_all(clusters.into_iter().map(|(_, cluster)| cluster.stop())).await;
    }
}

fn present(args: &DemoArgs, report: &DemoReport) -> Result<(), DemoError> {
    println!("\n{}", crate::report::traffic_table(report));
    println!("\n{}", report.summary().join("\n"));
    if let Some(path) = &args.report {
        let json = serde_json::to_string_pretty(report).unwrap_or_default();
        write_file(path, json.as_bytes())?;
    }
    if let Some(path) = &args.html {
        write_file(path, render_page(report).as_bytes())?;
    }
    if let Some(path) = &args.svg {
        write_file(path, render_picture(report).as_bytes())?;
    }
    Ok(())
}
