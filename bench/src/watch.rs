//! How watches keep up: many of them on one host, writes at a fixed rate, and how long a change takes to be told.
//!
//! Each watch is of one key, and one in a hundred of all. A value says which of its key's writes it is and when that was
//! due, on the clock that writer and watchers share; so a change that is not told, or told twice, is counted, and a
//! delivery is timed from when its write was due, the write included.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;
use client::{Client, ClientConfig, KeyRange, Watch, WatchOptions};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::load::{Latencies, OpenLoop};
use crate::measurement::MeasurementArgs;
use crate::peer::Peer;
use crate::process::usage_of;
use crate::report::{MIB, Report};

const HOSTS: usize = 3;
/// Connections of the watchers.
const CONNECTIONS: usize = 4;
/// Of so many watches one is of all keys.
const OF_ALL: usize = 1_000;
/// Watches that are being made at a time.
const MAKING: usize = 256;
/// How long watches may take to be told of the last write.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_PAUSE: Duration = Duration::from_millis(5);

/// What is measured.
#[derive(Clone, Debug, clap::Args)]
pub struct WatchLoad {
    /// Watches, all on one host: of one key each, and one in a thousand of all keys.
    #[arg(long, default_value_t = 10_000)]
    watches: usize,
    /// Writes begun a second.
    #[arg(long, default_value_t = 1_000.0)]
    per_s: f64,
    /// Of writes.
    #[arg(long, default_value_t = 20.0)]
    seconds: f64,
}

/// What all watches were told.
#[derive(Default)]
struct Told {
    latencies: Latencies,
    told: u64,
    out_of_order: u64,
}

/// Starts a cluster of one shard, watches it, and writes.
///
/// # Errors
/// When the cluster does not start, or a watch or a write fails.
pub async fn watch(
    options: &WatchLoad,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (folder, godwit) = (measurement.scratch()?, measurement.godwit(1)?);
    let cluster = godwit.start(folder.path(), HOSTS).await?;
    let home = cluster.hosts[godwit.leader(&cluster).await?].id();
    let home_mib = || usage_of(home).map(|usage| usage.resident_bytes as f64 / MIB);
    report.add("the home's memory before the watches, MiB", home_mib()?);
    let begun = Instant::now();
    let watches = make(options, &cluster.endpoints).await?;
    report.add("seconds to make the watches", begun.elapsed().as_secs_f64());

    let told = Arc::new(Mutex::new(Told::default()));
    let mut readers = JoinSet::new();
    for watch in watches {
        readers.spawn(read(watch, begun, told.clone()));
    }
    let writes = write(options, &cluster.endpoints, begun).await?;
    let due = writes + writes * (options.watches / OF_ALL) as u64;
    let all_told = async {
        while told.lock().unwrap_or_else(PoisonError::into_inner).told < due {
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };
    // What is missing then is in the report.
    drop(tokio::time::timeout(PATIENCE, all_told).await);
    readers.shutdown().await;
    let told = told.lock().unwrap_or_else(PoisonError::into_inner);
    for (name, value) in [
        ("writes", writes as f64),
        ("events delivered", told.told as f64),
        (
            "from when a write was due: p50, ms",
            told.latencies.quantile_us(0.5) / 1e3,
        ),
        (
            "from when a write was due: p99, ms",
            told.latencies.quantile_us(0.99) / 1e3,
        ),
        ("the home's memory at the end, MiB", home_mib()?),
    ] {
        report.add(name, value);
    }
    report.at_most("events missing", due.saturating_sub(told.told) as f64, 0.0);
    report.at_most("events out of order", told.out_of_order as f64, 0.0);
    Ok(())
}

fn key(number: usize) -> String {
    format!("watched/{number:08}")
}

/// Watches of one key each, but for a few of all keys.
async fn make(options: &WatchLoad, endpoints: &[String]) -> anyhow::Result<Vec<Watch>> {
    let of_all = options.watches / OF_ALL;
    let mut clients = Vec::new();
    for _ in 0..CONNECTIONS {
        clients.push(Client::connect(ClientConfig::new(endpoints)).await?);
    }
    let places = Arc::new(Semaphore::new(MAKING));
    let mut making = JoinSet::new();
    for number in 0..options.watches {
        let client = clients[number % CONNECTIONS].clone();
        let range = match number < of_all {
            true => KeyRange::all(),
            false => KeyRange::of(key(number - of_all)..=key(number - of_all)),
        };
        let places = places.clone();
        making.spawn(async move {
            let _place = places.acquire_owned().await;
            client.watch(range, WatchOptions::default()).await
        });
    }
    let made = making.join_all().await;
    Ok(made.into_iter().collect::<Result<_, _>>()?)
}

/// Takes down what a watch is told, for as long as it is told anything.
async fn read(mut watch: Watch, clock: Instant, told: Arc<Mutex<Told>>) {
    let mut last: BTreeMap<bytes::Bytes, u64> = BTreeMap::new();
    while let Ok(update) = watch.next().await {
        let now = clock.elapsed();
        let mut told = told.lock().unwrap_or_else(PoisonError::into_inner);
        for event in update.events {
            let Some((turn, due)) = stamp_of(&event.pair.value) else {
                continue;
            };
            told.told += 1;
            told.latencies.record(now.saturating_sub(due));
            let before = last.insert(event.pair.key, turn).unwrap_or(0);
            told.out_of_order += u64::from(turn != before + 1);
        }
    }
}

/// Writes at the rate, each key in its turn; how many.
async fn write(options: &WatchLoad, endpoints: &[String], clock: Instant) -> anyhow::Result<u64> {
    let client = Client::connect(ClientConfig::new(endpoints)).await?;
    let keys = options.watches - options.watches / OF_ALL;
    let total = (options.per_s * options.seconds) as u64;
    let (mut open, mut writing) = (OpenLoop::start(options.per_s)?, JoinSet::new());
    for _ in 0..total {
        let (number, due) = open.next().await.context("nobody keeps time")?;
        let (turn, at) = (number / keys as u64 + 1, usize::try_from(number % keys as u64)?);
        let (client, value) = (client.clone(), format!("{turn} {}", (due - clock).as_nanos()));
        writing.spawn(async move { client.put(key(at), value).await.map(drop) });
        while let Some(written) = writing.try_join_next() {
            written?.context("a write failed")?;
        }
    }
    let written: Result<(), _> = writing.join_all().await.into_iter().collect();
    written.map(|()| total).context("a write failed")
}

/// Which of its key's writes a value is, and when that was due.
fn stamp_of(value: &[u8]) -> Option<(u64, Duration)> {
    let text = std::str::from_utf8(value).ok()?;
    let (turn, due) = text.split_once(' ')?;
    Some((turn.parse().ok()?, Duration::from_nanos(due.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_tells_its_turn_and_when_it_was_due() {
        assert_eq!(stamp_of(b"3 5000"), Some((3, Duration::from_micros(5))));
        assert_eq!(stamp_of(b"3"), None);
        assert_eq!(stamp_of(b"\xff 1"), None);
    }
}
