//! The revision of each key of a committed transaction.
//!
//! A prepared part gets its revision only when it is resolved. The reply to a resolve has it if that very step applied
//! the part. After a retry, a recovery, a split or a merge, the key's history has it:
//! the lock makes the transaction's write the first change after the prepare.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::deadline::Deadline;
use super::spans::{RangeMap, between, single, written_by};
use crate::dispatch::Answer;
use crate::operation::KeyRange;
use crate::proto::action::Act;
use crate::proto::action_result::Result as Acted;
use crate::proto::{ActionResult, History, KeyValue, TransactionResult, TxnPart, reply};
use crate::request::Operation;
use crate::seam::within;

/// Bounds the values in memory.
const HISTORIES_AT_ONCE: usize = 16;

/// When a transaction over shards returns.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Once it has taken effect.
    #[default]
    Commit,
    /// Once all its revisions are known.
    Revisions,
}

/// The outcome of [`Client::execute_transaction`](crate::Client::execute_transaction). `None` is a revision that is
/// unknown, or that differs between the keys.
#[derive(Debug)]
#[non_exhaustive]
pub struct Executed {
    /// The outcome and the results.
    pub result: TransactionResult,
    /// For each result, the revision of its keys.
    pub revisions: Vec<Option<u64>>,
    /// Of the first append of either branch, or the first key that one writes, or else the first key. Shards remember it for retries.
    pub first_revision: Option<u64>,
    /// Of all writes; of all reads if there are no writes.
    pub(crate) common_revision: Option<u64>,
}

/// A shard's id and range version.
type ShardVersion = (u64, u64);
/// The revisions at which resolves applied their parts.
pub(super) type Applied = BTreeMap<ShardVersion, u64>;

#[derive(Default)]
pub(super) struct Revisions {
    /// `None`: written at an unknown revision.
    keys: RangeMap<Option<u64>>,
    written: Vec<KeyRange>,
    prepared: RangeMap<PreparedWrite>,
    /// The anchor, its part and their revision. Most callers never ask, so this joins `keys` only when one does.
    commit: Option<(Bytes, TxnPart, u64)>,
    pub(super) applied: Option<oneshot::Receiver<Applied>>,
}

#[derive(Clone, Copy)]
struct PreparedWrite {
    shard: ShardVersion,
    locked_at: u64,
    is_deletion: bool,
}

impl Executed {
    pub(super) fn in_one_shard(revision: u64, result: TransactionResult) -> Self {
        Self {
            revisions: vec![Some(revision); result.results.len()],
            result,
            first_revision: Some(revision),
            common_revision: Some(revision),
        }
    }
}

impl Revisions {
    pub(super) fn of_reads(reads: &RangeMap<u64>) -> Self {
        Self {
            keys: reads
                .iter()
                .map(|(range, at)| (range.clone(), Some(*at)))
                .collect(),
            ..Self::default()
        }
    }

    /// Of an earlier execution, only the anchor's revision is remembered.
    pub(super) fn of_duplicate(anchor: &Bytes, revision: u64) -> Self {
        Self::of_reads(&RangeMap::from_iter([(single(anchor), revision)]))
    }

    pub(super) fn note_prepare(&mut self, part: &TxnPart, answer: &Answer) {
        for (range, act) in writes_of(part) {
            let write = PreparedWrite {
                shard: (answer.shard.id, answer.shard.generation),
                locked_at: answer.revision,
                is_deletion: matches!(act, Act::Delete(_) | Act::DeleteRange(_)),
            };
            self.prepared.insert(range.clone(), write);
            self.keys.insert(range.clone(), None);
            self.written.push(range);
        }
    }

    pub(super) fn note_commit(&mut self, anchor: Bytes, part: TxnPart, revision: u64) {
        self.commit = Some((anchor, part, revision));
    }

    fn include_commit(&mut self) {
        let Some((anchor, part, revision)) = self.commit.take() else {
            return;
        };
        let written = || writes_of(&part).map(|(range, _)| range);
        let read = part.reads.iter().map(|read| between(&read.start, &read.end));
        for range in read.chain(written()).chain([single(&anchor)]) {
            self.keys.insert(range, Some(revision));
        }
        self.written.extend(written());
    }

    /// Waits for the revisions of the prepared writes. The transaction has committed, so this cannot fail, and
    /// leaves the caller time to answer.
    pub(super) async fn complete(&mut self, deadline: &Deadline, acts: &[Act]) {
        self.include_commit();
        if self.prepared.iter().next().is_some() {
            let clock = &deadline.client.config().clock;
            let _ = within(clock, deadline.left() / 2, Box::pin(self.collect(deadline, acts))).await;
        }
    }

    async fn collect(&mut self, deadline: &Deadline, acts: &[Act]) {
        if let Some(resolving) = self.applied.take()
            && let Ok(applied) = resolving.await
        {
            for (range, write) in self.prepared.iter() {
                self.keys
                    .insert(range.clone(), applied.get(&write.shard).copied());
            }
        }
        let named = acts.iter().filter(|act| crate::append::as_append(act).is_none());
        let unknown = BTreeMap::from_iter(named.filter_map(|act| {
            let range =
                keys_of(act).filter(|keys| *keys == single(&keys.start) && self.of(keys).is_none())?;
            let (_, write) = self.prepared.at(&range.start)?;
            Some((range.start, *write))
        }));
        for chunk in Vec::from_iter(unknown).chunks(HISTORIES_AT_ONCE) {
            let calls = Vec::from_iter(chunk.iter().map(|(key, write)| write.find(deadline, key)));
            for (revision, (key, _)) in join_all(calls).await.into_iter().zip(chunk) {
                self.keys.insert(single(key), revision);
            }
        }
    }

    /// Adds the revisions to the results of `acts`, and to the pairs that the transaction read after writing them.
    pub(super) fn attach(mut self, mut result: TransactionResult, acts: &[Act], first: &Bytes) -> Executed {
        self.include_commit();
        // Each scan would otherwise pass every key that was read or written in its range.
        self.keys = std::mem::take(&mut self.keys).coalesced();
        for pair in result.results.iter_mut().flat_map(pairs_read) {
            for revision in [&mut pair.create_revision, &mut pair.mod_revision] {
                if *revision == 0 {
                    *revision = self.of(&single(&pair.key)).unwrap_or(0);
                }
            }
        }
        let acts = acts.iter().take(result.results.len());
        Executed {
            result,
            revisions: acts.map(|act| self.of(&keys_of(act)?)).collect(),
            first_revision: self.of(&single(first)),
            common_revision: if self.written.is_empty() {
                unanimous(self.keys.iter().map(|(_, revision)| *revision))
            } else {
                unanimous(self.written.iter().map(|range| self.of(range)))
            },
        }
    }

    fn of(&self, range: &KeyRange) -> Option<u64> {
        // A scan that reached its limit has not read the rest of its range.
        let mut start = &range.end;
        let revision = unanimous(self.keys.overlapping(range).map(|(piece, revision)| {
            let is_adjacent = piece.end.is_empty() || !start.is_empty() && piece.end >= *start;
            start = &piece.start;
            revision.filter(|_| is_adjacent)
        }));
        revision.filter(|_| *start <= range.start)
    }
}

impl PreparedWrite {
    /// Reads the key's history back to the prepare. The read waits for the lock.
    async fn find(self, deadline: &Deadline, key: &Bytes) -> Option<u64> {
        let mut request = History {
            key: key.clone(),
            limit: 2,
            before: 0,
        };
        // Deleting a missing key leaves no version.
        let unwritten = self.is_deletion.then_some(self.locked_at);
        let mut found = unwritten;
        loop {
            let answer = deadline.send(Operation::History(request.clone())).await.ok()?;
            let page = match answer.result {
                reply::Result::History(page) if page.oldest <= self.locked_at => page,
                _ => return None,
            };
            for pair in page.versions {
                if pair.mod_revision <= self.locked_at {
                    return found;
                }
                request.before = pair.mod_revision;
                let is_same_kind = (pair.version == 0) == self.is_deletion;
                found = is_same_kind.then_some(pair.mod_revision).or(unwritten);
            }
            if !page.more {
                return found;
            }
            request.limit = request.limit.saturating_mul(8);
        }
    }
}

fn writes_of(part: &TxnPart) -> impl Iterator<Item = (KeyRange, &Act)> {
    let acts = part.writes.iter().filter_map(|action| action.act.as_ref());
    acts.filter_map(|act| Some((written_by(act)?, act)))
}

fn keys_of(act: &Act) -> Option<KeyRange> {
    match act {
        Act::Get(get) => Some(single(&get.key)),
        Act::Scan(scan) => Some(between(&scan.start, &scan.end)),
        write => written_by(write),
    }
}

fn pairs_read(result: &mut ActionResult) -> &mut [KeyValue] {
    match &mut result.result {
        Some(Acted::Get(found)) => found.pair.as_mut_slice(),
        Some(Acted::Scan(page)) => &mut page.pairs,
        _ => &mut [],
    }
}

fn unanimous(mut revisions: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    let first = revisions.next()??;
    revisions.all(|other| other == Some(first)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_a_revision_only_if_all_its_keys_share_it() {
        let range = |keys: std::ops::Range<&'static str>| KeyRange {
            start: keys.start.into(),
            end: keys.end.into(),
        };
        let reads = [("b".."d", 1), ("d".."f", 1), ("g".."i", 1), ("i".."", 2)];
        let revisions = Revisions::of_reads(&RangeMap::from_iter(reads.map(|(keys, at)| (range(keys), at))));
        for (keys, expected) in [
            ("c".."f", Some(1)),
            ("j".."", Some(2)),
            ("a".."c", None),
            ("e".."g", None),
            ("e".."h", None),
            ("h".."j", None),
        ] {
            assert_eq!(revisions.of(&range(keys.clone())), expected, "{keys:?}");
        }
    }
}
