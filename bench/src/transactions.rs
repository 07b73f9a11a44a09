//! What transactions over shards cost: commit latency, progress under contention, and the CPU time of plain
//! operations against another build.

use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use client::{Action, Client, ClientConfig, KeyRange, KeyValue, Transaction, TxError};
use futures_util::future::{join_all, try_join, try_join_all};
use serde::Serialize;

use crate::median::median;
use crate::peer::{Cluster, Godwit, Peer, Route};

const HOSTS: usize = 3;
const SHARDS: u32 = 4;
const ACCOUNTS: u8 = 10;
const CONTENDERS: usize = 16;
const HOT_CLIENTS: usize = 120;
/// Plain operations in flight.
const CALLERS: u8 = 64;

/// What to measure.
#[derive(Clone, Debug)]
pub struct TransactionOptions {
    /// Where the clusters' data lies.
    pub folder: PathBuf,
    /// Settings of the hosts, as `field=value`.
    pub settings: Vec<String>,
    /// What is compared alternates so often.
    pub rounds: u32,
    /// The length of each measurement in a round.
    pub turn: Duration,
    /// A `godwit` to compare the CPU time of plain operations with.
    pub baseline: Option<String>,
}

/// The results.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TransactionFigures {
    /// Medians over the rounds.
    pub comparisons: Vec<Comparison>,
    /// The transfers that each contending client committed.
    pub transfers: Vec<u64>,
    /// Their total rate.
    pub transfers_per_s: f64,
    /// Transfers that failed.
    pub failures: u64,
    /// The longest that one took, retries included.
    pub slowest_ms: f64,
    /// Transfers between the two hot accounts that failed.
    pub hot_failures: u64,
}

/// A figure beside the one that it is judged by.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    /// What is compared, with the unit.
    pub what: &'static str,
    /// Within one shard, of one client, or of the baseline.
    pub reference: f64,
    /// Over two shards, of many clients, or of this build.
    pub measured: f64,
    /// The median of the rounds' ratios.
    pub ratio: f64,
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
pub async fn transactions(options: &TransactionOptions) -> anyhow::Result<TransactionFigures> {
    std::fs::create_dir_all(&options.folder)?;
    let folders = [
        tempfile::tempdir_in(&options.folder)?,
        tempfile::tempdir_in(&options.folder)?,
    ];
    let own = Godwit {
        settings: options.settings.clone(),
        ..Godwit::own(SHARDS, Route::Stream)?
    };
    let cluster = own.start(folders[0].path(), HOSTS).await?;
    let (client, mut comparisons) = (connect(&cluster).await?, Vec::new());
    if let Some(program) = &options.baseline {
        let baseline = Godwit {
            program: vec![program.clone()],
            ..own
        }
        .start(folders[1].path(), HOSTS)
        .await?;
        for (what, kind) in [
            ("host CPU per put (µs), baseline and this", Plain::Put),
            ("host CPU per get (µs), baseline and this", Plain::Get),
        ] {
            let mut rounds = Vec::new();
            for _ in 0..options.rounds {
                rounds.push((
                    cpu_us(&baseline, kind, options.turn).await?,
                    cpu_us(&cluster, kind, options.turn).await?,
                ));
            }
            comparisons.push(Comparison::of(what, rounds));
        }
    }
    for (what, kind) in [
        ("two puts (ms), in one shard and in two", Commit::Puts),
        ("a transfer (ms), in one shard and in two", Commit::Transfer),
        (
            "a repeated transfer (ms), in one shard and in two",
            Commit::RepeatedTransfer,
        ),
    ] {
        let mut rounds = Vec::new();
        for _ in 0..options.rounds {
            rounds.push((
                latency_ms(&client, kind, 1, options.turn).await?,
                latency_ms(&client, kind, ACCOUNTS - 1, options.turn).await?,
            ));
        }
        comparisons.push(Comparison::of(what, rounds));
    }
    let (hot, hot_failures) = compare_hot(&cluster, options).await?;
    comparisons.push(hot);
    let contenders = try_join_all((0..CONTENDERS).map(|_| connect(&cluster))).await?;
    Ok(TransactionFigures {
        comparisons,
        hot_failures,
        ..contend(&contenders, any_two_accounts, options.turn * options.rounds).await?
    })
}

/// Transfers between two accounts in two shards, by one client and by many. Also returns the failures.
async fn compare_hot(cluster: &Cluster, options: &TransactionOptions) -> anyhow::Result<(Comparison, u64)> {
    let clients = try_join_all((0..=HOT_CLIENTS).map(|_| connect(cluster))).await?;
    let (mut rounds, mut failures, hot) = (Vec::new(), 0, || (0, ACCOUNTS / 2));
    for _ in 0..options.rounds {
        let one = contend(&clients[..1], hot, options.turn).await?;
        let many = contend(&clients[1..], hot, options.turn).await?;
        rounds.push((one.transfers_per_s, many.transfers_per_s));
        failures += one.failures + many.failures;
    }
    Ok((
        Comparison::of("hot transfers per second, by 1 client and by 120", rounds),
        failures,
    ))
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
) -> anyhow::Result<TransactionFigures> {
    let (began, mut figures) = (Instant::now(), TransactionFigures::default());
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
        figures.slowest_ms = figures.slowest_ms.max(slowest.as_secs_f64() * 1e3);
    }
    figures.transfers_per_s = figures.transfers.iter().sum::<u64>() as f64 / began.elapsed().as_secs_f64();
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

impl Comparison {
    fn of(what: &'static str, rounds: Vec<(f64, f64)>) -> Self {
        let ratio = median(
            rounds
                .iter()
                .map(|(reference, measured)| measured / reference)
                .collect(),
        );
        let (reference, measured) = rounds.into_iter().unzip();
        Self {
            what,
            reference: median(reference),
            measured: median(measured),
            ratio,
        }
    }
}

impl fmt::Display for TransactionFigures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Comparison {
            what,
            reference,
            measured,
            ratio,
        } in &self.comparisons
        {
            writeln!(f, "{what}: {reference:.2}, {measured:.2}; ratio {ratio:.2}")?;
        }
        writeln!(f, "hot transfers that failed: {}", self.hot_failures)?;
        write!(
            f,
            "{CONTENDERS} clients on {ACCOUNTS} accounts: {:.0} transfers/s, ",
            self.transfers_per_s
        )?;
        writeln!(
            f,
            "{} failed, slowest {:.0} ms; by client {:?}",
            self.failures, self.slowest_ms, self.transfers
        )
    }
}
