//! `godwit kv import`: writes the pairs of CSV or JSON, in bounded memory.
//!
//! Of two lines with the same key the later one wins.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use bytes::Bytes;
use client::entity::EntityError;
use client::{Client, MutationError};
use futures_util::future::join_all;
use ml::table::Reporter;

use super::VerbError;
use super::bulk::{IN_FLIGHT_MAX, Progress};
use super::entity::Access;
use super::import_rows::{Record, Records};
use super::input::STDIN;
use super::kv::failed_write;
use super::text::{abridged, counted};
use crate::cli::ImportArgs;
use crate::output::notice;

const BATCH_BYTES_MAX: usize = 4 << 20;

/// Checks the syntax of a regular file before anything is written. A pipe can be read only once.
pub(super) fn check(entity: Option<&str>, args: &ImportArgs) -> Result<(), VerbError> {
    let path = &args.file;
    if path != Path::new(STDIN) && path.metadata().map_err(VerbError::in_file(path))?.is_file() {
        let mut records = Records::open(entity, args, Reporter::silent())?;
        while records.next()?.is_some() {}
    }
    Ok(())
}

/// Returns the number of lines written. With `entity`, nothing else is written to.
pub(super) async fn import(
    client: &Client,
    entity: Option<&str>,
    access: Access,
    args: &ImportArgs,
) -> Result<u64, VerbError> {
    let mut records = Records::open(entity, args, Reporter::stderr())?;
    let mut batch = Batch {
        client,
        access,
        pairs: BTreeMap::new(),
        bytes: 0,
        progress: Progress::new("imported", "row"),
    };
    let (mut leased, mut remarks) = (0, BTreeSet::new());
    while let Some(record) = records
        .next()
        .map_err(|error| batch.progress.interrupted(error))?
    {
        if let Some(remark) = record.remark.filter(|remark| remarks.insert(*remark)) {
            notice(format!("line {}: {remark}", record.line));
        }
        leased += u64::from(record.is_leased);
        if !(record.is_leased && args.skip_leased) {
            batch.push(record).await?;
        }
    }
    batch.write().await?;
    if leased > 0 {
        let fate = if args.skip_leased {
            "skipped"
        } else {
            "now permanent (see --skip-leased)"
        };
        notice(format!("{} with a lease: {fate}", counted(leased, "key")));
    }
    Ok(batch.progress.keys)
}

/// Records of distinct keys, to be written concurrently.
struct Batch<'a> {
    client: &'a Client,
    access: Access,
    /// By entity and key.
    pairs: BTreeMap<(Option<String>, Bytes), Record>,
    bytes: usize,
    progress: Progress,
}

impl Batch<'_> {
    async fn push(&mut self, record: Record) -> Result<(), VerbError> {
        let key = (record.entity.clone(), record.key.clone());
        if self.pairs.len() >= IN_FLIGHT_MAX || self.bytes >= BATCH_BYTES_MAX || self.pairs.contains_key(&key)
        {
            self.write().await?;
        }
        self.bytes += record.entity.as_ref().map_or(0, String::len) + record.key.len() + record.value.len();
        self.pairs.insert(key, record);
        Ok(())
    }

    /// One key of each entity goes first, since writes that create the same entity would conflict.
    async fn write(&mut self) -> Result<(), VerbError> {
        self.bytes = 0;
        let (pairs, mut seen) = (std::mem::take(&mut self.pairs), BTreeSet::new());
        let (first, rest): (Vec<_>, Vec<_>) = pairs
            .values()
            .partition(|record| record.entity.as_ref().is_none_or(|name| seen.insert(name)));
        for mut records in [first, rest] {
            records.sort_by_key(|record| record.line);
            let results = join_all(
                records
                    .into_iter()
                    .map(|record| put(self.client, self.access, record)),
            )
            .await;
            self.client.flush().await;
            self.progress.add(results.iter().flatten().count() as u64);
            if let Some(error) = results.into_iter().find_map(Result::err) {
                return Err(self.progress.interrupted(error));
            }
        }
        Ok(())
    }
}

async fn put(client: &Client, access: Access, record: &Record) -> Result<(), VerbError> {
    let (key, value) = (record.key.clone(), record.value.clone());
    let failed = |error| failed_write(format!("{} (line {})", abridged(&record.key), record.line), error);
    let Some(name) = &record.entity else {
        return client
            .put_with_ttl(key, value, client.restored_expiry(record.expiry))
            .await
            .map(drop)
            .map_err(failed);
    };
    let write = async {
        access
            .entity(client, name)?
            .put_with_ttl(key, value, client.restored_expiry(record.expiry))
            .await
    };
    Box::pin(write).await.map_err(|error| match error {
        EntityError::Write(error) => failed(error),
        EntityError::Invalid { message } => failed(MutationError::Invalid { message }),
        other => other.into(),
    })
}
