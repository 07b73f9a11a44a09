//! Conditional transactions over any keys.
//!
//! One that lies in one shard and compares no range is a single mutation. Otherwise the client evaluates it as a
//! shard would, and commits the result. Each shard reports the results of its writes, so a write reads its key only to
//! count a previous value against the limit.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join, try_join_all};
use tokio::task::coop::consume_budget;

use super::branch::{SCAN_PAIRS_MAX, check_ranges, check_size, checked, pairs_max};
use super::commit::{Committed, Terms, anchor_in, cancel};
use super::deadline::Deadline;
use super::queue::{Footprint, check_rights};
use super::revisions::{Executed, Revisions, Wait};
use super::run::{Contender, Retries};
use super::spans::{between, single, written_by};
use super::tx::{Attempt, Read, bytes_of};
use super::unchanged::{are_unchanged, compared_ranges, is_range};
use crate::append::{self, as_append};
use crate::client::Client;
use crate::dispatch::Answer;
use crate::error::{End, Failure};
use crate::paging::Order;
use crate::proto::action::Act;
use crate::proto::action_result::Result as Acted;
use crate::proto::compare::Operand;
use crate::proto::{
    ActionResult, Compare, DeleteRangeResult, GetResult, KeyValue, Relation, Scan, ScanResult, StepStatus,
    Transaction, TransactionResult, mutation, reply,
};
use crate::request::Operation;
use crate::setback::Refusal;

/// The limits of a transaction's results, as within a shard.
const RESULT_BYTES_MAX: usize = 4 << 20;
const RESULT_PAIRS_MAX: usize = 128 * SCAN_PAIRS_MAX;
/// Bounds the values in memory.
const GETS_AT_ONCE: usize = 32;

impl Client {
    pub(crate) fn transact_anywhere(
        &self,
        mut transaction: Transaction,
        request_id: Bytes,
        wait: Wait,
    ) -> BoxFuture<'_, Result<Executed, Failure>> {
        Box::pin(async move {
            check_size(transaction.compares.len() + transaction.then.len() + transaction.otherwise.len())?;
            check_ranges(&transaction)?;
            append::prepare(&mut transaction, &request_id)?;
            let deadline = Deadline::new(self);
            if !transaction.compares.iter().any(is_range) && !transaction.has_client_scans() {
                let whole = Operation::Mutation(mutation::Op::Transaction(transaction.clone()));
                let answer = deadline.send_as(whole, request_id.clone()).await?;
                match answer.result {
                    reply::Result::Transaction(mut result) => {
                        let appends = append::taken_appends(&transaction, result.succeeded);
                        append::add_keys(&deadline, appends, &mut result).await?;
                        return Ok(Executed::in_one_shard(answer.revision, result));
                    }
                    reply::Result::Step(_) => {}
                    _ => return Err(Failure::misanswered()),
                }
            }
            over_shards(&deadline, &transaction, request_id, wait).await
        })
    }
}

fn over_shards<'f>(
    deadline: &'f Deadline,
    transaction: &'f Transaction,
    request_id: Bytes,
    wait: Wait,
) -> BoxFuture<'f, Result<Executed, Failure>> {
    Box::pin(async move {
        let plan = Plan::new(&deadline.client, transaction, request_id, wait)?;
        let (mut done, read) = match plan.commit(deadline).await {
            Ok(committed) => committed,
            Err(failure) => (
                earlier_outcome(deadline, plan.request.clone(), failure).await?,
                Vec::new(),
            ),
        };
        let acts = plan.branch(done.succeeded);
        if wait == Wait::Revisions {
            done.revisions.complete(deadline, acts).await;
        }
        let result = plan.result(deadline, &mut done, read).await?;
        Ok(done.revisions.attach(result, acts, &plan.first_key))
    })
}

/// Whether the comparisons hold, and the results of the chosen branch's reads.
type Evaluated = (bool, Vec<Option<Acted>>);

/// A transaction whose lists are checked.
pub(crate) struct Plan<'a> {
    compares: &'a [Compare],
    then: Vec<Act>,
    otherwise: Vec<Act>,
    /// Its first append, or the first key that it may write, or else its first.
    first_key: Bytes,
    pub(crate) request: Option<(Bytes, Bytes)>,
    wait: Wait,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(
        client: &Client,
        transaction: &'a Transaction,
        request_id: Bytes,
        wait: Wait,
    ) -> Result<Self, Failure> {
        let table = client.cluster.routes.table();
        let (then, otherwise) = (
            checked(&table, &transaction.then)?,
            checked(&table, &transaction.otherwise)?,
        );
        // A retry must find its request id whichever list it takes, and however the shards have changed.
        let first_append = then.iter().chain(&otherwise).find(|act| as_append(act).is_some());
        let anchor = first_append
            .into_iter()
            .chain(&then)
            .chain(&otherwise)
            .find_map(written_by)
            .as_ref()
            .map(anchor_in);
        let first_key = anchor
            .as_ref()
            .or(transaction.keys().next())
            .cloned()
            .unwrap_or_default();
        Ok(Self {
            compares: &transaction.compares,
            then,
            otherwise,
            first_key,
            request: Some(request_id).filter(|id| !id.is_empty()).zip(anchor),
            wait,
        })
    }

    fn branch(&self, succeeded: bool) -> &[Act] {
        if succeeded { &self.then } else { &self.otherwise }
    }

    fn keys(&self) -> Footprint {
        footprint(self.compares, self.then.iter().chain(&self.otherwise))
    }

    /// Appends do not queue behind each other.
    fn queued_keys(&self) -> Footprint {
        let acts = self.then.iter().chain(&self.otherwise);
        footprint(self.compares, acts.filter(|act| as_append(act).is_none()))
    }

    /// As within one shard, the caller also needs the rights for what is not executed.
    pub(crate) fn unchecked_keys(&self) -> Option<Footprint> {
        (!self.compares.is_empty() || !self.otherwise.is_empty()).then(|| self.keys())
    }

    /// Chooses a branch, buffers its writes, and returns the results of its reads.
    pub(crate) fn evaluate<'f>(
        &'f self,
        attempt: &'f Attempt,
        ranges_hold: bool,
        unchecked: Option<Footprint>,
    ) -> BoxFuture<'f, Result<Evaluated, Failure>> {
        Box::pin(async move {
            let permitted = check_rights(&attempt.deadline, &self.first_key, unchecked.unwrap_or_default());
            let compared = async { Ok(ranges_hold && all_hold(attempt, self.compares).await?) };
            let (succeeded, ()) = try_join(compared, permitted).await?;
            Ok((succeeded, evaluate(attempt, self.branch(succeeded)).await?))
        })
    }

    /// Joins the results of the reads with those of the writes.
    pub(crate) async fn result(
        &self,
        deadline: &Deadline,
        done: &mut Committed,
        read: Vec<Option<Acted>>,
    ) -> Result<TransactionResult, Failure> {
        let acts = self.branch(done.succeeded);
        let appends = Vec::from_iter(acts.iter().filter_map(as_append).cloned());
        let appended_keys = done.take_keys(deadline, appends).await?;
        let results = done.results.take().map(|written| {
            let results = acts
                .iter()
                .zip(read)
                .map(|(act, read)| read.or_else(|| result_of(act, &written)));
            Vec::from_iter(results.map(|result| ActionResult { result }))
        });
        Ok(TransactionResult {
            succeeded: done.succeeded,
            replayed: results.is_none(),
            results: results.unwrap_or_default(),
            append_number: done.append_number,
            appended_keys,
        })
    }

    /// Retries until an attempt commits. Also returns the results of that attempt's reads.
    async fn commit(&self, deadline: &Deadline) -> Result<(Committed, Vec<Option<Acted>>), Failure> {
        let Self {
            compares,
            then,
            otherwise,
            ..
        } = self;
        let (ranges, mut has_changed) = (compared_ranges(deadline, compares)?, false);
        let mut retries = Retries::new(deadline.clone(), contender(compares, then));
        let may_write = then.iter().chain(otherwise).any(|act| written_by(act).is_some());
        let has_waited = may_write && retries.queue_if_busy(|| self.queued_keys()).await?;
        // Queues check the rights too.
        let mut unchecked = self.unchecked_keys().filter(|_| !has_waited);
        loop {
            let attempt = retries.begin().await?;
            if !has_changed && !are_unchanged(&attempt, attempt.reader(None), &ranges).await? {
                has_changed = true;
                // The cut may precede the change.
                if attempt.has_cut() {
                    continue;
                }
            }
            let (succeeded, read) = self.evaluate(&attempt, !has_changed, unchecked.take()).await?;
            let terms = Terms {
                request: self.request.clone(),
                succeeded,
                wait: self.wait,
                ..Terms::default()
            };
            if let Some(done) = retries.commit(&attempt, terms).await? {
                return Ok((done, read));
            }
        }
    }
}

fn footprint<'a>(compares: &[Compare], acts: impl Iterator<Item = &'a Act> + Clone) -> Footprint {
    let read = acts.clone().filter_map(|act| match act {
        Act::Get(get) => Some(single(&get.key)),
        Act::Scan(scan) => Some(between(&scan.start, &scan.end)),
        Act::Put(put) => (put.return_previous || put.add.is_some()).then(|| single(&put.key)),
        Act::Delete(delete) => delete.return_previous.then(|| single(&delete.key)),
        Act::DeleteRange(_) => None,
    });
    let compared = compares.iter().map(|compare| match &compare.operand {
        Some(Operand::Unchanged(since)) => between(&compare.key, &since.end),
        _ => single(&compare.key),
    });
    Footprint {
        reads: compared.chain(read).map(|range| (range, ())).collect(),
        writes: acts.filter_map(written_by).map(|range| (range, ())).collect(),
    }
}

/// A transaction races if it overwrites the very state that it expects.
fn contender(compares: &[Compare], then: &[Act]) -> Contender {
    let written = footprint(&[], then.iter()).writes;
    let is_swap = |compare: &Compare| {
        compare.relation() == Relation::Equal
            && matches!(
                compare.operand,
                Some(Operand::Value(_) | Operand::Version(1..) | Operand::ModRevision(1..))
            )
            && written.at(&compare.key).is_some()
    };
    if compares.iter().any(is_swap) {
        Contender::Racing
    } else {
        Contender::Queuing
    }
}

/// Reads and prepares do not know the request id, and may refuse the retry of a request that was executed.
pub(crate) fn earlier_outcome(
    deadline: &Deadline,
    request: Option<(Bytes, Bytes)>,
    failure: Failure,
) -> BoxFuture<'_, Result<Committed, Failure>> {
    Box::pin(async move {
        if let (Some((request_id, anchor)), End::Refused(_)) = (request, failure.end)
            && let Ok(Some(done)) = recorded_outcome(deadline, request_id, &anchor).await
        {
            return Ok(done);
        }
        Err(failure)
    })
}

/// The outcome that the anchor's shard has recorded under a request id. The lookup records nothing.
pub(crate) async fn recorded_outcome(
    deadline: &Deadline,
    request_id: Bytes,
    anchor: &Bytes,
) -> Result<Option<Committed>, Failure> {
    let Answer { revision, result, .. } = deadline.send_as(cancel(anchor), request_id).await?;
    Ok(match result {
        reply::Result::Step(found) if found.status() == StepStatus::Duplicate => Some(Committed {
            revisions: Revisions::of_duplicate(anchor, revision),
            succeeded: found.succeeded,
            append_number: found.append_number,
            appended_keys: None,
            results: None,
        }),
        _ => None,
    })
}

/// A false outcome rests on one comparison alone, so changes to the other keys must not make it conflict.
async fn all_hold(attempt: &Attempt, compares: &[Compare]) -> Result<bool, Failure> {
    let mut reads = Vec::new();
    for compares in compares.chunks(GETS_AT_ONCE) {
        let keyed = compares.iter().filter(|compare| !is_range(compare));
        let checks = Vec::from_iter(keyed.map(|compare| check(attempt, compare)));
        let (held, mut failed): (Vec<_>, Vec<_>) = try_join_all(checks)
            .await?
            .into_iter()
            .partition(|(finding, _)| *finding == Finding::Holds);
        failed.sort_by_key(|(finding, _)| *finding != Finding::NeverAgain);
        if let Some((finding, read)) = failed.into_iter().next() {
            // A cut may precede the change.
            if finding != Finding::NeverAgain || attempt.has_cut() {
                attempt.note(read);
            }
            return Ok(false);
        }
        reads.extend(held.into_iter().map(|(_, read)| read));
    }
    reads.into_iter().for_each(|read| attempt.note(read));
    Ok(true)
}

#[derive(PartialEq, Eq)]
enum Finding {
    Holds,
    Fails,
    /// It expects a revision that the key has left behind, and revisions never repeat.
    NeverAgain,
}

/// Drops the stored value as it arrives, so that a chunk's values are never in memory together.
async fn check(attempt: &Attempt, compare: &Compare) -> Result<(Finding, Read), Failure> {
    let (pair, read) = attempt.fetch(compare.key.clone()).await?;
    let is_past = compare.relation() == Relation::Equal
        && matches!(compare.operand, Some(Operand::ModRevision(expected) | Operand::CreateRevision(expected))
            if (1..=read.revision).contains(&expected));
    // It stands for a token from before an entity's move.
    let is_impossible =
        compare.relation() == Relation::Less && matches!(compare.operand, Some(Operand::Version(0)));
    let finding = match holds(compare, pair) {
        true => Finding::Holds,
        false if is_past || is_impossible => Finding::NeverAgain,
        false => Finding::Fails,
    };
    Ok((finding, read))
}

/// Fails as soon as the reads that share `bytes` are far over the limit of results, instead of holding them all.
async fn stored_within(
    attempt: &Attempt,
    key: &Bytes,
    bytes: &AtomicUsize,
) -> Result<Option<KeyValue>, Failure> {
    let pair = attempt.stored(key.clone()).await?;
    let added = pair.as_ref().map_or(0, |pair| pair.value.len());
    // Twice, since the transaction's own writes may replace some of them.
    match bytes.fetch_add(added, Ordering::Relaxed) + added > 2 * RESULT_BYTES_MAX {
        true => Err(results_too_large()),
        false => Ok(pair),
    }
}

fn results_too_large() -> Failure {
    let cause = format!("the transaction returns more than the limit of {RESULT_BYTES_MAX} bytes");
    Failure::refused(Refusal::ResultsTooLarge, cause)
}

fn holds(compare: &Compare, pair: Option<KeyValue>) -> bool {
    let (exists, pair) = (pair.is_some(), pair.unwrap_or_default());
    let ordering = match &compare.operand {
        Some(Operand::Version(version)) => pair.version.cmp(version),
        Some(Operand::CreateRevision(revision)) => pair.create_revision.cmp(revision),
        Some(Operand::ModRevision(revision)) => pair.mod_revision.cmp(revision),
        Some(Operand::Exists(wanted)) => exists.cmp(wanted),
        Some(Operand::Lease(lease)) => pair.lease.cmp(lease),
        Some(Operand::Value(value)) if exists => pair.value.cmp(value),
        Some(Operand::Value(_) | Operand::Unchanged(_)) | None => return false,
    };
    match compare.relation() {
        Relation::Equal => ordering.is_eq(),
        Relation::NotEqual => ordering.is_ne(),
        Relation::Greater => ordering.is_gt(),
        Relation::Less => ordering.is_lt(),
    }
}

/// Buffers a list's writes, and returns the results of its reads.
async fn evaluate(attempt: &Attempt, acts: &[Act]) -> Result<Vec<Option<Acted>>, Failure> {
    let (mut results, mut get_bytes, mut scan_bytes) = (Vec::new(), 0, RESULT_BYTES_MAX);
    let mut pairs_left = RESULT_PAIRS_MAX;
    for acts in batches(acts) {
        let stored_bytes = AtomicUsize::new(0);
        let gets = Vec::from_iter(
            acts.iter()
                .filter_map(|act| Some(stored_within(attempt, returned_key(act)?, &stored_bytes))),
        );
        let mut stored = try_join_all(gets).await?.into_iter();
        for act in acts {
            consume_budget().await;
            let pair = returned_key(act).and_then(|key| attempt.visible(key, stored.next().flatten()));
            get_bytes += pair.as_ref().map_or(0, |pair| pair.value.len());
            results.push(match act {
                Act::Get(_) => Some(Acted::Get(GetResult { pair })),
                Act::Scan(range) => {
                    let page = scan(attempt, range, pairs_left, &mut scan_bytes).await?;
                    pairs_left -= page.pairs.len();
                    Some(Acted::Scan(page))
                }
                write => {
                    attempt.write(write.clone());
                    None
                }
            });
        }
        if get_bytes > RESULT_BYTES_MAX {
            return Err(results_too_large());
        }
    }
    // Scans get what the gets leave.
    scan_bytes = RESULT_BYTES_MAX - get_bytes;
    for result in &mut results {
        if let Some(Acted::Scan(page)) = result {
            truncate(page, SCAN_PAIRS_MAX, &mut scan_bytes);
        }
    }
    Ok(results)
}

/// Divides a list into runs that each read up to [`GETS_AT_ONCE`] keys, however many writes lie between
/// those.
fn batches(acts: &[Act]) -> Vec<&[Act]> {
    let mut gets = 0_usize;
    let batches = acts.split_inclusive(|act| {
        let is_get = returned_key(act).is_some();
        gets += usize::from(is_get);
        is_get && gets.is_multiple_of(GETS_AT_ONCE)
    });
    batches.collect()
}

/// The single key whose value an action returns.
fn returned_key(act: &Act) -> Option<&Bytes> {
    match act {
        Act::Get(get) => Some(&get.key),
        Act::Put(put) => put.return_previous.then_some(&put.key),
        Act::Delete(delete) => delete.return_previous.then_some(&delete.key),
        Act::Scan(_) | Act::DeleteRange(_) => None,
    }
}

async fn scan(
    attempt: &Attempt,
    scan: &Scan,
    pairs_left: usize,
    bytes_left: &mut usize,
) -> Result<ScanResult, Failure> {
    let range = between(&scan.start, &scan.end);
    if scan.count_only {
        return Ok(ScanResult {
            count: attempt.count(range).await?,
            ..ScanResult::default()
        });
    }
    let limit = pairs_max(scan).min(pairs_left);
    let pairs = attempt
        .scan(range, Order::of(scan), limit + 1, *bytes_left)
        .await?;
    let mut page = ScanResult {
        pairs,
        reverse: scan.reverse,
        ..ScanResult::default()
    };
    truncate(&mut page, limit, bytes_left);
    // Slices of the reply would keep the pairs that were cut off in memory.
    for pair in &mut page.pairs {
        (pair.key, pair.value) = (
            Bytes::copy_from_slice(&pair.key),
            Bytes::copy_from_slice(&pair.value),
        );
    }
    page.pairs.shrink_to_fit();
    Ok(page)
}

fn truncate(page: &mut ScanResult, limit: usize, bytes_left: &mut usize) {
    for (at, pair) in page.pairs.iter().enumerate() {
        if at == limit || bytes_of(pair) > *bytes_left {
            return page.truncate(at);
        }
        *bytes_left -= bytes_of(pair);
    }
}

fn result_of(write: &Act, written: &BTreeMap<Bytes, ActionResult>) -> Option<Acted> {
    let range = written_by(write)?;
    let pieces = written
        .range(range.start.clone()..)
        .take_while(|(key, _)| range.contains(key));
    pieces
        .filter_map(|(_, piece)| piece.result.clone())
        .reduce(|sum, piece| match (sum, piece) {
            (Acted::DeleteRange(a), Acted::DeleteRange(b)) => Acted::DeleteRange(DeleteRangeResult {
                keys: a.keys + b.keys,
            }),
            (first, _) => first,
        })
}
