//! Comparisons that ranges are unchanged since a snapshot.
//!
//! The ranges become reads of the attempt, which the commit validates and locks like any others. To choose the branch,
//! the SDK first asks their shards. A change is final, so a comparison that fails needs no validation.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::try_join_all;

use super::deadline::Deadline;
use super::spans::{RangeMap, between, reads_by_shard};
use super::token::SnapshotToken;
use super::tx::Attempt;
use crate::client::misread;
use crate::error::{End, Failure};
use crate::proto::compare::Operand;
use crate::proto::{Compare, ReadSpan, Validate, reply};
use crate::request::Operation;
use crate::setback::Refusal;
use crate::watch::common;

/// Between two checks of a locked range.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Of all compared ranges, as their snapshots divide them.
const PIECES_MAX: usize = 1 << 17;

pub(crate) fn is_range(compare: &Compare) -> bool {
    matches!(compare.operand, Some(Operand::Unchanged(_)))
}

/// The compared ranges with their revisions. Where they overlap, the earlier one counts.
pub(crate) fn compared_ranges(deadline: &Deadline, compares: &[Compare]) -> Result<RangeMap<u64>, Failure> {
    let mut pieces = Vec::new();
    for compare in compares {
        if let Some(Operand::Unchanged(since)) = &compare.operand {
            if !since.end.is_empty() && compare.key > since.end {
                return Err(Failure::refused(
                    Refusal::Invalid,
                    "a compared range must not end before its start",
                ));
            }
            let within = SnapshotToken::from_bytes(&since.snapshot)
                .and_then(|token| token.within(deadline.client.shared(), &between(&compare.key, &since.end)));
            pieces.extend(within.map_err(|error| Failure::refused(Refusal::Invalid, error.to_string()))?);
            if pieces.len() > PIECES_MAX {
                let cause =
                    format!("the compared ranges together span more than the limit of {PIECES_MAX} shards");
                return Err(Failure::refused(Refusal::TooLarge, cause));
            }
        }
    }
    pieces.sort_by_key(|(_, revision)| Reverse(*revision));
    Ok(pieces.into_iter().collect())
}

/// Whether the ranges are unchanged, in which case the attempt has read them. Waits for write locks.
/// `reader` asks first, and may be unconfirmed.
pub(crate) fn are_unchanged<'f>(
    attempt: &'f Attempt,
    reader: &'f Deadline,
    ranges: &'f RangeMap<u64>,
) -> BoxFuture<'f, Result<bool, Failure>> {
    Box::pin(async move {
        let (mut reader, mut open, mut unchanged) = (reader, ranges.clone(), Vec::new());
        for attempts in 1.. {
            let parts = reads_by_shard(&reader.client.cluster.routes.table(), &std::mem::take(&mut open));
            let calls = Vec::from_iter(parts.values().map(|part| {
                reader.send(Operation::Validate(Validate {
                    spans: part.reads.clone(),
                    ..Validate::default()
                }))
            }));
            for (answer, part) in try_join_all(calls).await?.into_iter().zip(parts.into_values()) {
                let reply::Result::Validate(result) = answer.result else {
                    return Err(misread());
                };
                let keys = |read: &ReadSpan| between(&read.start, &read.end);
                let shard = between(&answer.shard.start, &answer.shard.end);
                // A shard also reports a change for keys that it has split off, and a deposed home for newer revisions.
                let is_conclusive = part.reads.iter().all(|read| {
                    common(&keys(read), &shard) == Some(keys(read))
                        && (attempts > 1 || read.revision <= answer.revision)
                });
                if result.current {
                    unchanged.extend(part.reads.iter().map(|read| (keys(read), answer.revision)));
                } else if is_conclusive && (result.changed || !result.locked) {
                    return Ok(false);
                } else {
                    part.reads
                        .iter()
                        .for_each(|read| open.insert(keys(read), read.revision));
                }
            }
            if open.iter().next().is_none() {
                break;
            }
            reader = &attempt.deadline;
            pause(reader, attempts).await?;
        }
        attempt.note_unchanged(unchanged);
        Ok(true)
    })
}

async fn pause(deadline: &Deadline, attempts: u32) -> Result<(), Failure> {
    let pause = PAUSE_MAX.min(Duration::from_millis(attempts.into()));
    if deadline.left() <= pause {
        return Err(Failure {
            end: End::Conflict,
            attempts,
            cause: "a compared range stayed locked by another transaction".to_owned(),
        });
    }
    deadline.sleep(pause).await;
    Ok(())
}
