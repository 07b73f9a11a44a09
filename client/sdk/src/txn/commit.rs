//! Two-phase commit: prepare at all shards but the anchor's, then commit there.
//!
//! What must hold: the commit is sent only after every prepare has succeeded, and the client aborts only
//! while no copy of the commit can still succeed. After an unknown outcome it leaves the parts to the hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use tokio::sync::watch;

use super::cleanup::Prepared;
use super::deadline::Deadline;
use super::predict::Predictor;
use super::renewal::Renewal;
use super::revisions::{Revisions, Wait};
use super::spans::{RangeMap, between, pieces, reads_by_shard, single, written_by};
use super::tx::Attempt;
use crate::append::{PendingKey, keys_of};
use crate::cluster::Cluster;
use crate::entity::{StagedCopy, carry_request_ids};
use crate::error::{End, Failure};
use crate::operation::KeyRange;
use crate::proto::action::Act;
use crate::proto::txn_step::Kind;
use crate::proto::{
    Action, ActionResult, DeleteRange, EntityWrite, KeyRun, Put, StepStatus, TransactionResult, TxnCommit,
    TxnId, TxnPart, TxnStep, Unit, mutation, reply,
};
use crate::request::Operation;
use crate::routes::{RoutingTable, Shard};
use crate::seeded_bug;
use crate::setback::Refusal;

/// The first part stays locked until all are prepared.
pub(super) const SHARDS_MAX: usize = 1_024;

/// What a client's transactions share.
#[derive(Default)]
pub(crate) struct Coordinator {
    /// By shard: the range version, and the fence that a conflict reported under it.
    fences: Mutex<BTreeMap<u64, (u64, u64)>>,
    /// The shards at which the latest queued transaction had to wait.
    contended: Mutex<BTreeSet<u64>>,
    pub(super) predictor: Predictor,
    pub(super) kept_at: super::keep::KeptAt,
    /// Each task of cleanup holds a receiver.
    pub(super) cleanups: watch::Sender<()>,
}

/// What the anchor's shard remembers of a transaction, and what its caller waits for.
#[derive(Default)]
pub(crate) struct Terms {
    /// A request id, and the anchor that all attempts with that id use.
    pub(crate) request: Option<(Bytes, Bytes)>,
    pub(crate) succeeded: bool,
    pub(crate) wait: Wait,
    /// An attempt that has visited entities gets an empty mark without this.
    pub(crate) mark: Option<EntityWrite>,
    /// The former keys of an entity that moves to the anchor.
    pub(crate) moved_from: Option<KeyRange>,
    /// A copy of such keys, which the commit must first bring up to date.
    pub(crate) staged: Option<StagedCopy>,
}

impl Terms {
    /// Anchors the transaction at an entity's marker, whose shard keeps the entity's request ids.
    pub(crate) fn owned_by(marker: &Bytes, request_id: Bytes) -> Self {
        Self {
            request: Some((request_id, marker.clone())),
            mark: Some(EntityWrite {
                owner: marker.clone(),
                ..EntityWrite::default()
            }),
            ..Self::default()
        }
    }
}

pub(crate) struct Committed {
    pub(super) revisions: Revisions,
    pub(crate) succeeded: bool,
    /// The result of each write, by its first key; `None` if a shard answered from memory.
    pub(crate) results: Option<BTreeMap<Bytes, ActionResult>>,
    /// The number of the appends in the anchor's shard.
    pub(crate) append_number: u64,
    /// `None` if this is the outcome of an earlier request.
    pub(super) appended_keys: Option<Vec<Bytes>>,
}

/// `None`: the attempt conflicts, and has no effect.
pub(super) fn commit(
    attempt: &Attempt,
    terms: Terms,
    gate: u64,
) -> BoxFuture<'_, Result<Option<Committed>, Failure>> {
    Box::pin(async move {
        let (deadline, reads, mut writes) = (&attempt.deadline, attempt.reads(), attempt.writes());
        let (mut appends, pending_keys): (Vec<Put>, Vec<PendingKey>) = attempt.appends().into_iter().unzip();
        let mut done = Committed {
            revisions: Revisions::of_reads(&reads),
            succeeded: terms.succeeded,
            results: Some(BTreeMap::new()),
            append_number: 0,
            appended_keys: None,
        };
        // An append in the anchor's shard takes no lock, and gets its key with the commit.
        let first_append = appends.first().map(|put| put.key.clone());
        let first_written = first_append.or_else(|| writes.first().map(|(range, _)| anchor_in(range)));
        let first_written = first_written.map(|anchor| (Bytes::new(), anchor));
        let Some((request_id, anchor)) = terms.request.or(first_written) else {
            return Ok(attempt.is_consistent().await?.then_some(done));
        };
        // The anchor and the ranges reach other shards, which may lie outside an entity's jurisdiction. So they name no key of it.
        let widen = |KeyRange { start, end }: KeyRange| KeyRange {
            start: attempt.entities.around(&start).map_or(start, |it| it.start),
            end: attempt.entities.around(&end).map_or(end, |it| it.end),
        };
        let anchor = widen(single(&anchor)).start;
        let mark = terms
            .mark
            .or_else(|| (!attempt.entities.is_empty()).then(EntityWrite::default));
        let marked = mark.map(|mark| deadline.marked(mark));
        let deadline = marked.as_ref().unwrap_or(deadline);
        let cluster = &deadline.client.cluster;
        let table = cluster.routes.table();
        let mut id = TxnId {
            fence: cluster.coordinator.fence(table.shard_of(&anchor)),
            nonce: [cluster.shared.random(), cluster.shared.random()]
                .map(u64::to_be_bytes)
                .concat()
                .into(),
            anchor: anchor.clone(),
            owner: 0,
        };
        let anchor_shard = table.shard_of(&id.anchor).id;
        let mut receipts = BTreeMap::new();
        for put in &mut appends {
            let is_prepared = table.shard_of(&put.key).id != anchor_shard;
            if is_prepared && put.receipt().is_none() {
                let next = receipts.len();
                let index = *receipts.entry(put.key.clone()).or_insert(next);
                put.set_receipt(&id.nonce, index);
            }
            writes.push((single(&put.key), Act::Put(put.clone())));
            // The commit reports its number, so its receipt need not be fetched.
            put.append.take_if(|_| !is_prepared);
        }
        let mut parts = divide(&table, &reads, writes)?;
        let mut own = parts.remove(&anchor_shard).unwrap_or_default();
        let ranges = Vec::from_iter(parts.values().map(hull).map(widen));
        let others = ranges
            .iter()
            .cloned()
            .map(|KeyRange { start, end }| KeyRun { start, end })
            .collect();
        let public_anchor = || public_anchor(cluster, table.shard_of(&anchor), &anchor, &parts);
        id.anchor = public_anchor();
        let mut renewal = Renewal::begin(cluster, &id, ranges.iter().map(|it| it.start.clone()).collect());
        let mut prepared = Prepared::new(&deadline.client, &id, ranges);
        let preparing = prepare(deadline, &id, gate, parts.values().collect(), &mut done);
        let is_prepared = match renewal.during(preparing).await {
            // The caller may have lost the right to that key, and still have it to its own.
            Err(failure) if matches!(failure.end, End::Refused(Refusal::Denied)) && id.anchor != anchor => {
                drop(Box::pin(deadline.caller().refresh_map()).await);
                if public_anchor() == id.anchor {
                    return Err(failure);
                }
                false
            }
            outcome => outcome?,
        };
        let mut staged = None;
        if let Some(copy) = terms.staged.filter(|_| is_prepared) {
            let (marked, read) = renewal.during(copy.complete(deadline)).await?;
            // There the source is not locked.
            if table.shard_of(&read.start).id == table.shard_of(&id.anchor).id {
                let at = own.reads.partition_point(|other| other.start < read.start);
                own.reads.insert(at, read);
            }
            staged = Some(marked);
        }
        let deadline = staged.as_ref().unwrap_or(deadline);
        let deadline = &match terms.moved_from.filter(|_| is_prepared) {
            Some(source) => {
                renewal
                    .during(Box::pin(carry_request_ids(deadline, source)))
                    .await?
            }
            None => deadline.after_progress(),
        };
        if !is_prepared || deadline.left().is_zero() {
            prepared.abort();
            return Ok(None);
        }
        let kind = Kind::Commit(TxnCommit {
            part: Some(own.clone()),
            others,
            succeeded: terms.succeeded,
        });
        // Seeded bug B54: the client aborts while its commit is open.
        prepared.may_abort = seeded_bug::is_on("B54");
        let committing = deadline.send_as(step(&id, &anchor, gate, kind), request_id);
        let answer = match renewal.during(committing).await {
            Ok(answer) => answer,
            Err(failure) => {
                prepared.may_abort |= !failure.is_outcome_unknown();
                return Err(failure);
            }
        };
        match answer.result {
            reply::Result::Transaction(result) => {
                done.revisions.applied = Some(prepared.finish(terms.wait));
                done.append_number = result.append_number;
                done.add(&own, result);
                done.revisions.note_commit(anchor.clone(), own, answer.revision);
                drop(renewal);
                let keys = keys_of(deadline, appends, done.append_number).await?;
                for (pending, key) in pending_keys.iter().zip(&keys) {
                    pending.set(key);
                }
                done.appended_keys = Some(keys);
                Ok(Some(done))
            }
            reply::Result::Step(result) => {
                prepared.abort();
                cluster.coordinator.learn(&answer.shard, result.fence);
                (done.succeeded, done.results) = (result.succeeded, None);
                done.append_number = result.append_number;
                done.revisions = Revisions::of_duplicate(&anchor, answer.revision);
                Ok((result.status() == StepStatus::Duplicate).then_some(done))
            }
            _ => Err(Failure::misanswered()),
        }
    })
}

/// The anchor that the `others` get to see. For a confined key that is a boundary in its `shard`, which every
/// host knows.
fn public_anchor(cluster: &Cluster, shard: &Shard, key: &Bytes, others: &BTreeMap<u64, TxnPart>) -> Bytes {
    let leaves = |confined: &KeyRange| others.values().any(|part| !confined.contains(&hull(part).start));
    match cluster.directory.confined_around(key).filter(leaves) {
        Some(confined) => anchor_in(&confined).max(shard.start.clone()),
        None => key.clone(),
    }
}

/// Whether all parts are prepared.
async fn prepare(
    deadline: &Deadline,
    id: &TxnId,
    gate: u64,
    parts: Vec<&TxnPart>,
    done: &mut Committed,
) -> Result<bool, Failure> {
    let calls = parts
        .iter()
        .map(|&part| deadline.send(step(id, &hull(part).start, gate, Kind::Prepare(part.clone()))));
    let calls = Vec::from_iter(calls);
    for (answer, part) in join_all(calls).await.into_iter().zip(parts) {
        if let Ok(answer) = &answer {
            done.revisions.note_prepare(part, answer);
        }
        match answer.map(|answer| answer.result) {
            Ok(reply::Result::Transaction(result)) => done.add(part, result),
            Err(failure) if !failure.is_outcome_unknown() => return Err(failure),
            // Whatever became of a prepare, nothing takes effect without the commit.
            Err(failure) if deadline.left().is_zero() => {
                return Err(Failure {
                    end: End::Deadline,
                    ..failure
                });
            }
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn divide(
    table: &RoutingTable,
    reads: &RangeMap<u64>,
    writes: Vec<(KeyRange, Act)>,
) -> Result<BTreeMap<u64, TxnPart>, Failure> {
    let mut parts = reads_by_shard(table, reads);
    for (range, act) in writes {
        for (shard, KeyRange { start, end }) in pieces(table, &range) {
            let act = match &act {
                Act::DeleteRange(_) => Act::DeleteRange(DeleteRange { start, end }),
                single => single.clone(),
            };
            parts
                .entry(shard)
                .or_default()
                .writes
                .push(Action { act: Some(act) });
        }
    }
    if parts.len() > SHARDS_MAX {
        let cause = format!(
            "the transaction spans {} shards; the limit is {SHARDS_MAX}",
            parts.len()
        );
        return Err(Failure::refused(Refusal::TooLarge, cause));
    }
    Ok(parts)
}

fn written(part: &TxnPart) -> impl Iterator<Item = KeyRange> {
    part.writes
        .iter()
        .filter_map(|action| written_by(action.act.as_ref()?))
}

/// The smallest range that covers a part.
fn hull(part: &TxnPart) -> KeyRange {
    let ranges = part
        .reads
        .iter()
        .map(|read| between(&read.start, &read.end))
        .chain(written(part));
    let widen = |a: KeyRange, b: KeyRange| KeyRange {
        start: a.start.min(b.start),
        end: if a.end.is_empty() || b.end.is_empty() {
            Bytes::new()
        } else {
            a.end.max(b.end)
        },
    };
    ranges.reduce(widen).unwrap_or_default()
}

/// The first key of a range. No key is empty.
pub(crate) fn anchor_in(range: &KeyRange) -> Bytes {
    range.start.clone().max(Bytes::from_static(&[0]))
}

pub(super) fn step(id: &TxnId, key: &Bytes, gate: u64, kind: Kind) -> Operation {
    let step = TxnStep {
        id: Some(id.clone()),
        key: key.clone(),
        gate,
        kind: Some(kind),
    };
    Operation::Mutation(mutation::Op::Step(Box::new(step)))
}

/// Returns the outcome that the shard of `key` remembers under the same sequence or request id, or else
/// conflicts.
pub(crate) fn cancel(key: &[u8]) -> Operation {
    step(
        &TxnId::default(),
        &Bytes::copy_from_slice(key),
        0,
        Kind::Cancel(Unit {}),
    )
}

impl Committed {
    /// The keys of the `appends` that were committed, by this request or by an earlier copy.
    pub(crate) async fn take_keys(
        &mut self,
        deadline: &Deadline,
        appends: Vec<Put>,
    ) -> Result<Vec<Bytes>, Failure> {
        match self.appended_keys.take() {
            Some(keys) => Ok(keys),
            None => keys_of(deadline, appends, self.append_number).await,
        }
    }

    fn add(&mut self, part: &TxnPart, result: TransactionResult) {
        match &mut self.results {
            Some(results) if !result.replayed || part.writes.is_empty() => {
                results.extend(written(part).map(|range| range.start).zip(result.results));
            }
            lost => *lost = None,
        }
    }
}

impl Coordinator {
    /// A fence of another range version may be ahead of the shard that has the anchor, and so escape a
    /// decision.
    fn fence(&self, shard: &Shard) -> u64 {
        let known = self.fences().get(&shard.id).copied();
        known
            .filter(|(generation, _)| *generation == shard.generation)
            .map_or(0, |(_, fence)| fence)
    }

    fn learn(&self, shard: &Shard, fence: u64) {
        if fence > self.fence(shard) {
            self.fences().insert(shard.id, (shard.generation, fence));
        }
    }

    pub(super) fn contended(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        self.contended.lock().expect("no panic under this lock")
    }

    fn fences(&self) -> MutexGuard<'_, BTreeMap<u64, (u64, u64)>> {
        self.fences.lock().expect("no panic under this lock")
    }
}
