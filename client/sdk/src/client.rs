//! The handle an application holds.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::task::JoinSet;

use crate::{
    cluster::Cluster,
    config::{ClientConfig, ReadMode, RequestOptions},
    dispatch::{Answer, Call, Timing},
    error::{ConnectError, End, Failure, MutationError, ReadError},
    operation::{Expect, Fetched, KeyRange, Previous, Swapped, Versions, Written},
    origin::follow_nearest_zone,
    own_leases::lease_use,
    paging::At,
    proto::{
        Compact, CompareAndSet, Delete, EntityWrite, Get, History, KeyValue, MutationResult, Put, mutation,
        reply,
    },
    request::{Operation, nearer},
    scan::Scan,
    setback::Refusal,
    shared::Shared,
    stats::Stats,
    transaction::{Transacted, Transaction},
    txn::Wait,
    watch::{Watch, WatchError, WatchOptions},
};

/// A client of a godwit cluster.
///
/// Cloning is cheap, and all clones share connections, shard map, sessions and counts; they differ at most in their
/// [`RequestOptions`]. When the last one is dropped the connections close. Every operation is retried until its
/// deadline, within the limits of [`RetryPolicy`](crate::RetryPolicy). Reads are linearizable; a mutation takes effect
/// at most once, however often it is sent.
///
/// An operation ends when its future is dropped; a mutation that was already sent may still take effect.
#[derive(Clone)]
pub struct Client {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) options: RequestOptions,
    /// No read mode was named, so each shard's read rule decides.
    follows_read_rule: bool,
    pub(crate) timing: Timing,
    /// Its reads are validated later.
    pub(crate) is_unconfirmed: bool,
    /// Accompanies its mutations.
    pub(crate) entity_write: Option<Arc<EntityWrite>>,
    /// The entities for which its requests are passive.
    pub(crate) passive: Option<Arc<crate::entity::Passive>>,
    /// They count what its watches hold.
    pub(crate) meters: Option<Arc<crate::watch::Meters>>,
    /// Aborted when the last handle is dropped.
    background: Arc<JoinSet<()>>,
}

impl Client {
    /// Asks the endpoints for the shard map, in a random order, until one answers or `config.deadline` passes.
    pub async fn connect(config: ClientConfig) -> Result<Self, ConnectError> {
        let options = RequestOptions {
            deadline: config.deadline,
            user_id: None,
            workload_ms: None,
            read_mode: ReadMode::default(),
        };
        let cluster = Arc::new(Cluster::connect(config).await?);
        let mut background = JoinSet::new();
        background.spawn(Arc::clone(&cluster).follow_map());
        if cluster.shared.config.origin.is_empty() {
            background.spawn(follow_nearest_zone(Arc::clone(&cluster)));
        }
        Ok(Self {
            cluster,
            options,
            follows_read_rule: true,
            timing: Timing::Strict,
            is_unconfirmed: false,
            entity_write: None,
            passive: None,
            meters: None,
            background: Arc::new(background),
        })
    }

    /// A handle whose operations may take `deadline`, retries included.
    #[must_use]
    pub fn with_deadline(&self, deadline: Duration) -> Self {
        let mut client = self.clone();
        client.options.deadline = deadline;
        client
    }

    /// A handle for imports and the like, whose requests outlast the deadline while data is crossing a slow link.
    /// The deadline still limits the time without progress. Scans with the limit `usize::MAX` always work this way.
    #[must_use]
    pub fn for_bulk(&self) -> Self {
        Self {
            timing: Timing::Bulk,
            ..self.clone()
        }
    }

    /// A handle whose operations are made on behalf of `user_id`.
    #[must_use]
    pub fn with_user(&self, user_id: &str) -> Self {
        let mut client = self.clone();
        client.options.user_id = Some(Arc::from(user_id));
        client
    }

    /// A handle whose reads are made linearizable in this way, whatever the cluster's read rules say.
    #[must_use]
    pub fn with_read_mode(&self, read_mode: ReadMode) -> Self {
        self.with_options(RequestOptions {
            read_mode,
            ..self.options.clone()
        })
    }

    /// A handle whose reads the home answers without asking its quorum. They are NOT linearizable, so use them only if a
    /// later transaction compares what they have read.
    #[must_use]
    pub fn with_unconfirmed_reads(&self) -> Self {
        let mut client = self.with_read_mode(ReadMode::Lease);
        client.is_unconfirmed = true;
        client
    }

    /// A handle whose reads follow the cluster's read rules, as those of a new client do. That is
    /// [`ReadMode::Index`] unless an operator has chosen leases (`--reads local`).
    #[must_use]
    pub fn with_read_rule(&self) -> Self {
        Self {
            follows_read_rule: true,
            ..self.with_read_mode(ReadMode::Index)
        }
    }

    /// The mode of this handle's reads.
    #[must_use]
    pub fn read_mode(&self) -> ReadMode {
        self.options.read_mode
    }

    /// A handle with these options. They name a read mode; [`Self::with_read_rule`] undoes that.
    #[must_use]
    pub fn with_options(&self, options: RequestOptions) -> Self {
        Self {
            cluster: Arc::clone(&self.cluster),
            options,
            follows_read_rule: false,
            timing: self.timing,
            is_unconfirmed: self.is_unconfirmed,
            entity_write: self.entity_write.clone(),
            passive: self.passive.clone(),
            meters: self.meters.clone(),
            background: Arc::clone(&self.background),
        }
    }

    /// Reads a key, linearizably.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Fetched, ReadError> {
        self.fetch(key.into(), 0).await
    }

    /// Reads a key as it was at a revision of its shard.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] where versions that old were forgotten, [`ReadError::FutureRevision`] where the shard has
    /// not come so far, and [`ReadError::Invalid`] for revision 0, at which no shard has any key.
    pub async fn get_at(&self, key: impl Into<Bytes>, revision: u64) -> Result<Fetched, ReadError> {
        self.fetch(key.into(), past(revision)?).await
    }

    async fn fetch(&self, key: Bytes, revision: u64) -> Result<Fetched, ReadError> {
        self.cluster.shared.counters.gets.add(1);
        let answer = self.perform(Operation::Get(Get { key, revision })).await?;
        match answer.result {
            reply::Result::Get(found) => Ok(Fetched {
                revision: answer.revision,
                pair: found.pair,
            }),
            _ => Err(self.failed(misread()).into()),
        }
    }

    /// The versions of a key that can still be read, the newest first: at most `limit`, and only those of lower revisions
    /// than `before`, to go on where an earlier call ended.
    pub async fn history(
        &self,
        key: impl Into<Bytes>,
        limit: u32,
        before: Option<u64>,
    ) -> Result<Versions, ReadError> {
        self.cluster.shared.counters.gets.add(1);
        let history = History {
            key: key.into(),
            limit,
            before: before.unwrap_or(0),
        };
        let answer = self.perform(Operation::History(history)).await?;
        match answer.result {
            reply::Result::History(found) => Ok(Versions {
                revision: answer.revision,
                versions: found.versions,
                more: found.more,
                oldest: found.oldest,
            }),
            _ => Err(self.failed(misread()).into()),
        }
    }

    /// Reads up to `limit` pairs of a range, in key order, a page at a time. Each page shows one instant,
    /// over any shards. For all pages to show the same, scan a [`snapshot`](Self::snapshot).
    pub fn scan(&self, range: KeyRange, limit: usize) -> Scan {
        Scan::of_present(self, range, limit)
    }

    /// The number of keys in a range at one instant, over any shards. With stale reads, each shard has its
    /// own instant.
    pub async fn count(&self, range: KeyRange) -> Result<u64, ReadError> {
        self.scan(range, usize::MAX).count().await
    }

    /// Like [`Client::scan`], without values, leases and expiry times, so that hosts read nothing from disk.
    pub fn scan_keys(&self, range: KeyRange, limit: usize) -> Scan {
        self.scan(range, limit).keys_only()
    }

    /// The same as the range was at a revision. Revisions are a shard's own, so a range that goes on into another shard
    /// fails there, after all pairs of the first.
    ///
    /// # Errors
    /// [`ReadError::Invalid`] for revision 0; pages fail as [`get_at`](Self::get_at) does.
    pub fn scan_at(&self, range: KeyRange, limit: usize, revision: u64) -> Result<Scan, ReadError> {
        Ok(Scan::new(self, [(range.clone(), At::Revision(past(revision)?))], limit).asked_for(range))
    }

    /// Sets a key.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Written, MutationError> {
        self.put_with(key, value, Previous::Existence).await
    }

    /// Sets a key, and says what it was.
    pub async fn put_with(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        previous: Previous,
    ) -> Result<Written, MutationError> {
        let return_previous = previous == Previous::Value;
        let key = key.into();
        let wanted = return_previous.then(|| key.clone());
        let put = Put {
            key,
            value: value.into(),
            return_previous,
            lease: 0,
            ..Default::default()
        };
        Ok(self.with_previous(self.set(put).await?, wanted).await)
    }

    pub(crate) async fn set(&self, put: Put) -> Result<Written, MutationError> {
        self.cluster.shared.counters.puts.add(1);
        self.write(mutation::Op::Put(put)).await
    }

    /// Removes a key. Removing one that does not exist is no error.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<Written, MutationError> {
        self.delete_with(key, Previous::Existence).await
    }

    /// Removes a key, and says what it was.
    pub async fn delete_with(
        &self,
        key: impl Into<Bytes>,
        previous: Previous,
    ) -> Result<Written, MutationError> {
        self.cluster.shared.counters.deletes.add(1);
        let return_previous = previous == Previous::Value;
        let key = key.into();
        let wanted = return_previous.then(|| key.clone());
        let delete = mutation::Op::Delete(Delete { key, return_previous });
        Ok(self.with_previous(self.write(delete).await?, wanted).await)
    }

    async fn with_previous(&self, mut written: Written, wanted: Option<Bytes>) -> Written {
        if let Some(key) = wanted.filter(|_| written.existed && written.previous.is_none()) {
            written.previous = self.recall(key, written.revision.saturating_sub(1)).await;
        }
        written
    }

    /// Reads the pair that a replayed outcome lacks. The write has succeeded, so a failure of this is not the call's.
    async fn recall(&self, key: Bytes, revision: u64) -> Option<KeyValue> {
        Box::pin(self.get_at(key, revision)).await.ok()?.pair
    }

    /// Sets a key to `new_value` if it is as expected.
    pub async fn compare_and_set(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        new_value: impl Into<Bytes>,
    ) -> Result<Swapped, MutationError> {
        let swap = CompareAndSet {
            key: key.into(),
            expect: Some(expect.into()),
            new_value: new_value.into(),
            lease: 0,
        };
        self.swap(swap).await
    }

    pub(crate) async fn swap(&self, swap: CompareAndSet) -> Result<Swapped, MutationError> {
        self.cluster.shared.counters.compare_and_sets.add(1);
        let key = swap.key.clone();
        let (revision, outcome) = self.mutate(mutation::Op::CompareAndSet(swap)).await?;
        let MutationResult {
            applied,
            previous,
            existed,
            ..
        } = outcome;
        let current = match previous {
            None if existed && !applied => self.recall(key, revision).await,
            previous => previous.filter(|_| !applied),
        };
        Ok(Swapped {
            applied,
            revision,
            current,
            existed,
        })
    }

    /// Sets a key if it does not exist.
    pub async fn put_if_absent(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Swapped, MutationError> {
        self.compare_and_set(key, Expect::Absent, value).await
    }

    /// Makes a transaction: if all its comparisons hold the actions of one list, otherwise those of the
    /// other. It is strictly serializable, and takes effect once, wherever its keys lie.
    ///
    /// # Errors
    /// [`MutationError::Invalid`] where a list changes a key twice, or where there is no key;
    /// [`MutationError::TooLarge`] where it has too many parts, or its gets would give too much.
    pub async fn transact(&self, transaction: Transaction) -> Result<Transacted, MutationError> {
        Ok(self.transact_until(transaction, Wait::Commit).await?.0)
    }

    /// Like [`Client::transact`], and also returns for each result the revision of its keys. Writes in several shards
    /// take one more round trip.
    ///
    /// A revision is `None` for a range whose keys are not known to share one, and if the shard has not reported it
    /// within half of the remaining deadline. The transaction has taken effect all the same.
    pub async fn transact_with_revisions(
        &self,
        transaction: Transaction,
    ) -> Result<(Transacted, Vec<Option<u64>>), MutationError> {
        let (transacted, revisions, _) = self.transact_until(transaction, Wait::Revisions).await?;
        Ok((transacted, revisions))
    }

    /// Like [`Client::transact`], and also returns the key of each [`append`](crate::Action::append) of the branch that
    /// was taken, even where the results are lost.
    pub async fn transact_with_keys(
        &self,
        transaction: Transaction,
    ) -> Result<(Transacted, Vec<Bytes>), MutationError> {
        let (transacted, _, keys) = self.transact_until(transaction, Wait::Commit).await?;
        Ok((transacted, keys))
    }

    async fn transact_until(
        &self,
        transaction: Transaction,
        wait: Wait,
    ) -> Result<(Transacted, Vec<Option<u64>>, Vec<Bytes>), MutationError> {
        self.cluster.shared.counters.transactions.add(1);
        let transaction = transaction.into_proto();
        if transaction.keys().next().is_none() {
            let message = "a transaction without a key".to_owned();
            return Err(MutationError::Invalid { message });
        }
        let actions = transaction.then.iter().chain(&transaction.otherwise);
        let leased = Vec::from_iter(actions.filter_map(|action| lease_use(action.act.as_ref()?)));
        self.grant_own(leased).await?;
        let counts = crate::transaction::Counts::of(&transaction);
        let executed = self.transact_anywhere(transaction, Bytes::new(), wait).await;
        let mut executed = executed.map_err(|failure| self.failed(failure))?;
        let keys = std::mem::take(&mut executed.result.appended_keys);
        let transacted = Transacted::of(executed.common_revision.unwrap_or(0), executed.result, &counts)
            .map(|transacted| (transacted, executed.revisions, keys));
        transacted.ok_or_else(|| self.misanswered("a transaction").into())
    }

    /// Forgets, in the whole shard that holds `key`, what was superseded at or before a revision: it is the oldest that can
    /// be read afterwards. What a shard's retention has forgotten already stays forgotten.
    ///
    /// # Errors
    /// [`MutationError::FutureRevision`] where the shard has not come so far.
    pub async fn compact(&self, key: impl Into<Bytes>, revision: u64) -> Result<Written, MutationError> {
        let compact = Compact {
            key: key.into(),
            revision,
            append_floor: 0,
        };
        self.write(mutation::Op::Compact(compact)).await
    }

    /// Raises the revision of the key's shard to `revision`, at most 2^52, and compacts there. A restore does
    /// this so that no revision of the lost cluster is used again.
    ///
    /// It is invalid for a moment after a shard's first write.
    pub async fn skip_revisions(
        &self,
        key: impl Into<Bytes>,
        revision: u64,
    ) -> Result<Written, MutationError> {
        let key = key.into();
        self.write(mutation::Op::SkipRevisions(Compact {
            key,
            revision,
            append_floor: 0,
        }))
        .await
    }

    /// Watches a range, which may span shards: what changes is told as it is made, by each shard in the order of its
    /// revisions. Ends when every shard is watched, within the deadline of this handle's operations, or later if
    /// the hosts' answers wait behind events that are still arriving.
    pub async fn watch(&self, range: KeyRange, options: WatchOptions) -> Result<Watch, WatchError> {
        let watch = Watch::new(self, range, options)?;
        watch.begin(self.options.deadline).await
    }

    /// Where a key lives, as far as this client knows: for those who place work near data. May be out of date.
    #[must_use]
    pub fn locate(&self, key: &[u8]) -> Location {
        let (shard, _) = self.cluster.routes.shard_of(key);
        Location {
            shard_id: shard.id,
            range: KeyRange {
                start: shard.start.clone(),
                end: shard.end.clone(),
            },
            home: shard.home.as_deref().map(str::to_owned),
        }
    }

    /// A range cut where a shard ends, as far as this client knows.
    #[must_use]
    pub fn parts_of(&self, range: &KeyRange) -> Vec<KeyRange> {
        let table = self.cluster.routes.table();
        let (mut parts, mut next) = (Vec::new(), range.start.clone());
        loop {
            let end = nearer(&table.shard_of(&next).end, &range.end);
            // There is no empty key.
            let start = match next.is_empty() {
                true => Bytes::from_static(&[0]),
                false => next,
            };
            let is_last = end == range.end;
            next = end.clone();
            parts.push(KeyRange { start, end });
            if is_last {
                return parts;
            }
        }
    }

    /// Asks for the shard map now, instead of when a host sends a request on: after moves that the application knows of,
    /// or now and then, so that the first request after a move costs no redirect.
    pub async fn refresh_map(&self) -> Result<(), ReadError> {
        let refreshed = crate::seam::within(
            &self.config().clock,
            self.options.deadline,
            self.cluster.refresh(u64::MAX),
        )
        .await;
        let (end, cause) = match refreshed {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(setback)) => (End::Attempts, setback.cause),
            Err(_) => (End::Deadline, "no host sent the map in time".to_owned()),
        };
        let failure = Failure {
            end,
            attempts: 1,
            cause,
        };
        Err(self.failed(failure).into())
    }

    /// What this client did so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.cluster.shared.counters.read()
    }

    /// How many attempts, of all handles, were refused for lack of memory. An unknown outcome hides them.
    #[doc(hidden)]
    #[must_use]
    pub fn memory_refusals(&self) -> u64 {
        self.cluster.shared.counters.memory_refusals.count()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.cluster.shared
    }

    pub(crate) fn config(&self) -> &ClientConfig {
        &self.cluster.shared.config
    }

    /// How long an operation may take.
    pub(crate) fn deadline(&self) -> Duration {
        self.options.deadline
    }

    pub(crate) async fn write(&self, op: mutation::Op) -> Result<Written, MutationError> {
        let (revision, outcome) = self.mutate(op).await?;
        Ok(Written {
            revision,
            existed: outcome.existed,
            previous: outcome.previous,
        })
    }

    pub(crate) async fn mutate(&self, op: mutation::Op) -> Result<(u64, MutationResult), MutationError> {
        let answer = self.perform(Operation::Mutation(op)).await?;
        match answer.result {
            reply::Result::Mutation(outcome) => Ok((answer.revision, outcome)),
            _ => Err(self.misanswered("a mutation").into()),
        }
    }

    pub(crate) fn misanswered(&self, what: &str) -> Failure {
        self.failed(Failure {
            end: End::UnknownOutcome,
            attempts: 1,
            cause: format!("{what} was answered with the result of something else"),
        })
    }

    pub(crate) async fn perform(&self, operation: Operation) -> Result<Answer, Failure> {
        let call = self.call(operation);
        call.run().await.map_err(|failure| self.failed(failure))
    }

    pub(crate) fn call(&self, operation: Operation) -> Call<'_> {
        let mut call = Call::new(&self.cluster, &self.options, operation).with_timing(self.timing);
        call.is_unconfirmed = self.is_unconfirmed;
        call.entity_write = self.entity_write.as_deref();
        call.passive = self.passive.as_deref();
        if self.follows_read_rule {
            call.by_read_rule()
        } else {
            call
        }
    }

    pub(crate) fn failed(&self, failure: Failure) -> Failure {
        let counters = &self.cluster.shared.counters;
        counters.failures.add(1);
        if matches!(failure.end, End::UnknownOutcome | End::SessionExpired) {
            counters.unknown_outcomes.add(1);
        }
        failure
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("endpoints", &self.config().endpoints)
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

/// Where a key lives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The shard.
    pub shard_id: u64,
    /// The shard's keys.
    pub range: KeyRange,
    /// The address of the host that leads it, if known.
    pub home: Option<String>,
}

/// On the wire revision 0 stands for the newest.
fn past(revision: u64) -> Result<u64, ReadError> {
    let message = || "revision 0 is before the first change".to_owned();
    match revision {
        0 => Err(ReadError::Invalid { message: message() }),
        revision => Ok(revision),
    }
}

/// A host answered a read with the result of something else.
pub(crate) fn misread() -> Failure {
    let cause = "a read was answered with another operation's result".to_owned();
    Failure {
        end: End::Refused(Refusal::Incompatible),
        attempts: 1,
        cause,
    }
}
