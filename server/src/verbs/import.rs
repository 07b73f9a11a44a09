//! `godwit kv import`: writes the pairs of CSV or JSON Lines, in bounded memory.
//!
//! Of two lines with the same key the later one wins.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use client::{Client, Expiry};
use futures_util::future::join_all;
use ml::table::Reporter;

use super::VerbError;
use super::bulk::{IN_FLIGHT_MAX, Progress};
use super::import_rows::{Record, Records};
use super::input::STDIN;
use super::kv::failed_write;
use super::text::{abridged, counted};
use crate::cli::ImportArgs;
use crate::output::notice;

const BATCH_BYTES_MAX: usize = 4 << 20;

/// Checks the syntax of a regular file before anything is written. A pipe can be read only once.
pub(super) fn check(args: &ImportArgs) -> Result<(), VerbError> {
    let path = &args.file;
    if path != Path::new(STDIN) && path.metadata().map_err(VerbError::in_file(path))?.is_file() {
        let mut records = Records::open(args, Reporter::silent())?;
        while records.next()?.is_some() {}
    }
    Ok(())
}

/// Returns the number of lines written.
pub(super) async fn import(client: &Client, args: &ImportArgs) -> Result<u64, VerbError> {
    let mut records = Records::open(args, Reporter::stderr())?;
    let mut batch = Batch {
        client,
        pairs: BTreeMap::new(),
        bytes: 0,
        progress: Progress::new("imported", "row"),
    };
    let mut leased = 0;
    while let Some(record) = records
        .next()
        .map_err(|error| batch.progress.interrupted(error))?
    {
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

/// Values of distinct keys with their line numbers, to be written concurrently.
struct Batch<'a> {
    client: &'a Client,
    pairs: BTreeMap<Bytes, (u64, Bytes, Expiry)>,
    bytes: usize,
    progress: Progress,
}

impl Batch<'_> {
    async fn push(&mut self, record: Record) -> Result<(), VerbError> {
        let Record {
            line,
            key,
            value,
            expiry,
            ..
        } = record;
        if self.pairs.len() >= IN_FLIGHT_MAX || self.bytes >= BATCH_BYTES_MAX || self.pairs.contains_key(&key)
        {
            self.write().await?;
        }
        self.bytes += key.len() + value.len();
        self.pairs.insert(key, (line, value, expiry));
        Ok(())
    }

    async fn write(&mut self) -> Result<(), VerbError> {
        let client = self.client;
        self.bytes = 0;
        let puts =
            std::mem::take(&mut self.pairs)
                .into_iter()
                .map(|(key, (line, value, expiry))| async move {
                    client
                        .put_with_ttl(key.clone(), value, expiry)
                        .await
                        .map_err(|error| (line, key, error))
                });
        let results = join_all(puts).await;
        self.progress.add(results.iter().flatten().count() as u64);
        let Some((line, key, error)) = results
            .into_iter()
            .filter_map(Result::err)
            .min_by_key(|(line, ..)| *line)
        else {
            return Ok(());
        };
        let key = format!("{} (line {line})", abridged(&key));
        Err(self.progress.interrupted(failed_write(key, error)))
    }
}
