//! `godwit keyspace import`.

use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use client::tls::{Files, KeyPairFiles, TlsConnector};
use godwit_etcd::admin::Admin;
use godwit_etcd::copy::{Existing, Export, Loader, Summary, snapshot, summarize};
use godwit_etcd::{Client, Endpoint, Status, pb};
use placement::Keyspace;
use serde_json::json;

use super::KeyspaceError;
use super::manage::Output;
use super::progress::Progress;
use crate::cli::KeyspaceImportArgs;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REVISIONS_SKIPPED: i64 = 1_000_000_000;

/// What a copy holds.
pub(super) struct Copied {
    pub(super) summary: Summary,
    pub(super) leases: usize,
}

pub(super) async fn import(admin: &Admin, args: &KeyspaceImportArgs) -> Result<Output, KeyspaceError> {
    let (
        Copied {
            summary: Summary { revision, keys },
            leases,
        },
        missed,
    ) = match &args.snapshot {
        Some(path) => (from_snapshot(admin, args, path).await?, None),
        None => from_etcd(admin, args).await?,
    };
    if let Some(missed @ 1..) = missed {
        crate::output::to_stderr(&format!(
            "warning: etcd has gone on by {missed} revisions, which the copy lacks. Before switching clients \
             over, stop its writers and import again with --replace"
        ));
    }
    warn_if_full(admin, &args.name).await;
    let name = &args.name;
    Ok((
        json!({ "name": name, "revision": revision, "keys": keys, "leases": leases, "revisions_missed": missed }),
        format!(
            "imported and verified {keys} keys and {leases} leases; keyspace {name} is at revision {revision}"
        ),
    ))
}

async fn warn_if_full(admin: &Admin, name: &str) {
    if let Ok(Some(keyspace)) = admin.find(name).await
        && let Ok(status) = admin.open(keyspace.shard).call(pb::StatusRequest {}).await
        && status.db_size_in_use.cast_unsigned() >= keyspace.settings.quota_bytes
    {
        crate::output::notice(
            "warning: the copy is over its quota; raise it with `godwit keyspace update --quota-bytes`",
        );
    }
}

/// Flags win over the settings of an existing target, and those over `fallback`.
async fn begin(
    admin: &Admin,
    args: &KeyspaceImportArgs,
    fallback: Keyspace,
    revision: i64,
) -> Result<Loader, KeyspaceError> {
    let base = admin
        .find(&args.name)
        .await?
        .map_or(fallback, |target| target.settings);
    let settings = args.settings.over(Keyspace {
        name: args.name.clone(),
        ..base
    });
    let existing = if args.replace {
        Existing::Replace
    } else {
        Existing::Refuse
    };
    Loader::begin(admin, settings, revision, existing)
        .await
        .map_err(KeyspaceError::suggesting("--replace"))
}

/// Also returns how many revisions etcd made meanwhile, if it still answers.
async fn from_etcd(admin: &Admin, args: &KeyspaceImportArgs) -> Result<(Copied, Option<i64>), KeyspaceError> {
    let unreadable = |status| KeyspaceError::Source {
        what: format!("etcd at {}", args.from.join(", ")),
        status,
    };
    let etcd = connect_to_etcd(args).await.map_err(unreadable)?;
    let mut export = Export::begin(etcd.clone()).await.map_err(unreadable)?;
    let Summary { revision, keys } = export.summary();
    let loader = begin(admin, args, Keyspace::named(&args.name), revision).await?;
    let copied = load(loader, &args.name, keys, async || {
        export.next().await.map_err(unreadable)
    })
    .await?;
    Ok((
        copied,
        summarize(&etcd).await.ok().map(|now| now.revision - revision),
    ))
}

fn source(args: &KeyspaceImportArgs, address: &str) -> Result<Client, Box<dyn std::error::Error>> {
    let secure = address.strip_prefix("https://");
    match args.cacert.clone() {
        None if secure.is_some() => Err("TLS needs --cacert".into()),
        None => Ok(Client::new(address)?),
        Some(ca) => {
            let own = args
                .cert
                .clone()
                .zip(args.key.clone())
                .map(|(certificate, key)| KeyPairFiles { certificate, key });
            let tls = TlsConnector::new(Files { ca, own })?.for_grpc();
            Ok(Client::with_connector(
                secure.unwrap_or(address),
                std::sync::Arc::new(tls),
            )?)
        }
    }
}

async fn connect_to_etcd(args: &KeyspaceImportArgs) -> Result<Client, Status> {
    let timed_out = || Status::unavailable(format!("no answer within {CONNECT_TIMEOUT:?}"));
    let mut last = timed_out();
    for address in &args.from {
        let connecting = async {
            let mut etcd =
                source(args, address).map_err(|error| Status::invalid_argument(error.to_string()))?;
            if let Some(user) = &args.user {
                let (name, password) = user.split_once(':').unwrap_or((user, ""));
                etcd.log_in(name, password).await?;
            }
            summarize(&etcd).await.map(|_| etcd)
        };
        last = match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(etcd)) => return Ok(etcd),
            Ok(Err(status)) => status,
            Err(_) => timed_out(),
        };
    }
    Err(last)
}

async fn from_snapshot(
    admin: &Admin,
    args: &KeyspaceImportArgs,
    path: &Path,
) -> Result<Copied, KeyspaceError> {
    let mut file = snapshot::Reader::open(path).map_err(in_file(path))?;
    let loader = begin(
        admin,
        args,
        file.settings.clone(),
        revision_after_restore(file.summary),
    )
    .await?;
    load(loader, &args.name, file.summary.keys, async || {
        file.next_chunk().map_err(in_file(path))
    })
    .await
}

pub(super) fn in_file(path: &Path) -> impl Fn(snapshot::ReadError) -> KeyspaceError {
    move |source| KeyspaceError::Snapshot {
        path: path.to_owned(),
        source,
    }
}

/// Above every revision that clients have seen since the snapshot, also from an earlier restore of it: no
/// keyspace makes a revision per microsecond. The result fits a double until the year 2255.
pub(super) fn revision_after_restore(snapshot: Summary) -> i64 {
    let micros = i64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_micros()).unwrap_or(0);
    match snapshot.revision < micros {
        true => micros,
        // The clock is wrong.
        false => snapshot.revision.saturating_add(REVISIONS_SKIPPED),
    }
}

/// Fills, verifies and publishes a keyspace.
pub(super) async fn load(
    mut loader: Loader,
    name: &str,
    keys: u64,
    mut next: impl AsyncFnMut() -> Result<Option<pb::Load>, KeyspaceError>,
) -> Result<Copied, KeyspaceError> {
    let verified = async {
        let mut progress = Progress::new(format!("keyspace {name}: copied"), keys);
        while let Some(chunk) = next().await? {
            let count = chunk.pairs.len() as u64;
            loader.push(chunk).await?;
            progress.add(count);
        }
        let mut progress = Progress::new(format!("keyspace {name}: verified"), keys);
        Ok(loader.verify(|count| progress.add(count)).await?)
    };
    match Box::pin(verified).await {
        Ok(summary) => {
            loader.publish().await?;
            Ok(Copied {
                summary,
                leases: loader.leases(),
            })
        }
        Err(error) => {
            // Failing that, the next attempt drops it.
            drop(loader.discard().await);
            Err(error)
        }
    }
}
