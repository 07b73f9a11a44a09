//! Count, export and delete a range of any size, a page at a time.

use std::collections::BTreeSet;
use std::future::ready;
use std::io::{BufWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use client::entity::layout::{self, KeyKind};
use client::{
    Action, ActionResult, Client, KeyRange, KeyValue, MutationError, ReadMode, SavingScan, Scan,
    SnapshotToken, Transaction,
};
use futures_util::{Stream, StreamExt, TryStreamExt};
use godwit_node::host::Shortage;
use serde_json::{Value, json};

use super::VerbError;
use super::kv::{failed_write, unread, unwritten};
use super::scan::snapshot_at;
use super::text::{self, counted, octets};
use crate::output::notice;

/// Concurrent writes, which the SDK batches into few log entries.
pub(super) const IN_FLIGHT_MAX: usize = 512;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Counts keys or rows, and reports the count while the work is long.
pub(super) struct Progress {
    action: &'static str,
    unit: &'static str,
    pub(super) keys: u64,
    reported: Instant,
}

impl Progress {
    pub(super) fn new(action: &'static str, unit: &'static str) -> Self {
        Self {
            action,
            unit,
            keys: 0,
            reported: Instant::now(),
        }
    }

    pub(super) fn add(&mut self, keys: u64) {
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

    pub(super) fn interrupted(&self, error: VerbError) -> VerbError {
        VerbError::Partial {
            action: self.action,
            unit: self.unit,
            keys: self.keys,
            source: Box::new(error),
        }
    }
}

pub(super) async fn count(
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
pub(super) async fn export(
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

pub(super) fn reads_stale(client: &Client) -> bool {
    matches!(client.read_mode(), ReadMode::Stale(_))
}

/// Prints the pairs of a scan of `range`, with an entity's keys under its name.
pub(super) async fn export_scan(
    client: &Client,
    range: &KeyRange,
    scan: Scan,
    out: &mut dyn Write,
) -> Result<u64, VerbError> {
    let failed = |error| unread(text::range(&range.start, &range.end), error);
    let (mut scan, mut out) = (SavingScan::new(client, scan), BufWriter::new(out));
    let (mut progress, collections) = (Progress::new("exported", "key"), client.collection_names());
    while let Some(pair) = scan
        .next()
        .await
        .map_err(|error| progress.interrupted(failed(error)))?
    {
        let stored =
            layout::parse(&pair.key).filter(|it| collections.iter().any(|name| name == it.collection));
        let line = match stored.map(|it| (format!("{}/{}", it.collection, it.id), it.kind)) {
            None => exported(None, &pair.key, &pair),
            Some((name, KeyKind::Data { key, .. })) => exported(Some(&name), key, &pair),
            Some((_, KeyKind::Locator | KeyKind::Marker { .. })) => continue,
        };
        writeln!(out, "{line}")?;
        progress.add(1);
    }
    out.flush()?;
    Ok(progress.keys)
}

/// A line of an export. An entity's line has no `key`, so that release 0.3 cannot import it as a plain key.
pub(super) fn exported(entity: Option<&str>, key: &[u8], pair: &KeyValue) -> Value {
    let mut line = match entity {
        Some(name) => json!({ "entity": name, "entity_key": octets(key) }),
        None => json!({ "key": octets(key) }),
    };
    line["value"] = octets(&pair.value);
    if pair.expires_at_ms != 0 {
        line["expires_at_ms"] = json!(pair.expires_at_ms);
    }
    if pair.lease != 0 {
        line["lease"] = json!(pair.lease);
        line["lease_text"] = json!(pair.lease.to_string());
    }
    line
}

/// Deletes a range, atomically if one transaction can. Returns the number of keys, which is unknown if the
/// reply to that transaction was lost and the retry was answered from the session table.
pub(super) async fn delete(client: &Client, range: &KeyRange) -> Result<Option<u64>, VerbError> {
    let (mut is_waiting, mut is_count_lost) = (false, false);
    loop {
        let deleted = client
            .transact(Transaction::new().then(Action::delete_range(range.clone())))
            .await;
        client.flush().await;
        let error = match deleted {
            Ok(done) => return Ok(keys_deleted(done.results).filter(|_| !is_count_lost)),
            // Too many keys, or too many for the free memory. A collection would stop the deletions partway.
            Err(MutationError::TooLarge { .. } | MutationError::Invalid { .. })
                if !overlaps_collection(client, range) =>
            {
                break;
            }
            Err(error) => error,
        };
        let lack = lack_of_memory(&error);
        is_count_lost |= matches!(error, MutationError::UnknownOutcome { .. });
        // An attempt that the deadline cut short does not name the lack, so one other failure is repeated.
        let was_waiting = std::mem::replace(&mut is_waiting, lack.is_some());
        match lack {
            Some(cause) => wait_for_memory(cause).await,
            None if was_waiting => {}
            None => return Err(failed_write(text::range(&range.start, &range.end), error)),
        }
    }
    let (mut progress, mut unsure) = (Progress::new("deleted", "key"), Unsure::default());
    // Each pass scans anew, since the wait may outlast the retention of the scan's revision.
    while let Some(cause) = delete_each(client, range, &mut progress, &mut unsure).await? {
        wait_for_memory(&cause).await;
    }
    Ok((!is_count_lost).then_some(progress.keys + unsure.0.len() as u64))
}

/// The keys whose deletion had an unknown outcome. One that no later pass finds was deleted by it.
#[derive(Default)]
struct Unsure(BTreeSet<Vec<u8>>);

impl Unsure {
    /// Takes the outcome of a deletion, which says whether the key existed. Returns whether to count the key now.
    fn note(&mut self, key: &[u8], outcome: Result<bool, &MutationError>) -> bool {
        match outcome {
            Ok(existed) => self.0.remove(key) || existed,
            Err(error) => {
                self.0.extend(error.is_outcome_unknown().then(|| key.to_vec()));
                false
            }
        }
    }
}

/// Deletes the keys one by one. Ends early, with the cause, if a host has no memory for more deletions.
async fn delete_each(
    client: &Client,
    range: &KeyRange,
    progress: &mut Progress,
    unsure: &mut Unsure,
) -> Result<Option<String>, VerbError> {
    let has_failed = AtomicBool::new(false);
    let pairs = pairs(client, range).take_while(|_| ready(!has_failed.load(Relaxed)));
    let deletions = pairs.map_ok(|pair| {
        // A slice would keep the page's values in memory.
        let key = pair.key.to_vec();
        async move { Ok::<_, VerbError>((client.delete(key.clone()).await, key)) }
    });
    let mut deletions = deletions.try_buffer_unordered(IN_FLIGHT_MAX);
    let (mut lack, mut failure) = (None, None);
    while let Some((deleted, key)) = deletions
        .try_next()
        .await
        .map_err(|error| progress.interrupted(error))?
    {
        progress.add(unsure.note(&key, deleted.as_ref().map(|it| it.existed)).into());
        if let Err(error) = deleted {
            has_failed.store(true, Relaxed);
            lack = lack.or_else(|| lack_of_memory(&error).map(str::to_owned));
            failure = failure.or_else(|| Some(unwritten(&key, error)));
        }
    }
    // A deletion whose last attempt was cut short does not name the lack. The next pass repeats any other failure.
    match failure {
        Some(error) if lack.is_none() => Err(progress.interrupted(error)),
        _ => Ok(lack),
    }
}

/// The cause, if a host refused a write for its memory until the deadline.
pub(super) fn lack_of_memory(error: &MutationError) -> Option<&str> {
    match error {
        MutationError::Deadline { cause, .. }
        | MutationError::Unavailable { cause, .. }
        | MutationError::UnknownOutcome { cause, .. } => {
            cause.contains(Shortage::SETTING).then_some(cause.as_str())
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

fn pairs(client: &Client, range: &KeyRange) -> impl Stream<Item = Result<KeyValue, VerbError>> + Unpin {
    client
        .scan_keys(range.clone(), usize::MAX)
        .map_err(|error| unread(text::range(&range.start, &range.end), error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_whose_deletion_had_an_unknown_outcome_counts_once() {
        let lost = MutationError::UnknownOutcome {
            attempts: 1,
            cause: String::new(),
        };
        let mut unsure = Unsure::default();
        for key in ["gone", "kept", "late"] {
            assert!(!unsure.note(key.as_bytes(), Err(&lost)));
        }
        assert!(unsure.note(b"kept", Ok(true)) && unsure.note(b"late", Ok(false)));
        assert!(!unsure.note(b"deleted by another", Ok(false)));
        assert_eq!(Vec::from_iter(unsure.0), [b"gone".to_vec()]);
    }
}
