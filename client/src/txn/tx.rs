//! One attempt of a transaction: what it has read, and the writes that it has buffered.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::budget::Budget;
use super::cut::{Cut, pass};
use super::error::TxError;
use super::predict::Prediction;
use super::queue::Footprint;
use super::spans::{RangeMap, has_keys, rest_from, single, written_by};
use crate::config::ReadMode;
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::proto::action::Act;
use crate::proto::{Delete, DeleteRange, Hold, KeyValue, Put};
use crate::setback::Refusal;

/// One attempt of a transaction, as [`Client::run`](crate::Client::run) passes it to the application. Writes
/// are buffered until the commit, and reads see them. Reads may run concurrently.
///
/// A pair that the attempt has written has the `mod_revision` 0; if the key is new, the `create_revision`
/// too.
#[derive(Debug)]
pub struct Tx(pub(super) Arc<Attempt>);

#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) budget: Budget,
    /// For reads that count only once they are validated.
    unconfirmed: Option<Budget>,
    /// Keys that lie in it are read there.
    cut: Cut,
    pub(super) prediction: Option<Prediction>,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    reads: Vec<(KeyRange, u64)>,
    reads_at_cut: usize,
    /// The bounds of a range delete are those of its entry, which later writes may have narrowed.
    writes: RangeMap<Act>,
}

impl Tx {
    /// Reads a key; `None`: it does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, TxError> {
        let key = key.into();
        let stored = self.0.stored(key.clone()).await?;
        Ok(self.0.visible(&key, stored))
    }

    /// Reads up to `limit` pairs of a range, in key order. A key that others insert among them is a conflict.
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KeyValue>, TxError> {
        Ok(self.0.scan(range, limit, usize::MAX).await?)
    }

    /// Sets a key.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_leased(key, value, 0);
    }

    /// Sets a key and attaches it to a lease, which must have been granted on the key's shard.
    pub fn put_leased(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: u64) {
        self.0.write(Act::Put(Put {
            key: key.into(),
            value: value.into(),
            return_previous: false,
            lease,
        }));
    }

    /// Removes a key.
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.0.write(Act::Delete(Delete {
            key: key.into(),
            return_previous: false,
        }));
    }

    /// Removes all keys of a range, at most 1,000 in each shard.
    pub fn delete_range(&self, KeyRange { start, end }: KeyRange) {
        self.0.write(Act::DeleteRange(DeleteRange { start, end }));
    }
}

impl Attempt {
    pub(super) fn new(budget: Budget, cut: Cut) -> Arc<Self> {
        Arc::new(Self {
            budget,
            unconfirmed: None,
            cut,
            prediction: None,
            log: Mutex::default(),
        })
    }

    /// An attempt that others wait for. Its reads save the round to a quorum by using the leader's lease. They
    /// are always validated, so nothing depends on clocks.
    pub(super) fn queued(budget: Budget, cut: Cut, prediction: Option<Prediction>) -> Arc<Self> {
        Arc::new(Self {
            unconfirmed: Some(budget.with_read_mode(ReadMode::Lease)),
            budget,
            cut,
            prediction,
            log: Mutex::default(),
        })
    }

    /// Reads a key without regard to buffered writes.
    pub(super) fn stored(&self, key: Bytes) -> BoxFuture<'_, Result<Option<KeyValue>, Failure>> {
        Box::pin(async move {
            self.before_read(&key).await;
            let range = single(&key);
            let mut at = self.cut.first_piece(&range).map(|(_, revision)| revision);
            let mut found = self.reader(at).get(key.clone(), at).await;
            if is_compacted(&found) {
                (at, found) = (None, self.budget.get(key, None).await);
            }
            let found = found?;
            self.log().add_read(range, found.revision, at);
            Ok(found.pair)
        })
    }

    pub(super) fn visible(&self, key: &Bytes, stored: Option<KeyValue>) -> Option<KeyValue> {
        self.log().visible(key, stored)
    }

    /// Stops after the page with which the pairs exceed `bytes_max`.
    pub(super) fn scan(
        &self,
        range: KeyRange,
        limit: usize,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<KeyValue>, Failure>> {
        Box::pin(async move {
            let (mut pairs, mut bytes, mut rest) = (Vec::new(), 0, Some(range).filter(has_keys));
            while let Some(range) = rest.filter(|_| pairs.len() < limit && bytes <= bytes_max) {
                let (page, end) = self.page(&range, limit - pairs.len()).await?;
                bytes += page.iter().map(bytes_of).sum::<usize>();
                pairs.extend(page);
                rest = rest_from(&range, &end);
            }
            Ok(pairs)
        })
    }

    /// The first visible pairs of a range, and where the keys end that this has read.
    async fn page(&self, range: &KeyRange, limit: usize) -> Result<(Vec<KeyValue>, Bytes), Failure> {
        self.before_read(&range.start).await;
        let (piece, mut at) = self.cut.first_piece(range).unzip();
        let mut page = self
            .reader(at)
            .page(piece.as_ref().unwrap_or(range), limit, at)
            .await;
        if is_compacted(&page) {
            (at, page) = (None, self.budget.page(range, limit, None).await);
        }
        let (mut page, mut log) = (page?, self.log());
        let written = log
            .writes
            .overlapping(&page.covered)
            .map(|(range, _)| (range.start.clone(), None));
        let mut stored = BTreeMap::from_iter(written);
        stored.extend(page.pairs.into_iter().map(|pair| (pair.key.clone(), Some(pair))));
        let pairs = Vec::from_iter(
            stored
                .into_iter()
                .filter_map(|(key, pair)| log.visible(&key, pair))
                .take(limit),
        );
        if let Some(last) = pairs.last().filter(|_| pairs.len() == limit) {
            page.covered.end = single(&last.key).end;
        }
        log.add_read(page.covered.clone(), page.revision, at);
        Ok((pairs, page.covered.end))
    }

    pub(super) fn write(&self, act: Act) {
        if let Some(range) = written_by(&act) {
            self.log().writes.insert(range, act);
        }
    }

    /// Of a key that was read twice, the earlier revision counts.
    pub(super) fn reads(&self) -> RangeMap<u64> {
        let mut reads = self.log().reads.clone();
        reads.sort_by_key(|(_, revision)| Reverse(*revision));
        reads.into_iter().collect()
    }

    /// In key order.
    pub(super) fn writes(&self) -> Vec<(KeyRange, Act)> {
        self.log().writes.iter().cloned().collect()
    }

    pub(super) fn has_writes(&self) -> bool {
        self.log().writes.iter().next().is_some()
    }

    pub(super) fn footprint(&self) -> Footprint {
        let log = self.log();
        Footprint {
            reads: log.reads.iter().map(|(range, _)| (range.clone(), ())).collect(),
            writes: log.writes.iter().map(|(range, _)| (range.clone(), ())).collect(),
        }
    }

    /// Whether all reads held at one instant.
    pub(super) fn is_consistent(&self) -> BoxFuture<'_, Result<bool, Failure>> {
        let log = self.log();
        let is_one_read =
            log.reads.len() == 1 && self.unconfirmed.is_none() || log.reads.len() == log.reads_at_cut;
        Box::pin(async move {
            Ok(is_one_read
                || pass(&self.budget, &self.reads(), 0, Hold::Nothing)
                    .await?
                    .is_current)
        })
    }

    async fn before_read(&self, key: &Bytes) {
        if let Some(prediction) = &self.prediction {
            prediction.before_read(key).await;
        }
    }

    fn reader(&self, at_cut: Option<u64>) -> &Budget {
        self.unconfirmed
            .as_ref()
            .filter(|_| at_cut.is_none())
            .unwrap_or(&self.budget)
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().expect("no panic under this lock")
    }
}

impl Log {
    fn add_read(&mut self, range: KeyRange, revision: u64, at_cut: Option<u64>) {
        self.reads.push((range, revision));
        self.reads_at_cut += usize::from(at_cut.is_some());
    }

    fn visible(&self, key: &Bytes, stored: Option<KeyValue>) -> Option<KeyValue> {
        match self.writes.at(key) {
            None => stored,
            Some((_, Act::Put(put))) => {
                let before = stored.unwrap_or_default();
                Some(KeyValue {
                    key: key.clone(),
                    value: put.value.clone(),
                    create_revision: before.create_revision,
                    mod_revision: 0,
                    version: before.version + 1,
                    lease: put.lease,
                })
            }
            Some(_) => None,
        }
    }
}

pub(super) fn bytes_of(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
}

fn is_compacted<T>(read: &Result<T, Failure>) -> bool {
    matches!(
        read,
        Err(Failure {
            end: End::Refused(Refusal::Compacted),
            ..
        })
    )
}
