//! `godwit kv import`: writes the pairs of a JSON Lines file, in bounded memory.
//!
//! Of two lines with the same key the later one wins. Fields other than those of an export are ignored.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::path::Path;

use bytes::Bytes;
use client::Client;
use futures_util::future::join_all;
use serde::Deserialize;

use super::VerbError;
use super::bulk::{IN_FLIGHT_MAX, Progress};
use super::input::{self, Octets, STDIN};
use super::kv::failed_write;
use super::text::{abridged, counted};
use crate::cli::ImportArgs;
use crate::output::notice;

/// Fits the largest value of any cluster, with every byte written as `\u0000`.
const LINE_BYTES_MAX: usize = 288 << 20;
const BATCH_BYTES_MAX: usize = 4 << 20;

#[derive(Deserialize)]
struct Record {
    key: Octets,
    value: Octets,
    lease: Option<serde_json::Number>,
}

#[derive(Debug, thiserror::Error)]
enum LineError {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error("longer than the limit of {LINE_BYTES_MAX} bytes")]
    TooLong,
    #[error("the input is compressed; pipe it through zcat or zstdcat")]
    Compressed,
    #[error("expected one JSON object per line, with \"key\" and \"value\"")]
    NotAnObject,
    #[error("{}", .0.to_string().replace(" at line 1 column ", " at column "))]
    Json(#[from] serde_json::Error),
    #[error("a key must not be empty")]
    EmptyKey,
}

struct Records<'a> {
    path: &'a Path,
    input: Box<dyn BufRead + Send>,
    line: u64,
    /// Whether the last line ended with CR, so that an LF after it ends no line.
    follows_cr: bool,
}

impl<'a> Records<'a> {
    fn open(path: &'a Path) -> Result<Self, VerbError> {
        let input = input::open(path).map_err(VerbError::in_file(path))?;
        Ok(Self {
            path,
            input,
            line: 0,
            follows_cr: false,
        })
    }

    fn next(&mut self) -> Result<Option<Record>, VerbError> {
        self.parse_next().map_err(|error| VerbError::Document {
            path: self.path.to_owned(),
            reason: format!("line {}: {error}", self.line),
        })
    }

    /// The next line with its end, which is LF, CR LF or CR.
    fn read_line(&mut self) -> Result<Option<Vec<u8>>, LineError> {
        if self.follows_cr && self.input.fill_buf()?.starts_with(b"\n") {
            self.input.consume(1);
        }
        let mut line = Vec::new();
        loop {
            let buffer = self.input.fill_buf()?;
            let end = buffer.iter().position(|byte| matches!(byte, b'\n' | b'\r'));
            let length = end.map_or(buffer.len(), |end| end + 1);
            line.extend_from_slice(&buffer[..length]);
            self.input.consume(length);
            if line.len() > LINE_BYTES_MAX {
                return Err(LineError::TooLong);
            }
            if end.is_some() || length == 0 {
                self.follows_cr = line.ends_with(b"\r");
                return Ok((!line.is_empty()).then_some(line));
            }
        }
    }

    fn parse_next(&mut self) -> Result<Option<Record>, LineError> {
        loop {
            self.line += 1;
            let Some(line) = self.read_line()? else {
                return Ok(None);
            };
            let line = input::without_bom(&line).trim_ascii_end();
            let record: Record = match line.trim_ascii_start() {
                [] => continue,
                [b'{', ..] => serde_json::from_slice(line)?,
                [0x1f, 0x8b, ..] | [0x28, 0xb5, 0x2f, 0xfd, ..] => return Err(LineError::Compressed),
                _ => return Err(LineError::NotAnObject),
            };
            return if record.key.0.is_empty() {
                Err(LineError::EmptyKey)
            } else {
                Ok(Some(record))
            };
        }
    }
}

/// Checks the syntax of a regular file before anything is written. A pipe can be read only once.
pub(super) fn check(path: &Path) -> Result<(), VerbError> {
    if path != Path::new(STDIN) && path.metadata().map_err(VerbError::in_file(path))?.is_file() {
        let mut records = Records::open(path)?;
        while records.next()?.is_some() {}
    }
    Ok(())
}

/// Returns the number of lines written.
pub(super) async fn import(client: &Client, args: &ImportArgs) -> Result<u64, VerbError> {
    let mut records = Records::open(&args.file)?;
    let mut batch = Batch {
        client,
        pairs: BTreeMap::new(),
        bytes: 0,
        progress: Progress::new("imported"),
    };
    let mut leased = 0;
    while let Some(record) = records
        .next()
        .map_err(|error| batch.progress.interrupted(error))?
    {
        let is_leased = record.lease.as_ref().is_some_and(|id| id.as_u64() != Some(0));
        leased += u64::from(is_leased);
        if !(is_leased && args.skip_leased) {
            batch.push(records.line, record).await?;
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
    pairs: BTreeMap<Bytes, (u64, Bytes)>,
    bytes: usize,
    progress: Progress,
}

impl Batch<'_> {
    async fn push(&mut self, line: u64, record: Record) -> Result<(), VerbError> {
        let (key, value) = (record.key.0, record.value.0);
        if self.pairs.len() >= IN_FLIGHT_MAX || self.bytes >= BATCH_BYTES_MAX || self.pairs.contains_key(&key)
        {
            self.write().await?;
        }
        self.bytes += key.len() + value.len();
        self.pairs.insert(key, (line, value));
        Ok(())
    }

    async fn write(&mut self) -> Result<(), VerbError> {
        let client = self.client;
        self.bytes = 0;
        let puts = std::mem::take(&mut self.pairs)
            .into_iter()
            .map(|(key, (line, value))| async move {
                client
                    .put(key.clone(), value)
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
