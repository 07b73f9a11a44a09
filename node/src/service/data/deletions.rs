//! Admission of deletions of folded keys, which return to memory for the retention period.
//!
//! Replicas fold independently, and hosts differ in memory. So before a large deletion is proposed, each voter sets aside
//! what it needs. One that does not answer in time, or runs 0.5, is passed over.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::proto::Code;
use futures_util::future::join_all;
use godwit_control::proto::{DeletionNotice, DeletionVerdict};
use placement::ShardId;
use storage::shard::admission::{DeletedKeys, RangeDeletions};
use storage::shard::command::Operation;
use storage::slice::Slice;
use tokio::time::{timeout, timeout_at};

use super::bookkeeping::adds_data;
use super::decoded::Decoded;
use super::spread::{Part, deadline_of, give_up_at};
use super::{admission, reply};
use crate::host::{Host, LocalShard, SMALL_GROWTH_BYTES};
use crate::sync;

/// Ranges that take more must fit as a whole. Smaller ones are judged like single keys, so parts can always be deleted.
const LARGE_BYTES: u64 = 1 << 20;
const REMEDY: &str = "delete the keys in smaller parts first";
const VOTER_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest that memory is set aside for a deletion that has not begun.
const LIFE_MAX: Duration = Duration::from_secs(60);

/// The memory that a deletion takes here, and its keys.
type Counted = (u64, DeletedKeys);

/// Takes out the requests whose ranges must be counted first. They are submitted again afterwards.
pub(super) fn count_ranges(host: &Host, local: &LocalShard, part: &mut Part) {
    let count_of = |request: &Decoded| {
        let uncounted = request.operation().filter(|_| request.range_bytes.is_none());
        local.store.range_deletions(uncounted?)
    };
    let mut at = 0;
    while let Some(request) = part.requests.get(at) {
        let Some(count) = count_of(request) else {
            at += 1;
            continue;
        };
        let request = part.requests.remove(at);
        host.spawn(count_in_turns(
            host.clone(),
            local.clone(),
            part.of(vec![request]),
            count,
        ));
    }
}

async fn count_in_turns(host: Host, local: LocalShard, mut part: Part, mut count: RangeDeletions) {
    let bytes_max = host.deletion_bytes_max().max(LARGE_BYTES);
    let worst = Arc::new(Mutex::new(None::<Counted>));
    let noted = worst.clone();
    let step = move |slice: &mut Slice| match count.step(slice) {
        Ok(false) if count.bytes() <= bytes_max => {
            *sync::lock(&noted) = Some((count.bytes_at_worst(), count.keys_at_worst()));
            ControlFlow::Continue(())
        }
        counted => ControlFlow::Break(counted.map(|_| (count.bytes(), count.keys()))),
    };
    let counting = timeout_at(give_up_at(&part), host.sliced(part.replies.account(), step));
    // A retry would count from the start again, and never get further.
    let at_worst = || sync::lock(&worst).take().filter(|(bytes, _)| *bytes < bytes_max);
    let counted = counting.await.ok().or_else(|| at_worst().map(Ok));
    let (bytes, keys) = match counted {
        // The count has ended early, so it must not be judged again when more may be free.
        Some(Ok((bytes, _))) if bytes > bytes_max => {
            return part
                .answer(|request| reply::error(request.id, Code::TooLarge, too_large(&host, bytes_max)));
        }
        Some(Ok(counted)) => counted,
        Some(Err(error)) => return part.answer(|request| reply::read_failed(request.id, &error)),
        None => {
            let cause = format!("the folded keys to delete were not counted in time; try again, or {REMEDY}");
            return part.answer(|request| reply::error(request.id, Code::Overloaded, cause.clone()));
        }
    };
    let life = deadline_of(&part.requests[0]);
    if let Some(verdict) = reserve_on_voters(&host, &local, (bytes, keys), life).await {
        return part.answer(|request| match verdict.is_too_large {
            true => reply::error(request.id, Code::TooLarge, verdict.refusal.clone()),
            false => reply::no_memory(request.id, verdict.refusal.clone()),
        });
    }
    part.requests[0].range_bytes = Some(bytes);
    admission::submit(&host, part);
}

/// Returns a refusal, and then nothing stays reserved.
async fn reserve_on_voters(
    host: &Host,
    local: &LocalShard,
    (bytes, keys): Counted,
    life: Duration,
) -> Option<DeletionVerdict> {
    if keys.bytes <= LARGE_BYTES {
        return None;
    }
    let own = reserve(host, local, &keys, bytes, life);
    if own.is_some() {
        return own;
    }
    let refusal = ask_voters(host, local.group.id(), &keys, life).await?;
    let withdrawn = DeletedKeys { count: 0, ..keys };
    reserve(host, local, &withdrawn, 0, life);
    ask_voters(host, local.group.id(), &withdrawn, life).await;
    Some(refusal)
}

/// Returns the gravest refusal.
async fn ask_voters(
    host: &Host,
    shard: ShardId,
    keys: &DeletedKeys,
    life: Duration,
) -> Option<DeletionVerdict> {
    let mut calls = Vec::new();
    for (voter, address) in host.other_voters(shard) {
        let Ok(mut control) = host.channels().control(&address) else {
            continue;
        };
        let notice = DeletionNotice {
            cluster_id: host.cluster_id().unwrap_or_default(),
            to_host: voter.0,
            shard_id: shard.0,
            keys: keys.count,
            bytes: keys.bytes,
            witness: keys.witness.clone(),
            life_ms: life.as_millis() as u64,
        };
        calls.push(async move {
            let answer = timeout(VOTER_TIMEOUT.min(life / 4), control.reserve_deletion(notice)).await;
            Some(answer.ok()?.ok()?.into_inner())
        });
    }
    let verdicts = join_all(calls).await.into_iter().flatten();
    let refusals = verdicts.filter(|verdict| !verdict.refusal.is_empty());
    refusals.max_by_key(|verdict| verdict.is_too_large)
}

/// A voter's answer to the home.
pub(in crate::service) fn reserve_for_home(host: &Host, notice: DeletionNotice) -> DeletionVerdict {
    let Some(local) = host.native_shard(ShardId(notice.shard_id)) else {
        return DeletionVerdict::default();
    };
    let keys = DeletedKeys {
        count: notice.keys,
        bytes: notice.bytes,
        witness: notice.witness,
    };
    let (bytes, life) = (
        local.store.unfolding_bytes(&keys),
        Duration::from_millis(notice.life_ms),
    );
    reserve(host, &local, &keys, bytes, life).unwrap_or_default()
}

/// Sets `bytes` aside on this host, or returns its refusal.
fn reserve(
    host: &Host,
    local: &LocalShard,
    keys: &DeletedKeys,
    bytes: u64,
    life: Duration,
) -> Option<DeletionVerdict> {
    let bytes_max = host.deletion_bytes_max().max(LARGE_BYTES);
    let is_too_large = bytes > bytes_max;
    let refusal = if is_too_large {
        too_large(host, bytes_max)
    } else {
        let large_bytes = if bytes > LARGE_BYTES { bytes } else { 0 };
        let reserved = host.reserve_deletion(local, keys.witness.clone(), large_bytes, life.min(LIFE_MAX));
        let shortage = reserved.err()?;
        format!(
            "the deletion needs {} MiB, but {shortage}; or {REMEDY}",
            bytes >> 20
        )
    };
    Some(DeletionVerdict {
        refusal,
        is_too_large,
    })
}

fn too_large(host: &Host, bytes_max: u64) -> String {
    format!(
        "the deletion would bring more folded keys back into memory than the {} MiB that host {} has free for \
         them (limits.memory_bytes_max); {REMEDY}",
        bytes_max >> 20,
        host.id().0
    )
}

/// What a request's other deletions of folded keys take. Ranges are cleared by many plain deletions, so those count
/// however small they are. A few keys among other work, such as the release of a lock, do not.
pub(super) fn small_bytes(local: &LocalShard, request: &Decoded) -> u64 {
    let Some(operation) = request.operation() else {
        return 0;
    };
    let is_plain = || match operation {
        Operation::Transaction(transaction) => transaction.compares.is_empty() && !adds_data(request),
        _ => matches!(operation, Operation::Delete(_)),
    };
    let of_ranges = request.range_bytes.filter(|bytes| *bytes <= LARGE_BYTES);
    match local.store.deletion_bytes(operation) + of_ranges.unwrap_or(0) {
        bytes if bytes >= SMALL_GROWTH_BYTES || is_plain() => bytes,
        _ => 0,
    }
}
