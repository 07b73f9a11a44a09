//! Count, export and delete a range of any size, a page at a time.

use std::io::{BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::entity::layout::{self, KeyKind};
use client::{
    Action, ActionResult, Client, KeyRange, KeyValue, MutationError, ReadMode, SavingScan, Scan,
    SnapshotToken, Transaction,
};
use futures_util::{TryStreamExt, stream};
use serde::Serialize;

use super::command::{failed_write, unread, unwritten};
use super::scan::snapshot_at;
use crate::VerbError;
use crate::output::notice;
use crate::text::{self, Octets, counted};

/// Pages of keys that are deleted at once.
const PAGES_IN_FLIGHT: usize = 4;
/// What a pipe holds.
const EXPORT_BUFFER_BYTES: usize = 64 << 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Counts keys or rows, and reports the count while the work is long.
pub(crate) struct Progress {
    action: &'static str,
    unit: &'static str,
    pub(crate) keys: u64,
    reported: Instant,
}

impl Progress {
    pub(crate) fn new(action: &'static str, unit: &'static str) -> Self {
        Self {
            action,
            unit,
            keys: 0,
            reported: Instant::now(),
        }
    }

    pub(crate) fn add(&mut self, keys: u64) {
        self.keys += keys;
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            notice(format!(
                "{} {} so far",
                self.action,
                counted(self.keys, self.unit)
            ));
        }
    }

    pub(crate) fn interrupted(&self, error: VerbError) -> VerbError {
        VerbError::Partial {
            action: self.action,
            unit: self.unit,
            keys: self.keys,
            source: Box::new(error),
        }
    }
}

pub(crate) async fn count(
    client: &Client,
    range: &KeyRange,
    token: Option<SnapshotToken>,
) -> Result<u64, VerbError> {
    let counted = match token {
        Some(token) => snapshot_at(client, &token, range)?.count(range.clone()).await,
        None => client.count(range.clone()).await,
    };
    counted.map_err(|error| unread(text::range(&range.start, &range.end), error))
}

/// Exports one instant: that of `token`, or else one during the call. Stale reads take no snapshot, and need no leader.
pub(crate) async fn export(
    client: &Client,
    range: &KeyRange,
    token: Option<SnapshotToken>,
    out: &mut dyn Write,
) -> Result<u64, VerbError> {
    let scan = match &token {
        Some(token) => snapshot_at(client, token, range)?.scan(range.clone(), usize::MAX),
        None if reads_stale(client) => client.scan(range.clone(), usize::MAX),
        None => {
            let snapshot = client.snapshot(range.clone()).await;
            let snapshot = snapshot.map_err(|error| unread(text::range(&range.start, &range.end), error))?;
            snapshot.scan(range.clone(), usize::MAX)
        }
    };
    export_scan(client, range, scan, out).await
}

pub(crate) fn reads_stale(client: &Client) -> bool {
    matches!(client.read_mode(), ReadMode::Stale(_))
}

/// Prints the pairs of a scan of `range`, with an entity's keys under its name.
pub(crate) async fn export_scan(
    client: &Client,
    range: &KeyRange,
    scan: Scan,
    out: &mut dyn Write,
) -> Result<u64, VerbError> {
    let failed = |error| unread(text::range(&range.start, &range.end), error);
    let (mut scan, mut out) = (
        SavingScan::new(client, scan),
        BufWriter::with_capacity(EXPORT_BUFFER_BYTES, out),
    );
    let (mut progress, collections) = (Progress::new("exported", "key"), client.collection_names());
    while let Some(pair) = scan
        .next()
        .await
        .map_err(|error| progress.interrupted(failed(error)))?
    {
        let stored =
            layout::parse(&pair.key).filter(|it| collections.iter().any(|name| name == it.collection));
        match stored.map(|it| (format!("{}/{}", it.collection, it.id), it.kind)) {
            None => write_line(&mut out, None, &pair.key, &pair)?,
            Some((name, KeyKind::Data { key, .. })) => write_line(&mut out, Some(&name), key, &pair)?,
            Some((_, KeyKind::Locator | KeyKind::Marker { .. })) => continue,
        }
        progress.add(1);
    }
    out.flush()?;
    Ok(progress.keys)
}

/// A line of an export. An entity's line has no `key`, so that release 0.3 cannot import it as a plain key.
#[derive(Serialize)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    entity: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entity_key: Option<Octets<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Octets<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_text: Option<String>,
    value: Octets<'a>,
}

pub(crate) fn write_line(
    mut out: impl Write,
    entity: Option<&str>,
    key: &[u8],
    pair: &KeyValue,
) -> std::io::Result<()> {
    let lease = text::nonzero(pair.lease);
    let line = Line {
        entity,
        entity_key: entity.map(|_| Octets::of(key)),
        expires_at_ms: text::nonzero(pair.expires_at_ms),
        key: entity.is_none().then(|| Octets::of(key)),
        lease,
        lease_text: lease.map(|lease| lease.to_string()),
        value: Octets::of(&pair.value),
    };
    serde_json::to_writer(&mut out, &line)?;
    out.write_all(b"\n")
}

/// Deletes a range, atomically if one transaction can. Returns the number of keys, unless a reply was lost.
pub(crate) async fn delete(client: &Client, range: &KeyRange) -> Result<Option<u64>, VerbError> {
    let (mut is_waiting, mut tally) = (false, Tally::new());
    loop {
        let refusals = client.memory_refusals();
        let deleted = client
            .transact(Transaction::new().then(Action::delete_range(range.clone())))
            .await;
        client.flush().await;
        let error = match deleted {
            Ok(done) => {
                tally.note(Ok(keys_deleted(done.results)));
                return Ok(tally.total());
            }
            // A collection would stop the deletions partway.
            Err(error) if is_too_much(&error) && !overlaps_collection(client, range) => break,
            Err(error) => error,
        };
        let lack = lack_of_memory(&error, client.memory_refusals() > refusals);
        tally.note(Err(&error));
        // A host that lacks memory may answer no attempt at all, so one other failure is repeated.
        let was_waiting = std::mem::replace(&mut is_waiting, lack.is_some());
        match lack {
            Some(cause) => wait_for_memory(cause).await,
            None if was_waiting => {}
            None => return Err(failed_write(text::range(&range.start, &range.end), error)),
        }
    }
    // Each pass scans anew, since the wait may outlast the retention of the scan's revision.
    while let Some(cause) = delete_pages(client, range, &mut tally).await? {
        wait_for_memory(&cause).await;
    }
    client.flush().await;
    Ok(tally.total())
}

/// The keys that the hosts have reported as deleted.
struct Tally {
    progress: Progress,
    /// Whether no request can have deleted keys without reporting them.
    is_exact: bool,
}

impl Tally {
    fn new() -> Self {
        Self {
            progress: Progress::new("deleted", "key"),
            is_exact: true,
        }
    }

    /// Takes the outcome of one request. A retry that the session table has answered has no number.
    fn note(&mut self, outcome: Result<Option<u64>, &MutationError>) {
        match outcome {
            Ok(Some(keys)) => self.progress.add(keys),
            Err(error) if !error.is_outcome_unknown() => {}
            Ok(None) | Err(_) => {
                if std::mem::take(&mut self.is_exact) {
                    notice("a reply was lost, so more keys may be deleted than are counted");
                }
            }
        }
    }

    fn total(&self) -> Option<u64> {
        self.is_exact.then_some(self.progress.keys)
    }
}

/// Deletes the keys a page at a time. Ends early, with the cause, if a host has no memory for more deletions.
async fn delete_pages(
    client: &Client,
    range: &KeyRange,
    tally: &mut Tally,
) -> Result<Option<String>, VerbError> {
    let (has_failed, refusals) = (&AtomicBool::new(false), client.memory_refusals());
    let pages = stream::try_unfold(
        Some(client.scan_keys(range.clone(), usize::MAX)),
        |scan| async move {
            let Some(mut scan) = scan.filter(|_| !has_failed.load(Relaxed)) else {
                return Ok(None);
            };
            let page = scan.next_page().await;
            let page = page.map_err(|error| unread(text::range(&range.start, &range.end), error))?;
            let keys = Vec::from_iter(page.pairs.into_iter().map(|pair| pair.key));
            Ok(Some((keys, (!page.next.is_empty()).then_some(scan))))
        },
    );
    let deletions = pages.map_ok(|keys| async move { Ok(delete_page(client, &keys).await) });
    let mut deletions = Box::pin(deletions.try_buffer_unordered(PAGES_IN_FLIGHT));
    let (mut lack, mut failure) = (None, None);
    while let Some(parts) = deletions
        .try_next()
        .await
        .map_err(|error| tally.progress.interrupted(error))?
    {
        for (first, deleted) in parts {
            tally.note(deleted.as_ref().copied());
            if let Err(error) = deleted {
                has_failed.store(true, Relaxed);
                let was_refused = client.memory_refusals() > refusals;
                lack = lack.or_else(|| lack_of_memory(&error, was_refused).map(str::to_owned));
                failure = failure.or_else(|| Some(unwritten(&first, error)));
            }
        }
    }
    // The next pass repeats any other failure.
    match failure {
        Some(error) if lack.is_none() => Err(tally.progress.interrupted(error)),
        _ => Ok(lack),
    }
}

/// Deletes adjacent keys in as few parts as the hosts take. Returns each part's first key and outcome, up to
/// the first failure.
async fn delete_page(
    client: &Client,
    mut rest: &[Bytes],
) -> Vec<(Bytes, Result<Option<u64>, MutationError>)> {
    let (mut parts, mut length) = (Vec::new(), rest.len());
    while !rest.is_empty() {
        let (keys, later) = rest.split_at(length.min(rest.len()));
        let deleted = delete_adjacent(client, keys).await;
        if keys.len() > 1 && deleted.as_ref().is_err_and(is_too_much) {
            length = keys.len() / 2;
            continue;
        }
        rest = if deleted.is_ok() { later } else { &[] };
        parts.push((keys[0].clone(), deleted));
    }
    parts
}

/// A single key is never refused as too many. `None`: the reply with the number of keys was lost.
async fn delete_adjacent(client: &Client, keys: &[Bytes]) -> Result<Option<u64>, MutationError> {
    match keys {
        [] => Ok(Some(0)),
        [key] => Ok(Some(client.delete(key.clone()).await?.existed.into())),
        [first, .., last] => {
            let deletion =
                Transaction::new().then(Action::delete_range(KeyRange::of(&first[..]..=&last[..])));
            Ok(keys_deleted(client.transact(deletion).await?.results))
        }
    }
}

/// Whether a range has too many keys for one transaction, or for the free memory.
fn is_too_much(error: &MutationError) -> bool {
    matches!(
        error,
        MutationError::TooLarge { .. } | MutationError::Invalid { .. }
    )
}

/// The cause, if a write has failed for lack of memory. After an unanswered attempt its error cannot say so.
/// Then `was_refused` decides: whether a host has refused any attempt for memory meanwhile.
pub(crate) fn lack_of_memory(error: &MutationError, was_refused: bool) -> Option<&str> {
    match error {
        MutationError::NoMemory { message } => Some(message),
        _ if was_refused && error.is_outcome_unknown() => {
            Some("a host has too little for the write (limits.memory_bytes_max)")
        }
        _ => None,
    }
}

/// Deleted keys stay in memory for the retention period, so a large deletion may have to wait for that.
async fn wait_for_memory(cause: &str) {
    notice(format!("waiting for memory: {}", text::escaped(cause.as_bytes())));
    tokio::time::sleep(PROGRESS_INTERVAL).await;
}

fn keys_deleted(results: Option<Vec<ActionResult>>) -> Option<u64> {
    match results?[..] {
        [ActionResult::RangeDeleted { keys }] => Some(keys),
        _ => None,
    }
}

fn overlaps_collection(client: &Client, range: &KeyRange) -> bool {
    let mut prefixes = client.collection_names().into_iter().map(|name| name + "/");
    prefixes.any(|prefix| range.contains(prefix.as_bytes()) || range.start.starts_with(prefix.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unanswered_attempt_does_not_hide_a_lack_of_memory() {
        let unanswered = MutationError::UnknownOutcome {
            attempts: 9,
            cause: String::new(),
        };
        let invalid = MutationError::Invalid {
            message: String::new(),
        };
        assert!(lack_of_memory(&unanswered, true).is_some());
        assert_eq!(lack_of_memory(&unanswered, false), None);
        assert_eq!(lack_of_memory(&invalid, true), None);
    }

    #[test]
    fn a_sum_is_given_only_if_no_reply_was_lost() {
        let (attempts, cause) = (1, String::new);
        let total = |outcome| {
            let mut tally = Tally::new();
            for outcome in [Ok(Some(2)), outcome, Ok(Some(3))] {
                tally.note(outcome);
            }
            tally.total()
        };
        let refused = MutationError::Deadline {
            attempts,
            cause: cause(),
        };
        let unanswered = MutationError::UnknownOutcome {
            attempts,
            cause: cause(),
        };
        let forgotten = MutationError::SessionExpired {
            attempts,
            cause: cause(),
        };
        assert_eq!([total(Ok(Some(1))), total(Err(&refused))], [Some(6), Some(5)]);
        assert_eq!(
            [Ok(None), Err(&unanswered), Err(&forgotten)].map(total),
            [None; 3]
        );
    }
}
