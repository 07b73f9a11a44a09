//! Requests that wait for a transaction's lock or for a gate.
//!
//! They wait outside the lanes, so the release is never queued behind them. After half of its time a request
//! that is still locked out gets `OVERLOADED`, which every SDK retries and which says that it was not
//! executed.

use std::time::Duration;

use client::proto::request::Op;
use client::proto::{Code, Hold, Reply, Request, reply::Result as Answer};
use storage::shard::command::KeyRun;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::arbiter::{Contention, conflict, flush_cleanups};
use super::gates::{CLOSED_MAX, WRITER_TOKEN_MIN};
use super::read_locks;
use crate::host::{Host, LocalShard};
use crate::service::data::decoded::Decoded;
use crate::service::data::queues::Lanes;
use crate::service::data::results::{answer_blocking, answer_reads};
use crate::service::data::spread::{Caller, Part, give_up_at};
use crate::service::data::writes::queue_mutations;
use crate::service::data::{authorize::Guard, reads::serve_read, reply};

/// From then on a waiting request goes before new prepares.
const STARVING_AFTER: Duration = Duration::from_millis(10);
/// Only the leader can delay prepares, so other replicas send a request there after this long.
const FOLLOWER_WAIT: Duration = Duration::from_millis(250);

/// Serves reads that were confirmed, at once or when their keys are released.
pub(crate) fn serve_reads(host: &Host, local: &LocalShard, part: &Part) {
    let serve = |request: &Request| serve_at_once(host, local, &part.caller, request);
    let left = answer_reads(host, local, part, serve);
    for locked in left.locked {
        serve_later(host, local, locked);
    }
    for uncached in left.uncached {
        let (owner, local) = (host.clone(), local.clone());
        host.spawn(async move {
            for locked in answer_blocking(&owner, &local, uncached, None, serve_at_once).await {
                serve_later(&owner, &local, locked);
            }
        });
    }
}

/// `None`: the read is for [`serve_later`].
fn serve_at_once(host: &Host, local: &LocalShard, caller: &Caller, request: &Request) -> Option<Reply> {
    serve_read(host, local, caller, request)
        .filter(|reply| !precedes_cut(request, reply) || pause(host, local, caller).is_zero())
        .filter(|_| !is_closing(request))
}

fn serve_later(host: &Host, local: &LocalShard, part: Part) {
    match is_closing(&part.requests[0]) {
        true => host.spawn(answer_closing(host.clone(), local.clone(), part)),
        false => host.spawn(read_later(host.clone(), local.clone(), part)),
    }
}

/// Whether this is a reader that holds no gate now, and is likely to close some next.
fn precedes_cut(request: &Request, reply: &Reply) -> bool {
    matches!(
        (&request.op, &reply.result),
        (Some(Op::Validate(asked)), Some(Answer::Validate(found)))
            if asked.hold() == Hold::Nothing && asked.gate < WRITER_TOKEN_MIN && !found.current
    )
}

/// Whether a reader closes a gate to all writes by this.
fn is_closing(request: &Request) -> bool {
    matches!(&request.op, Some(Op::Validate(asked)) if asked.hold() == Hold::Writes && (1..WRITER_TOKEN_MIN).contains(&asked.gate))
}

/// Answers once the writes that had passed the gate are applied. They would outdate the reply's revision.
async fn answer_closing(host: Host, local: LocalShard, part: Part) {
    let latest = give_up_at(&part).min(Instant::now() + CLOSED_MAX / 2);
    let _ = timeout_at(latest, Lanes::of(&local).mutations.barrier()).await;
    let mut request = Request::clone(&part.requests[0]);
    if let Some(Op::Validate(asked)) = &mut request.op {
        // The gate must not close again if its reader has given up meanwhile.
        asked.gate = 0;
    }
    serve_reads(&host, &local, &part.of(vec![Decoded::new(request)]));
}

fn pause(host: &Host, local: &LocalShard, caller: &Caller) -> Duration {
    Contention::of(local)
        .gates
        .pause(&Guard::new(host, &caller.actor).reader())
}

/// The confirmation still holds: any later state is one of the time of the request.
async fn read_later(host: Host, local: LocalShard, part: Part) {
    if let Some(Op::Validate(_)) = part.requests[0].op {
        sleep_until(give_up_at(&part).min(Instant::now() + pause(&host, &local, &part.caller))).await;
    }
    let spans = match &part.requests[0].op {
        Some(Op::Get(get)) => vec![KeyRun::single(&get.key)],
        Some(Op::History(history)) => vec![KeyRun::single(&history.key)],
        Some(Op::Scan(scan)) => vec![KeyRun::new(&scan.start, &scan.end)],
        _ => Vec::new(),
    };
    let read = |request: &Request| serve_read(&host, &local, &part.caller, request);
    let serve = || async {
        let mut left = answer_reads(&host, &local, &part, read);
        match left.uncached.pop() {
            Some(uncached) => answer_blocking(&host, &local, uncached, None, serve_read)
                .await
                .is_empty(),
            None => left.locked.is_empty(),
        }
    };
    wait(&host, &local, &part, spans, serve).await;
}

/// Proposes a single mutation again once its keys are released.
pub(crate) async fn mutate_later(host: Host, local: LocalShard, part: Part) {
    let request = &part.requests[0];
    let Some(operation) = request.operation() else {
        return part.answer(locked);
    };
    let propose = || {
        let is_free = !local.store.serves(request.r#gen) || !local.store.is_blocked(operation);
        if is_free {
            queue_mutations(&host, &local, part.of(part.requests.clone()));
        } else {
            read_locks::charge(&host, &local, operation);
        }
        std::future::ready(is_free)
    };
    let spans = local.store.footprint(operation).spans().cloned().collect();
    wait(&host, &local, &part, spans, propose).await;
}

/// Queues mutations for the log behind the waiting cleanups, each once the gates that delay it have opened.
pub(super) fn pass_gates(host: &Host, local: &LocalShard, mut part: Part) {
    flush_cleanups(host, local);
    let (gates, store) = (&Contention::of(local).gates, &local.store);
    if gates.are_open() {
        return queue_mutations(host, local, part);
    }
    for request in std::mem::take(&mut part.requests) {
        let operation = request.operation();
        let Some(arrival) = operation.and_then(|it| gates.arrive(it, store.footprint(it))) else {
            part.requests.push(request);
            continue;
        };
        // It would wait for a lock while its transaction holds others.
        if arrival.is_prepare && operation.is_some_and(|it| store.is_blocked(it)) {
            part.of(vec![request]).answer(|it| conflict(host, it.id));
            continue;
        }
        let part = part.of(vec![request]);
        let (owner, local) = (host.clone(), local.clone());
        host.spawn(async move {
            let gates = &Contention::of(&local).gates;
            gates.pass(&arrival, give_up_at(&part)).await;
            // If writes got through, the passes of a distant backup would never agree.
            if gates.is_held_for_backup(&arrival, &local.store.range()) {
                return part.answer(|request| {
                    reply::error(request.id, Code::Overloaded, "writes are paused for a backup")
                });
            }
            queue_mutations(&owner, &local, part);
        });
    }
    queue_mutations(host, local, part);
}

/// Calls `proceed` after each change of the locks until it returns true, or else answers the request.
async fn wait<F: Future<Output = bool>>(
    host: &Host,
    local: &LocalShard,
    part: &Part,
    spans: Vec<KeyRun>,
    proceed: impl Fn() -> F,
) {
    let _counted = host.metrics().transactions.begin_wait();
    flush_cleanups(host, local);
    let (starving_at, give_up_at) = (part.received + STARVING_AFTER, give_up_at(part));
    let mut precedence = None;
    loop {
        let signal = host.transactions().signal(part.shard);
        let changed = signal.notified();
        if proceed().await {
            return;
        }
        let now = Instant::now();
        if now >= give_up_at {
            return part.answer(locked);
        }
        if now >= part.received + FOLLOWER_WAIT && !local.group.is_leader() {
            return part.answer(|request| reply::not_home(request.id, reply::home_in_map(host, part.shard)));
        }
        if now >= starving_at {
            precedence.get_or_insert_with(|| Contention::of(local).gates.claim(spans.clone()));
        }
        let wake_at = if now < starving_at {
            starving_at
        } else {
            now + FOLLOWER_WAIT
        };
        let _ = timeout_at(wake_at.min(give_up_at), changed).await;
    }
}

fn locked(request: &Request) -> Reply {
    reply::error(request.id, Code::Overloaded, reply::LOCKED)
}
