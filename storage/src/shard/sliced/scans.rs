//! The scans of a transaction, selected in slices after it has taken effect.
//!
//! A list changes a key at most once. So a scan saw the keys that earlier actions put as they are now, none that they
//! delete, and all others as they were before the transaction.

use super::{Stepper, stride};
use crate::shard::command::{Act, KeyRun, Scan};
use crate::shard::{Acted, KeyValue, Outcome, OutcomeKind, ReadError, ShardStore};
use crate::slice::BYTES_MAX;

/// What a transaction has left for its scans.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeferredScans {
    /// The list that was taken.
    pub(in crate::shard) acts: Vec<Act>,
    /// The revision before it.
    pub(in crate::shard) before: u64,
    /// What they may still return.
    pub(in crate::shard) bytes: u64,
}

impl ShardStore {
    /// Puts in the results of the scans, with their values.
    pub(super) async fn select_scans(
        &self,
        stepper: &Stepper,
        mut deferred: DeferredScans,
        outcome: &mut Outcome,
    ) -> Result<(), ReadError> {
        let OutcomeKind::Transacted {
            acted: Some(acted), ..
        } = &mut outcome.kind
        else {
            return Ok(());
        };
        let (mut written, now) = (Vec::<(KeyRun, Option<u64>)>::new(), outcome.revision);
        for (act, result) in deferred.acts.iter().zip(acted) {
            match act {
                Act::Get(_) => {}
                // It follows all other actions.
                _ if act.is_append() => {}
                Act::Scan(scan) => {
                    written.sort_by(|one, other| one.0.start.cmp(&other.0.start));
                    let parts = parts_of(&act.keys(), &written, deferred.before);
                    *result = self
                        .select_scan(stepper, scan, parts, &mut deferred.bytes)
                        .await?;
                }
                Act::Put(_) => written.push((act.keys(), Some(now))),
                Act::Delete(_) | Act::DeleteRange(_) => written.push((act.keys(), None)),
            }
        }
        Ok(())
    }

    async fn select_scan(
        &self,
        stepper: &Stepper,
        scan: &Scan,
        parts: Vec<(KeyRun, u64)>,
        bytes: &mut u64,
    ) -> Result<Acted, ReadError> {
        let (limit, mut pairs) = (self.shared.read().state.scan_limit(scan), Vec::new());
        let size = |pair: &KeyValue| pair.key.len() + pair.value.len();
        for (span, revision) in parts {
            let mut next = Some(span.start.clone());
            while let Some(start) = next {
                let wanted = (limit - pairs.len()).saturating_add(1).min(stride());
                let bytes_max = (*bytes).min(BYTES_MAX as u64) as usize;
                let page = self.scan_at(&start, span.limit(), wanted, bytes_max, revision)?;
                let page_bytes: usize = page.pairs.iter().map(size).sum();
                stepper.count(page.pairs.len(), page_bytes).await;
                for pair in page.pairs {
                    let (true, Some(left)) = (pairs.len() < limit, bytes.checked_sub(size(&pair) as u64))
                    else {
                        let next = Some(pair.key);
                        return Ok(Acted::Scanned { pairs, next });
                    };
                    *bytes = left;
                    pairs.push(pair);
                }
                next = page.next;
            }
        }
        Ok(Acted::Scanned { pairs, next: None })
    }
}

/// Cuts a scan's range at the ascending `written` spans. Each comes with the revision at which it is read, if it is.
fn parts_of(range: &KeyRun, written: &[(KeyRun, Option<u64>)], before: u64) -> Vec<(KeyRun, u64)> {
    let (mut parts, mut start) = (Vec::new(), range.start.clone());
    for (span, revision) in written {
        let Some(span) = span.intersection(range) else {
            continue;
        };
        if start < span.start {
            parts.push((KeyRun::new(&start, &span.start), before));
        }
        start = span.end.clone();
        parts.extend(revision.map(|revision| (span, revision)));
        if start.is_empty() {
            return parts;
        }
    }
    if range.contains(&start) {
        parts.push((KeyRun::new(&start, &range.end), before));
    }
    parts
}
