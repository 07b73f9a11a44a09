//! Serves `Enqueue`, and makes the steps of transactions respect the shard's [`Queue`].
//!
//! A place lives as long as the task of its latest request. That task keeps the request's share of the host's
//! memory, and ends the place of a client that has gone silent.

use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use client::proto::request::Op;
use client::proto::{Enqueue, EnqueueResult, Reply, reply::Result as Answer};
use placement::KeyRange;
use prost::Message;
use storage::shard::command::{KeyRun, Operation};
use storage::shard::intents::{Step, StepKind};
use storage::shard::{Outcome, OutcomeKind};
use tokio::time::{Instant, timeout, timeout_at};

use super::arbiter::{Contention, conflict};
use super::queue::{Claim, Queue, Signal, Verdict};
use super::waits::pass_gates;
use crate::host::{Host, LocalShard};
use crate::service::data::spread::{Part, give_up_at};
use crate::service::data::{authorize::Guard, decoded::Decoded, reply};

/// A request waits until the next multiple of this at most, so that its client can renew its places in other
/// shards. All waiters then do so together, and share frames.
const RENEWAL_INTERVAL_MS: u64 = 1_000;
/// A place ends this long after its latest reply.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// Serves a part with one `Enqueue`.
pub(crate) fn enqueue(host: &Host, local: &LocalShard, part: Part) {
    let Some(Op::Enqueue(asked)) = &part.requests[0].op else {
        return;
    };
    let (ticket, actor) = (asked.ticket, &part.caller.actor);
    if !local.group.is_leader() {
        let home = local
            .group
            .leader_host()
            .and_then(|leader| host.map().address(leader));
        return part.answer(|request| reply::not_home(request.id, home.clone()));
    }
    if ticket < Enqueue::TICKET_MIN {
        return answer(&part, EnqueueResult::default());
    }
    let reads = asked.reads.iter().map(|run| range(&run.start, &run.end));
    let wanted = Claim {
        reads: reads.clone().collect(),
        writes: asked
            .writes
            .iter()
            .map(|run| range(&run.start, &run.end))
            .collect(),
    };
    // Whoever may only read a key waits for its writers, but never makes them wait.
    let guard = Guard::new(host, actor);
    let held = Claim {
        reads: reads.filter(|keys| guard.may_write(keys)).collect(),
        writes: wanted.writes.clone(),
    };
    let place = queue(local).join(ticket, &actor.principal, held);
    let wait_ms = RENEWAL_INTERVAL_MS - host.now_ms() % RENEWAL_INTERVAL_MS;
    let until = give_up_at(&part).min(Instant::now() + Duration::from_millis(wait_ms));
    let local = local.clone();
    host.spawn(async move {
        answer(&part, wait_for_turn(&local, until, ticket, &wanted).await);
        if let Some(place) = place {
            expire(&local, &part, ticket, place).await;
        }
    });
}

async fn wait_for_turn(local: &LocalShard, until: Instant, ticket: u64, claim: &Claim) -> EnqueueResult {
    let (mut result, blocker) = (EnqueueResult::default(), || queue(local).blocker(ticket, claim));
    while !result.blocked
        && let Some(mut ahead) = blocker()
    {
        result.waited = true;
        result.blocked = timeout_at(until, ahead.changed()).await.is_err();
    }
    result
}

async fn expire(local: &LocalShard, part: &Part, ticket: u64, mut place: Signal) {
    if !part.replies.is_closed() {
        let _ = timeout(SILENCE_MAX, async { while place.changed().await.is_ok() {} }).await;
    }
    let mut queue = queue(local);
    // Otherwise the place has ended, or belongs to a later request.
    if place.has_changed().is_ok() {
        queue.leave(ticket, &part.caller.actor.principal);
    }
}

/// Takes out or cancels the steps that may not run now. Returns the resolves, for [`note_resolves`].
pub(super) fn order_steps(host: &Host, local: &LocalShard, part: &mut Part) -> Vec<Step> {
    let mut resolves = Vec::new();
    if queue(local).is_empty() {
        return resolves;
    }
    for request in std::mem::take(&mut part.requests) {
        let resolve = request
            .step()
            .filter(|it| matches!(it.kind, Some(StepKind::Resolve(_))));
        resolves.extend(resolve.cloned());
        let next = order_step(host, local, part, request);
        part.requests.extend(next);
    }
    resolves
}

/// Returns what goes on now.
fn order_step(host: &Host, local: &LocalShard, part: &Part, request: Decoded) -> Option<Decoded> {
    let Some(step) = request.step().filter(|step| step.gate >= Enqueue::TICKET_MIN) else {
        return Some(request);
    };
    let footprint = step.part().map(|own| own.footprint()).unwrap_or_default();
    let keys = |runs: &[KeyRun]| runs.iter().map(|run| range(&run.start, &run.end)).collect();
    let claim = Claim {
        reads: keys(&footprint.reads),
        writes: keys(&footprint.writes),
    };
    let (ticket, verdict) = (step.gate, queue(local).judge(step.gate, &claim));
    match verdict {
        Verdict::Proceed => return Some(request),
        Verdict::Yield if matches!(step.kind, Some(StepKind::Commit(_))) => return Some(cancel(request)),
        Verdict::Yield => part.of(vec![request]).answer(|it| conflict(host, it.id)),
        Verdict::Wait(_) => {
            let part = part.of(vec![request]);
            host.spawn(step_later(host.clone(), local.clone(), part, ticket, claim));
        }
    }
    None
}

/// Only the log may make a commit conflict: another copy of it may have succeeded, or still be on its way.
fn cancel(mut commit: Decoded) -> Decoded {
    if let Some(mut mutation) = commit.mutation().cloned()
        && let Some(Operation::Step(step)) = &mut mutation.operation
    {
        step.kind = Some(StepKind::Cancel(()));
        commit.request.op = Some(Op::Mutation(mutation.encode_to_vec().into()));
    }
    Decoded::new(commit.request)
}

async fn step_later(host: Host, local: LocalShard, part: Part, ticket: u64, claim: Claim) {
    let judge = || queue(&local).judge(ticket, &claim);
    while let Verdict::Wait(mut ahead) = judge()
        && timeout_at(give_up_at(&part), ahead.changed()).await.is_ok()
    {}
    pass_gates(&host, &local, part);
}

/// Call this once the resolves are queued for the log, so that the steps which it releases follow them.
pub(super) fn note_resolves(local: &LocalShard, resolves: &[Step]) {
    for step in resolves {
        match step.kind {
            Some(StepKind::Resolve(true)) => queue(local).note_commit(&step.id),
            _ => queue(local).note_abort(&step.id),
        }
    }
}

/// Admits the next transaction after a successful prepare or commit.
pub(crate) fn note_outcome(local: &LocalShard, part: &Part, request: &Decoded, outcome: &Outcome) {
    if matches!(outcome.kind, OutcomeKind::Transacted { .. })
        && let Some(step) = request.step()
    {
        let owner = &part.caller.actor.principal;
        match step.kind {
            Some(StepKind::Prepare(_)) => queue(local).note_prepare(step.gate, owner, step.id.clone()),
            _ => queue(local).leave(step.gate, owner),
        }
    }
}

fn answer(part: &Part, result: EnqueueResult) {
    part.answer(|request| Reply {
        id: request.id,
        revision: 0,
        result: Some(Answer::Enqueue(result)),
    });
}

pub(super) fn range(start: &Bytes, end: &Bytes) -> KeyRange {
    KeyRange {
        start: start.to_vec(),
        end: (!end.is_empty()).then(|| end.to_vec()),
    }
}

fn queue(local: &LocalShard) -> MutexGuard<'_, Queue> {
    crate::sync::lock(&Contention::of(local).queue)
}
