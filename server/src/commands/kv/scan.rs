//! `godwit kv scan`: prints pairs as they arrive, in bounded memory.

use std::io::Write;
use std::time::{Duration, Instant};

use client::{Client, KeyRange, KeyValue, Snapshot, SnapshotToken};
use futures_util::stream::LocalBoxStream;
use futures_util::{StreamExt, TryStreamExt};

use super::command::unread;
use super::entity::{self, Access, Order};
use super::flags::ScanArgs;
use super::pairs::pair_document;
use crate::VerbError;
use crate::output::{notice, to_stderr};
use crate::text::{self, counted, escaped, octets};

/// Output is held back up to this size, so that a short scan that fails prints nothing.
const BUFFER_BYTES: usize = 1 << 20;

type Pairs<'a> = LocalBoxStream<'a, Result<KeyValue, VerbError>>;

/// A scan and the form of its output.
pub(crate) struct Scanner {
    pub(crate) args: ScanArgs,
    pub(crate) entity: Option<String>,
    pub(crate) access: Access,
    pub(crate) range: KeyRange,
    pub(crate) json: bool,
    pub(crate) deadline: Duration,
}

impl Scanner {
    /// Of the deadline, `left` remains. Time spent waiting for the reader of `out` does not count, and a
    /// scan without a limit has a deadline for each page only.
    pub(crate) async fn print(
        &self,
        client: &Client,
        left: Duration,
        out: &mut dyn Write,
    ) -> Result<(), VerbError> {
        let (limit, mut left) = match self.args.limit {
            0 => (usize::MAX, Duration::MAX),
            limit => (usize::try_from(limit).unwrap_or(usize::MAX), left),
        };
        let started = Instant::now();
        // One more than is shown, to learn whether there are more.
        let (mut scan, token) = self.begin(client, limit.saturating_add(1)).await?;
        left = left.saturating_sub(started.elapsed());
        let (mut buffer, mut shown) = (self.opening().to_owned(), 0);
        let next = loop {
            let started = Instant::now();
            let pair = tokio::time::timeout(left, scan.try_next()).await;
            left = left.saturating_sub(started.elapsed());
            match pair.map_err(|_| self.timed_out())?? {
                Some(pair) if shown < limit => buffer += &self.entry(shown, &pair),
                next => break next,
            }
            shown += 1;
            if buffer.len() >= BUFFER_BYTES {
                out.write_all(std::mem::take(&mut buffer).as_bytes())?;
            }
        };
        if self.json {
            let token = token.map_or_else(String::new, |(name, token)| format!(",\"{name}\":\"{token}\""));
            buffer += &format!("],\"more\":{}{token}}}\n", next.is_some());
        } else if let Some((name, token)) = token {
            to_stderr(&format!("{name} {token}"));
        }
        out.write_all(buffer.as_bytes())?;
        if let Some(next) = next.filter(|_| !self.json) {
            let (shown, next) = (counted(self.args.limit, "key"), text::quoted(&next.key));
            notice(format!(
                "stopped after {shown}; there are more, from {next}. --limit 0 prints all"
            ));
        }
        Ok(())
    }

    /// The scan, and the token to print with its name.
    async fn begin(
        &self,
        client: &Client,
        limit: usize,
    ) -> Result<(Pairs<'_>, Option<(&'static str, String)>), VerbError> {
        let Self { args, range, .. } = self;
        if let Some(name) = &self.entity {
            let order = if args.reverse {
                Order::Descending
            } else {
                Order::Ascending
            };
            if args.print_token {
                let listing =
                    entity::scan_with_token(client, (name.as_str(), self.access), range.clone(), order);
                let (pairs, token) = Box::pin(listing).await?;
                return Ok((pairs, Some(("resume_token", token.to_string()))));
            }
            return Ok((
                entity::scan(self.access.entity(client, name)?, range.clone(), order),
                None,
            ));
        }
        let unread = |error| unread(text::range(&range.start, &range.end), error);
        let snapshot = match &args.snapshot {
            Some(token) => Some(snapshot_at(client, token, range)?),
            None if args.print_snapshot => Some(client.snapshot(range.clone()).await.map_err(unread)?),
            None => None,
        };
        let scan = match (&snapshot, args.revision) {
            (Some(snapshot), _) => snapshot.scan(range.clone(), limit),
            (None, Some(revision)) => client.scan_at(range.clone(), limit, revision).map_err(unread)?,
            (None, None) => client.scan(range.clone(), limit),
        };
        let scan = if args.keys_only { scan.keys_only() } else { scan };
        let scan = if args.reverse { scan.reverse() } else { scan };
        Ok((
            scan.map_err(unread).boxed_local(),
            snapshot
                .filter(|_| args.print_snapshot)
                .map(|it| ("snapshot", it.token().to_string())),
        ))
    }

    fn opening(&self) -> &'static str {
        match (self.json, self.args.keys_only) {
            (false, _) => "",
            (true, true) => r#"{"keys":["#,
            (true, false) => r#"{"pairs":["#,
        }
    }

    fn entry(&self, position: usize, pair: &KeyValue) -> String {
        let comma = if position == 0 { "" } else { "," };
        match (self.json, self.args.keys_only) {
            (false, true) => format!("{}\n", escaped(&pair.key)),
            (false, false) => format!("{}\t{}\n", escaped(&pair.key), escaped(&pair.value)),
            (true, true) => format!("{comma}{}", octets(&pair.key)),
            (true, false) => format!("{comma}{}", pair_document(pair)),
        }
    }

    fn timed_out(&self) -> VerbError {
        VerbError::ScanDeadline {
            deadline_ms: u64::try_from(self.deadline.as_millis()).unwrap_or(u64::MAX),
        }
    }
}

pub(crate) fn snapshot_at(
    client: &Client,
    token: &SnapshotToken,
    range: &KeyRange,
) -> Result<Snapshot, VerbError> {
    client
        .snapshot_at(token, range.clone())
        .map_err(|error| unread(text::range(&range.start, &range.end), error.into()))
}
