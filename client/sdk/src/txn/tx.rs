//! One attempt of a transaction: what it has read, and the writes that it has buffered.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};

use super::cut::{Cut, pass};
use super::deadline::Deadline;
use super::error::TxError;
use super::function::Function;
use super::predict::Prediction;
use super::queue::Footprint;
use super::spans::{RangeMap, single, written_by};
use super::writes::{Writes, is_add};
use crate::Action;
use crate::add::{adding, sum};
use crate::append::PendingKey;
use crate::entity::Visited;
use crate::error::{End, Failure};
use crate::expiry::Expiry;
use crate::operation::KeyRange;
use crate::own_leases::lease_use;
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::action_result::Result as Acted;
use crate::proto::{Delete, DeleteRange, Hold, KeyValue, Put, Transaction, mutation, reply};
use crate::request::Operation;
use crate::setback::Refusal;

/// One attempt of a transaction, as [`Client::run`](crate::Client::run) passes it to the application. Writes
/// are buffered until the commit, and reads see them. Reads may run concurrently.
///
/// A pair that the attempt has written has the `mod_revision` 0; if the key is new, the `create_revision`
/// too. Its `expires_at_ms` is an estimate.
///
/// # Panics
/// Once the function that received it has ended, every method fails, and those that return no error panic.
#[derive(Debug)]
pub struct Tx(pub(crate) Arc<Attempt>);

#[derive(Debug)]
pub(crate) struct Attempt {
    pub(crate) deadline: Deadline,
    /// For reads that count only once they are validated.
    unconfirmed: Option<Deadline>,
    /// Keys that lie in it are read there.
    pub(super) cut: Arc<Cut>,
    pub(super) prediction: Option<Prediction>,
    pub(crate) entities: Visited,
    pub(crate) function: Function,
    log: Mutex<Log>,
}

#[derive(Debug)]
pub(super) struct Read {
    pub(super) range: KeyRange,
    pub(super) revision: u64,
    pub(super) at_cut: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Log {
    reads: Vec<Read>,
    pub(super) writes: Writes,
}

impl Tx {
    /// Reads a key; `None`: it does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, TxError> {
        let key = key.into();
        let stored = self.0.function.read(self.0.stored(key.clone())).await?;
        Ok(self.0.visible(&key, stored))
    }

    /// Reads up to `limit` pairs of a range, in key order. A key that others insert among them is a conflict.
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KeyValue>, TxError> {
        self.0.scan_for_function(range, Order::Ascending, limit).await
    }

    /// The same from the last key to the first.
    pub async fn scan_reverse(&self, range: KeyRange, limit: usize) -> Result<Vec<KeyValue>, TxError> {
        self.0.scan_for_function(range, Order::Descending, limit).await
    }

    /// The number of keys in a range. Any change that others make in it is a conflict.
    pub async fn count(&self, range: KeyRange) -> Result<u64, TxError> {
        range.check_order()?;
        Ok(self.0.function.read(self.0.count(range)).await?)
    }

    /// Sets a key.
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.put_leased(key, value, 0);
    }

    /// Sets a key and attaches it to a [`Lease`](crate::Lease) of this client, or to a lease that was granted on
    /// the key's shard.
    pub fn put_leased(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, lease: u64) {
        self.write(Act::Put(Put {
            key: key.into(),
            value: value.into(),
            return_previous: false,
            lease,
            ..Default::default()
        }));
    }

    /// Sets a key that expires. A TTL counts from the commit, so this attempt's reads show no expiry time for it.
    pub fn put_with_ttl(&self, key: impl Into<Bytes>, value: impl Into<Bytes>, ttl: impl Into<Expiry>) {
        self.write(Act::Put(ttl.into().put(key.into(), value.into())));
    }

    /// Like [`Client::add`](crate::Client::add), and returns the new value. It reads the key, so unlike
    /// [`Action::add`](crate::Action::add) it conflicts with other adds.
    pub async fn add(&self, key: impl Into<Bytes>, delta: i64) -> Result<i64, TxError> {
        let key = key.into();
        self.0.entities.note_plain_write(&self.0.deadline.client, &key);
        let stored = self.0.function.read(self.0.stored(key.clone())).await?;
        Ok(self.0.function.step(|| self.0.add(key, stored, delta))?)
    }

    /// Like [`Client::append`](crate::Client::append). The key is chosen at the commit, so this attempt's reads do not
    /// see it. Several appends to one prefix keep their order.
    pub fn append(&self, prefix: impl Into<Bytes>, value: impl Into<Bytes>) -> PendingKey {
        self.append_with_ttl(prefix, value, Expiry::Never)
    }

    /// The same for a key that expires.
    pub fn append_with_ttl(
        &self,
        prefix: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: impl Into<Expiry>,
    ) -> PendingKey {
        let put = ttl.into().put(prefix.into(), value.into()).into_append();
        let pending = PendingKey::default();
        self.0.function.step_or_panic(|| {
            put.check_prefix()?;
            self.0
                .entities
                .note_plain_write(&self.0.deadline.client, &put.key);
            self.0.append(put, pending.clone());
            Ok(())
        });
        pending
    }

    /// Removes a key.
    pub fn delete(&self, key: impl Into<Bytes>) {
        self.write(Act::Delete(Delete {
            key: key.into(),
            return_previous: false,
        }));
    }

    /// Removes all keys of a range, at most 1,000 in each shard.
    pub fn delete_range(&self, KeyRange { start, end }: KeyRange) {
        self.write(Act::DeleteRange(DeleteRange { start, end }));
    }

    fn write(&self, act: Act) {
        self.0.function.step_or_panic(|| {
            if let Some(range) = written_by(&act) {
                range.check_order()?;
                self.0
                    .entities
                    .note_plain_write(&self.0.deadline.client, &range.start);
                self.0.write(act);
            }
            Ok(())
        });
    }
}

impl Attempt {
    pub(super) fn new(deadline: Deadline, cut: Arc<Cut>) -> Arc<Self> {
        Arc::new(Self {
            deadline,
            unconfirmed: None,
            cut,
            prediction: None,
            entities: Visited::default(),
            function: Function::default(),
            log: Mutex::default(),
        })
    }

    /// Its reads save the round trip to a quorum. They are always validated, so nothing depends on clocks.
    pub(super) fn unconfirmed(
        deadline: Deadline,
        cut: Arc<Cut>,
        prediction: Option<Prediction>,
    ) -> Arc<Self> {
        Arc::new(Self {
            unconfirmed: Some(deadline.unconfirmed()),
            deadline,
            cut,
            prediction,
            entities: Visited::default(),
            function: Function::default(),
            log: Mutex::default(),
        })
    }

    /// Reads a key without regard to buffered writes.
    pub(crate) fn stored(&self, key: Bytes) -> BoxFuture<'_, Result<Option<KeyValue>, Failure>> {
        Box::pin(async move {
            let (pair, read) = self.fetch(key).await?;
            self.note(read);
            Ok(pair)
        })
    }

    /// The same for many keys. Those of one shard are read by a transaction of gets, which takes a log entry, but far
    /// less CPU time than a request for each. It fails if there are more keys than a transaction may have actions.
    pub(crate) async fn all_stored(&self, keys: &[Bytes]) -> Result<Vec<Option<KeyValue>>, Failure> {
        if keys.len() > 1
            && !self.has_cut()
            && let Some((pairs, revision)) = self.fetch_together(keys).await?
        {
            keys.iter()
                .for_each(|key| self.note_read(single(key), revision, None));
            return Ok(pairs);
        }
        try_join_all(Vec::from_iter(keys.iter().map(|key| self.stored(key.clone())))).await
    }

    /// With the shard's revision. `None` if the keys lie in several shards, or the reply with the pairs was lost.
    async fn fetch_together(&self, keys: &[Bytes]) -> Result<Option<(Vec<Option<KeyValue>>, u64)>, Failure> {
        let gets = mutation::Op::Transaction(Transaction {
            then: keys.iter().map(|key| Action::get(key.clone()).0).collect(),
            ..Transaction::default()
        });
        let answer = match self.deadline.send(Operation::Mutation(gets)).await {
            // Whatever became of it, it has changed nothing.
            Err(failure) if failure.is_outcome_unknown() => Err(Failure {
                end: End::Deadline,
                ..failure
            }),
            answer => answer,
        }?;
        let results = match answer.result {
            reply::Result::Transaction(result) if !result.replayed => result.results,
            _ => return Ok(None),
        };
        let pairs = Vec::from_iter(results.into_iter().filter_map(|acted| match acted.result? {
            Acted::Get(found) => Some(found.pair),
            _ => None,
        }));
        Ok((pairs.len() == keys.len()).then_some((pairs, answer.revision)))
    }

    /// Reads a key as the buffered writes leave it. A put or deletion among them spares the read, and its conflicts.
    pub(crate) async fn get_unless_replaced(&self, key: Bytes) -> Result<Option<KeyValue>, Failure> {
        let is_replaced = self.log().writes.at(&key).is_some_and(|act| !is_add(act));
        let stored = match is_replaced {
            true => None,
            false => self.stored(key.clone()).await?,
        };
        Ok(self.visible(&key, stored))
    }

    /// Fails if one of `pairs` shows an add without a sum, as an empty value. No commit validates an error, so this asks
    /// the quorum. If that finds a sum, the pair is stale.
    pub(crate) async fn check_sums(&self, pairs: &[KeyValue]) -> Result<(), Failure> {
        for pair in pairs {
            let delta = match self.log().writes.at(&pair.key) {
                Some(Act::Put(put)) if pair.value.is_empty() => put.add,
                _ => None,
            };
            if let Some(delta) = delta {
                let range = single(&pair.key);
                let at = self.cut.first_piece(&range).map(|(_, revision)| revision);
                let stored = self.deadline.get(pair.key.clone(), at).await?.pair;
                sum(stored.as_ref(), delta)?;
            }
        }
        Ok(())
    }

    /// Like [`Self::stored`], but the commit validates the read only if it is [noted](Self::note).
    pub(super) fn fetch(&self, key: Bytes) -> BoxFuture<'_, Result<(Option<KeyValue>, Read), Failure>> {
        Box::pin(async move {
            self.before_read(&key).await;
            let range = single(&key);
            let mut at = self.cut.first_piece(&range).map(|(_, revision)| revision);
            let mut found = self.reader(at).get(key.clone(), at).await;
            if is_compacted(&found) {
                (at, found) = (None, self.deadline.get(key, None).await);
            }
            let found = found?;
            let read = Read {
                range,
                revision: found.revision,
                at_cut: at,
            };
            Ok((found.pair, read))
        })
    }

    pub(super) fn note(&self, read: Read) {
        self.note_read(read.range, read.revision, read.at_cut);
    }

    pub(super) fn note_read(&self, range: KeyRange, revision: u64, at_cut: Option<u64>) {
        self.log().add_read(range, revision, at_cut);
    }

    /// Drops a read on which nothing rests.
    pub(crate) fn forget_read(&self, range: &KeyRange) {
        self.log().reads.retain(|read| read.range != *range);
    }

    pub(crate) fn visible(&self, key: &Bytes, stored: Option<KeyValue>) -> Option<KeyValue> {
        self.log().writes.visible(key, stored, self.now_ms())
    }

    /// By the hosts' clocks, which are known after any read.
    pub(super) fn now_ms(&self) -> u64 {
        let shared = self.deadline.client.shared();
        shared
            .hints
            .latest_clock_ms(shared.config.clock.now())
            .unwrap_or(0)
    }

    pub(crate) async fn scan_for_function(
        &self,
        range: KeyRange,
        order: Order,
        limit: usize,
    ) -> Result<Vec<KeyValue>, TxError> {
        range.check_order()?;
        Ok(self
            .function
            .read(self.scan(range, order, limit, usize::MAX))
            .await?)
    }

    pub(crate) fn add(&self, key: Bytes, stored: Option<KeyValue>, delta: i64) -> Result<i64, Failure> {
        self.log().writes.add(adding(key, delta, Expiry::Never), stored)
    }

    /// Like [`Self::write`], but an add builds on the key's earlier write. It does not read the key.
    pub(crate) fn write_in_order(&self, act: Act) -> Result<(), Failure> {
        self.log().writes.insert_in_order(act)
    }

    pub(crate) fn write(&self, act: Act) {
        self.log().writes.insert(act);
    }

    pub(crate) fn append(&self, put: Put, pending: PendingKey) {
        self.log().writes.append(put, pending);
    }

    pub(super) fn appends(&self) -> Vec<(Put, PendingKey)> {
        self.log().writes.appends()
    }

    /// Records ranges that are unchanged since before this attempt, and so were the same at its cut.
    pub(super) fn note_unchanged(&self, ranges: Vec<(KeyRange, u64)>) {
        for (range, revision) in ranges {
            let at_cut = self.has_cut() && self.unconfirmed.is_none();
            self.log().add_read(range, revision, at_cut.then_some(revision));
        }
    }

    pub(crate) fn has_cut(&self) -> bool {
        self.cut.0.iter().next().is_some()
    }

    /// Of a key that was read twice, the earlier revision counts.
    pub(super) fn reads(&self) -> RangeMap<u64> {
        let mut reads = Vec::from_iter(
            self.log()
                .reads
                .iter()
                .map(|read| (read.range.clone(), read.revision)),
        );
        reads.sort_by_key(|(_, revision)| Reverse(*revision));
        reads.into_iter().collect()
    }

    /// In key order, without the appends.
    pub(super) fn writes(&self) -> Vec<(KeyRange, Act)> {
        self.log().writes.iter().cloned().collect()
    }

    pub(super) fn lease_uses(&self) -> Vec<(u64, Bytes)> {
        Vec::from_iter(self.log().writes.iter().filter_map(|(_, act)| lease_use(act)))
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.log().writes.is_empty()
    }

    pub(super) fn footprint(&self) -> Footprint {
        let log = self.log();
        let reads: RangeMap<()> = log.reads.iter().map(|read| (read.range.clone(), ())).collect();
        // Appends queue only if they follow a scan of their prefix, which makes them conflict.
        let appends = log.writes.appends();
        let appended = appends.iter().filter(|(put, _)| reads.at(&put.key).is_some());
        let written = log.writes.iter().map(|(range, _)| range.clone());
        let written = appended.map(|(put, _)| single(&put.key)).chain(written);
        Footprint {
            writes: written.map(|range| (range, ())).collect(),
            reads,
        }
    }

    /// The keys whose stored values the buffered writes hide.
    pub(super) fn replaced(&self) -> Vec<KeyRange> {
        let log = self.log();
        let writes = log.writes.iter().filter(|(_, act)| !is_add(act));
        writes.map(|(range, _)| range.clone()).collect()
    }

    pub(super) fn is_at_cut(&self) -> bool {
        self.log().reads.iter().all(|read| read.at_cut.is_some())
    }

    /// Whether all reads held at one instant.
    pub(super) fn is_consistent(&self) -> BoxFuture<'_, Result<bool, Failure>> {
        // The gaps between buffered writes are noted as one read, but each takes a request of its own.
        let is_one_request = !self.has_writes() && self.log().reads.len() == 1;
        let is_one_read = self.is_at_cut() || is_one_request && self.unconfirmed.is_none();
        Box::pin(async move {
            Ok(is_one_read
                || pass(&self.deadline, &self.reads(), 0, Hold::Nothing)
                    .await?
                    .is_current)
        })
    }

    pub(super) async fn before_read(&self, key: &Bytes) {
        if let Some(prediction) = &self.prediction {
            prediction.before_read(key).await;
        }
    }

    pub(crate) fn reader(&self, at_cut: Option<u64>) -> &Deadline {
        self.unconfirmed
            .as_ref()
            .filter(|_| at_cut.is_none())
            .unwrap_or(&self.deadline)
    }

    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().expect("no panic under this lock")
    }
}

impl Log {
    fn add_read(&mut self, range: KeyRange, revision: u64, at_cut: Option<u64>) {
        self.reads.push(Read {
            range,
            revision,
            at_cut,
        });
    }
}

pub(crate) fn bytes_of(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
}

pub(super) fn is_compacted<T>(read: &Result<T, Failure>) -> bool {
    matches!(
        read,
        Err(Failure {
            end: End::Refused(Refusal::Compacted),
            ..
        })
    )
}
