//! What transactions over shards cost: commit latency, progress under contention, and the CPU time of plain
//! operations against another build.

use std::time::{Duration, Instant};

use client::{Action, Client, ClientConfig, KeyRange, KeyValue, Transaction, TxError};
use futures_util::future::{join_all, try_join, try_join_all};

use crate::measurement::MeasurementArgs;
use crate::median::median;
use crate::peer::{Cluster, Godwit, Peer};
use crate::report::Report;

const HOSTS: usize = 3;
const SHARDS: u32 = 4;
const ACCOUNTS: u8 = 10;
const CONTENDERS: usize = 16;
const HOT_CLIENTS: usize = 120;
/// Plain operations in flight.
const CALLERS: u8 = 64;

/// What to measure.
#[derive(Clone, Debug, clap::Args)]
pub struct TransactionOptions {
    /// How often what is compared alternates.
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,
    /// The length of each measurement in a round.
    #[arg(long, value_name = "MS", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u32).range(100..))]
    turn_ms: u32,
    /// Another build of `godwit`, to compare the CPU time of plain puts and gets with.
    #[arg(long, value_name = "PATH")]
    baseline: Option<String>,
}

/// The transfers of clients that contend.
#[derive(Default)]
struct Contended {
    /// Committed, by client.
    transfers: Vec<u64>,
    per_s: f64,
    failures: u64,
    /// Retries included.
    slowest: Duration,
}

#[derive(Clone, Copy)]
enum Commit {
    Puts,
    Transfer,
    /// The same two accounts each time, so the reads wait for the locks of the transfer before.
    RepeatedTransfer,
}

#[derive(Clone, Copy)]
enum Plain {
    Put,
    Get,
}

/// Starts a cluster and measures.
///
/// # Errors
/// When a cluster does not start, an uncontended operation fails, or the accounts do not add up.
pub async fn transactions(
    options: &TransactionOptions,
    measurement: &MeasurementArgs,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (folder, own) = (measurement.scratch()?, measurement.godwit(SHARDS)?);
    let (rounds, turn) = (options.rounds, Duration::from_millis(options.turn_ms.into()));
    let cluster = own.start(&folder.path().join("own"), HOSTS).await?;
    if let Some(program) = &options.baseline {
        let baseline = Godwit {
            program: vec![program.clone()],
            ..own
        };
        let baseline = baseline.start(&folder.path().join("baseline"), HOSTS).await?;
        report.begin_table("Hosts' CPU time, µs");
        for (name, kind) in [("a put", Plain::Put), ("a get", Plain::Get)] {
            let measure = async |side: usize| cpu_us([&baseline, &cluster][side], kind, turn).await;
            alternate(report, name, ["Baseline", "This build"], rounds, measure).await?;
        }
    }
    let client = connect(&cluster).await?;
    report.begin_table("Median latency, ms");
    for (name, kind) in [
        ("two puts", Commit::Puts),
        ("a transfer", Commit::Transfer),
        ("a repeated transfer", Commit::RepeatedTransfer),
    ] {
        let measure = async |side: usize| latency_ms(&client, kind, [1, ACCOUNTS - 1][side], turn).await;
        alternate(report, name, ["One shard", "Two shards"], rounds, measure).await?;
    }
    Box::pin(compare_hot(&cluster, rounds, turn, report)).await?;
    let contenders = try_join_all((0..CONTENDERS).map(|_| connect(&cluster))).await?;
    let contended = contend(&contenders, any_two_accounts, turn * rounds).await?;
    let by_client = || contended.transfers.iter().map(|count| *count as f64);
    report.begin_table(format!("{CONTENDERS} clients on {ACCOUNTS} accounts"));
    report.add("transfers per second", contended.per_s);
    report.add("fewest of a client", by_client().fold(f64::NAN, f64::min));
    report.add("most of a client", by_client().fold(f64::NAN, f64::max));
    report.add("failed", contended.failures as f64);
    report.add("slowest, ms", contended.slowest.as_secs_f64() * 1e3);
    Ok(())
}

/// Measures two sides in turn. Adds the median of each, and that of the rounds' ratios.
async fn alternate(
    report: &mut Report,
    name: &str,
    columns: [&str; 2],
    rounds: u32,
    mut measure: impl AsyncFnMut(usize) -> anyhow::Result<f64>,
) -> anyhow::Result<()> {
    let mut samples = Vec::new();
    for _ in 0..rounds {
        let (reference, measured) = (measure(0).await?, measure(1).await?);
        samples.push([reference, measured, measured / reference]);
    }
    for (at, column) in columns.into_iter().chain(["Ratio"]).enumerate() {
        report.add_in(
            column,
            name,
            median(samples.iter().map(|round| round[at]).collect()),
        );
    }
    Ok(())
}

/// Transfers between two accounts in two shards, by one client and by many.
async fn compare_hot(
    cluster: &Cluster,
    rounds: u32,
    turn: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let clients = try_join_all((0..=HOT_CLIENTS).map(|_| connect(cluster))).await?;
    let (columns, mut failures) = (["1 client", &format!("{HOT_CLIENTS} clients")], [0; 2]);
    let measure = async |side: usize| {
        let contended = contend([&clients[..1], &clients[1..]][side], || (0, ACCOUNTS / 2), turn).await?;
        failures[side] += contended.failures;
        Ok(contended.per_s)
    };
    report.begin_table("Two hot accounts");
    alternate(report, "transfers per second", columns, rounds, measure).await?;
    for (column, failures) in columns.into_iter().zip(failures) {
        report.add_in(column, "failed", failures as f64);
    }
    Ok(())
}

fn any_two_accounts() -> (u8, u8) {
    let from = rand::random_range(0..ACCOUNTS);
    (from, (from + rand::random_range(1..ACCOUNTS)) % ACCOUNTS)
}

async fn connect(cluster: &Cluster) -> anyhow::Result<Client> {
    Ok(Box::pin(Client::connect(ClientConfig::new(cluster.endpoints.clone()))).await?)
}

async fn cpu_us(cluster: &Cluster, kind: Plain, turn: Duration) -> anyhow::Result<f64> {
    let client = &connect(cluster).await?;
    let (before, end) = (cluster.usage()?.cpu_s, Instant::now() + turn);
    let callers = (0..CALLERS).map(|caller| async move {
        let mut done = 0_u32;
        while Instant::now() < end {
            let key = vec![caller * 4, b'p', done as u8];
            match kind {
                Plain::Put => drop(client.put(key, vec![0; 100]).await?),
                Plain::Get => drop(client.get(key).await?),
            }
            done += 1;
        }
        anyhow::Ok(done)
    });
    let done: u32 = try_join_all(callers).await?.into_iter().sum();
    Ok((cluster.usage()?.cpu_s - before) * 1e6 / f64::from(done))
}

/// The median of back-to-back commits in the shards of the accounts 0 and `other`.
async fn latency_ms(client: &Client, kind: Commit, other: u8, turn: Duration) -> anyhow::Result<f64> {
    let (end, mut latencies) = (Instant::now() + turn, Vec::new());
    while Instant::now() < end {
        let [first, second] =
            [0, other].map(|number| [account(number), vec![latencies.len() as u8]].concat());
        let began = Instant::now();
        match kind {
            Commit::Puts => {
                let puts = Transaction::new()
                    .then(Action::put(first, "0"))
                    .then(Action::put(second, "0"));
                client.transact(puts).await?;
            }
            Commit::Transfer => transfer(client, &first, &second).await?,
            Commit::RepeatedTransfer => transfer(client, &account(0), &account(other)).await?,
        }
        latencies.push(began.elapsed().as_secs_f64() * 1e3);
    }
    client.flush().await;
    Ok(median(latencies))
}

async fn contend(
    clients: &[Client],
    choose: fn() -> (u8, u8),
    length: Duration,
) -> anyhow::Result<Contended> {
    let (began, mut figures) = (Instant::now(), Contended::default());
    let contenders = clients.iter().map(|client| async move {
        let (mut done, mut failures, mut slowest) = (0, 0, Duration::ZERO);
        while began.elapsed() < length {
            let ((from, to), called) = (choose(), Instant::now());
            match transfer(client, &account(from), &account(to)).await {
                Ok(()) => done += 1,
                Err(_) => failures += 1,
            }
            slowest = slowest.max(called.elapsed());
        }
        (done, failures, slowest)
    });
    for (done, failures, slowest) in join_all(contenders).await {
        figures.transfers.push(done);
        figures.failures += failures;
        figures.slowest = figures.slowest.max(slowest);
    }
    figures.per_s = figures.transfers.iter().sum::<u64>() as f64 / began.elapsed().as_secs_f64();
    let snapshot = clients[0].snapshot(KeyRange::all()).await?;
    let accounts = try_join_all((0..ACCOUNTS).map(|number| snapshot.get(account(number)))).await?;
    let sum: i64 = accounts.into_iter().map(|found| balance(found.pair)).sum();
    anyhow::ensure!(sum == 0, "the accounts add up to {sum} instead of 0");
    Ok(figures)
}

async fn transfer(client: &Client, from: &[u8], to: &[u8]) -> Result<(), TxError> {
    let transfer = client.run(async |tx| {
        let (source, target) = try_join(tx.get(from.to_vec()), tx.get(to.to_vec())).await?;
        tx.put(from.to_vec(), (balance(source) - 1).to_string());
        tx.put(to.to_vec(), (balance(target) + 1).to_string());
        Ok(())
    });
    transfer.await
}

/// Spread evenly over the key space; the first two share a shard.
fn account(number: u8) -> Vec<u8> {
    vec![number * (u8::MAX / ACCOUNTS), b'a']
}

fn balance(pair: Option<KeyValue>) -> i64 {
    pair.and_then(|pair| std::str::from_utf8(&pair.value).ok()?.parse().ok())
        .unwrap_or(0)
}
