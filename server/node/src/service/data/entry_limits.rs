//! Keeps a shard's entries within the limits of [`storage::shard::admission`].

use client::proto::request::Op;
use client::proto::{Code, Reply, Request};
use godwit_http::budget::{NEGLIGIBLE_BYTES, Reservation, Stage};
use storage::shard::admission::{Field, Rejection, Workload};
use storage::shard::command::Operation;
use storage::shard::intents::{StepOutcome, Validity};

use super::admission::{home_in_map, queue_mutations};
use super::spread::Part;
use super::{reply, results, steps, waits};
use crate::host::{Host, LocalShard};

/// Answers and takes out the mutations that must not be proposed.
pub(super) fn reject_oversized(host: &Host, local: &LocalShard, part: &Part, mutations: &mut Vec<Request>) {
    if mutations.is_empty() {
        return;
    }
    let (limits, mut rejections) = (local.store.limits(), Vec::new());
    let rejected = Vec::from_iter(mutations.extract_if(.., |request| {
        match &request.op {
            Some(Op::Mutation(encoded)) => limits
                .check(encoded)
                .inspect_err(|why| rejections.push(*why))
                .is_err(),
            _ => false,
        }
    }));
    if !rejected.is_empty() {
        let mut rejections = rejections.into_iter();
        part.of(rejected)
            .answer_some(|request| Some(refusal(host, local, request, rejections.next()?)));
    }
}

/// Leaves in `parts` what one entry has room for, and queues the rest again. The part that fills the entry goes
/// last, so that a costly frame delays other clients by one entry at a time.
///
/// Reserves memory for the results, and refuses the mutations whose clients have no room for theirs.
pub(super) fn fill_entry(
    host: &Host,
    local: &LocalShard,
    parts: &mut Vec<Part>,
) -> (Workload, Vec<Reservation>) {
    let (mut workload, mut reserved) = (Workload::new(&local.store), Vec::new());
    let (mut waiting, mut rest) = (std::mem::take(parts).into_iter(), None);
    while !workload.is_full()
        && let Some(mut part) = waiting.next()
    {
        let (mut taken, account) = (0, part.replies.account());
        let refused = Vec::from_iter(part.requests.extract_if(.., |request| {
            if workload.is_full() {
                return false;
            }
            let bytes = add(&mut workload, request);
            let has_room = bytes <= NEGLIGIBLE_BYTES
                || account
                    .try_reserve(Stage::Reply, bytes)
                    .map(|room| reserved.push(room))
                    .is_ok();
            taken += usize::from(has_room);
            !has_room
        }));
        if !refused.is_empty() {
            part.of(refused).answer(results::overloaded);
        }
        let later = part.requests.split_off(taken);
        rest = (!later.is_empty()).then(|| part.of(later));
        parts.extend((taken > 0).then_some(part));
    }
    waiting
        .chain(rest)
        .for_each(|part| queue_mutations(host, local, part));
    (workload, reserved)
}

/// Returns the estimated size of the request's results.
fn add(workload: &mut Workload, request: &Request) -> usize {
    let before = workload.result_bytes();
    if let Some(Op::Mutation(encoded)) = &request.op {
        workload.add_mutation(encoded);
    }
    (workload.result_bytes() - before) as usize
}

fn refusal(host: &Host, local: &LocalShard, request: &Request, rejection: Rejection) -> Reply {
    match rejection {
        // Writes that were computed from outdated reads deserve a retry, not an error.
        Rejection::TooLarge(Field::Key | Field::Value, ..) if has_outdated_reads(local, request) => {
            if local.group.is_leader() {
                steps::reply(request.id, 0, StepOutcome::Conflict { fence: 0 })
            } else {
                reply::not_home(request.id, home_in_map(host, local.group.id()))
            }
        }
        Rejection::TooLarge(..) => reply::error(request.id, Code::TooLarge, rejection.to_string()),
        Rejection::Malformed => reply::error(request.id, Code::Invalid, rejection.to_string()),
    }
}

fn has_outdated_reads(local: &LocalShard, request: &Request) -> bool {
    let Some(Operation::Step(step)) = waits::operation_of(request) else {
        return false;
    };
    step.part().is_some_and(|part| {
        matches!(
            local.store.validate(&part.reads).0,
            Validity::Changed | Validity::Locked
        )
    })
}
