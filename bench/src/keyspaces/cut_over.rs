//! `godwit keyspace import --follow` of an etcd that is being written to.
//!
//! The pause runs from the order to stop etcd's writers to the first put that the keyspace acknowledges. Restarting
//! real clients comes on top.

use std::hash::{DefaultHasher, Hasher};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::{Args, value_parser};
use godwit_etcd::copy::Export;
use godwit_etcd::{Client, Endpoint};
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::setup::{Dataset, Setup, name_of};
use crate::geo::StoreName;
use crate::load::{self, Pace};
use crate::peer::etcd::put_request;
use crate::report::Report;
use crate::workload::Kind;

/// The writers are stopped long before.
const WRITING_S_MAX: u32 = 86_400;

/// Flags of `bench cut-over`.
#[derive(Debug, Args)]
pub struct CutOverOptions {
    /// The size of all values.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..))]
    megabytes: u32,
    /// The size of a value.
    #[arg(long, value_name = "BYTES", default_value_t = 5_000)]
    #[arg(value_parser = value_parser!(u32).range(1..=500_000))]
    value_bytes: u32,
    /// Puts a second to etcd during the import.
    #[arg(long, default_value_t = 200, value_parser = value_parser!(u32).range(1..))]
    rate: u32,
    /// How long to follow once the import has caught up.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Godwit's hosts; etcd has one member.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=3))]
    hosts: u32,
}

/// Fails unless both stores have the same pairs and revision afterwards.
pub async fn cut_over(
    setup: &Setup<'_>,
    options: &CutOverOptions,
    report: &mut Report,
) -> anyhow::Result<()> {
    let dataset = Dataset {
        megabytes: options.megabytes,
        value_bytes: options.value_bytes,
    };
    let etcd = setup.start(StoreName::Etcd, 1, 1).await?;
    etcd.fill(0, dataset).await?;
    let godwit = setup.start(StoreName::Godwit, 1, options.hosts as usize).await?;
    let (from, to) = (etcd.endpoints(0).await?, godwit.endpoints(0).await?);
    let (old, new) = (Client::new(&from[0])?, Client::new(&to[0])?);

    let mut import = tokio::process::Command::new(&setup.godwit.program[0])
        .args(&setup.godwit.program[1..])
        .args(["keyspace", "import", &name_of(0), "--follow", "--from", &from[0]])
        .args(["--connect", &godwit.clusters[0].endpoints[0]])
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(import.stderr.take().context("the import's output")?).lines();
    let mut echo_until_following = async || {
        while let Ok(Some(line)) = lines.next_line().await {
            eprintln!("{line}");
            if line.contains("following at") {
                return true;
            }
        }
        false
    };
    let (began, mut stopped) = (Instant::now(), None);
    let followed = async {
        if echo_until_following().await {
            report.add_in(
                StoreName::Godwit,
                "copy, verify and catch up, s",
                began.elapsed().as_secs_f64(),
            );
            tokio::time::sleep(Duration::from_secs(options.seconds.into())).await;
            stopped = Some(Instant::now());
        }
    };
    let writers = dataset.load(
        &from,
        Kind::Put,
        Pace::Open {
            per_s: options.rate.into(),
        },
        WRITING_S_MAX,
    );
    let (written, _) = load::run_until(&writers, || etcd.usage(), followed).await?;
    let stopped = stopped.context("the import failed")?;
    import
        .stdin
        .take()
        .context("the import's input")?
        .write_all(b"finish\n")
        .await?;
    while echo_until_following().await {}
    ensure!(import.wait().await?.success(), "the import failed");
    let first = put_request("first".into(), "put".into());
    new.call(first.clone()).await?;
    report.add_in(
        StoreName::Godwit,
        "without writes, s",
        stopped.elapsed().as_secs_f64(),
    );
    report.add_load(StoreName::Etcd, "puts meanwhile", &written);

    old.call(first).await?;
    ensure!(
        digest(old).await? == digest(new).await?,
        "the keyspace differs from etcd"
    );
    Ok(())
}

async fn digest(store: Client) -> anyhow::Result<u64> {
    let (mut export, mut hasher) = (Export::begin(store).await?, DefaultHasher::new());
    hasher.write_i64(export.summary().revision);
    while let Some(chunk) = export.next().await? {
        chunk
            .pairs
            .iter()
            .for_each(|pair| hasher.write(&pair.encode_to_vec()));
    }
    Ok(hasher.finish())
}
