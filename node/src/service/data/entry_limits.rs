//! Keeps a shard's entries within the limits of [`storage::shard::admission`].

use client::proto::{Code, Reply};
use godwit_budget::{NEGLIGIBLE_BYTES, Reservation, Stage};
use storage::shard::admission::{Field, Rejection, Workload};
use storage::shard::intents::{StepOutcome, Validity};
use storage::shard::{Limits, from_memory};
use storage::slice::{BYTES_MAX, Slice};

use super::decoded::Decoded;
use super::spread::Part;
use super::{closure, entity_limits, reply, results, steps};
use crate::host::{Host, LocalShard};

/// Answers and takes out the mutations that must not be proposed.
pub(super) fn reject_oversized(host: &Host, local: &LocalShard, part: &mut Part) {
    let own = local.store.limits();
    let limits = [host.limits_wanted(own), host.limits_in_force(own)];
    let (mut long, mut are_admitted) = (Vec::new(), Vec::new());
    part.refuse(|request| {
        let Some(rejection) = rejection_of(host, local, &limits, request) else {
            are_admitted.push(true);
            return None;
        };
        let reply = from_memory(|| refusal(host, local, request, rejection));
        if reply.is_none() {
            are_admitted.push(false);
            long.push((request.clone(), rejection));
        }
        reply
    });
    if !long.is_empty() {
        let mut are_admitted = are_admitted.into_iter();
        part.requests.retain(|_| are_admitted.next() == Some(true));
        host.spawn(refuse_in_turns(
            host.clone(),
            local.clone(),
            part.of(Vec::new()),
            long,
        ));
    }
}

/// Moves and restores bring data that was stored before, so a lowered limit spares them. It spares markers and locators
/// too, or an entity with a long id could not be pinned or destroyed. A stored key can be put again, however long.
fn rejection_of(
    host: &Host,
    local: &LocalShard,
    [limits, in_force]: &[Limits; 2],
    request: &Decoded,
) -> Option<Rejection> {
    let Some(mutation) = request.mutation() else {
        return Some(Rejection::Malformed);
    };
    let entity = mutation.entity.as_deref();
    let is_spared = entity.is_some_and(|it| it.carries) || closure::restore_id(request).is_some();
    let lowered = if is_spared { limits } else { in_force };
    let is_exempt = |key: &[u8]| entity.is_some() && lowered != limits && is_put_as_usual(host, request, key);
    let bytes = request.encoded()?.len();
    match limits.check_lowered(lowered, &is_exempt, mutation, bytes) {
        Err(Rejection::TooLarge(Field::Key, ..)) if lowered.key_bytes_max < limits.key_bytes_max => {
            let markers = entity.map_or(&[][..], |it| &it.markers[..]);
            // A write that has guessed the wrong slot must learn that, and try the one with its key.
            let is_miss = markers
                .iter()
                .any(|marker| is_stored(local, marker) == Some(false));
            let is_old = |key: &[u8]| is_miss || is_exempt(key) || is_stored(local, key) != Some(false);
            let mut any_key = *lowered;
            any_key.key_bytes_max = limits.key_bytes_max;
            let of_keys = limits.check_lowered(lowered, &is_old, mutation, bytes).err();
            of_keys.or_else(|| limits.check_lowered(&any_key, &is_exempt, mutation, bytes).err())
        }
        checked => checked.err(),
    }
}

/// Whether the request puts this key, and only as a marker or a locator.
fn is_put_as_usual(host: &Host, request: &Decoded, key: &[u8]) -> bool {
    let Some(operation) = request.operation() else {
        return false;
    };
    let map = host.map();
    let mut puts = operation.puts().filter(|put| put.key[..] == *key).peekable();
    puts.peek().is_some() && puts.all(|put| entity_limits::is_marker_or_locator(put, &map.collections))
}

/// `None` if only the file of a folded shard can tell.
fn is_stored(local: &LocalShard, key: &[u8]) -> Option<bool> {
    from_memory(|| local.store.find_marker(key, u64::MAX))?.ok()
}

/// For requests whose reads have too many keys to be validated on a runtime thread.
async fn refuse_in_turns(host: Host, local: LocalShard, part: Part, requests: Vec<(Decoded, Rejection)>) {
    for (request, rejection) in requests {
        let (owner, shard, alone) = (host.clone(), local.clone(), part.of(vec![request.clone()]));
        let step = move |slice: &mut Slice| {
            slice.visit(BYTES_MAX);
            refusal(&owner, &shard, &request, rejection)
        };
        let refusing = host.in_turn(part.replies.account(), step);
        let reply = refusing.await;
        alone.answer(|_| reply.clone());
    }
}

/// Leaves in `parts` what one entry has room for, and hands the rest to `requeue`. The part that fills the
/// entry goes last, so that a costly frame delays other clients by one entry at a time.
///
/// Reserves memory for the results, and refuses the mutations whose clients have no room for theirs.
pub(super) fn fill_entry(
    local: &LocalShard,
    parts: &mut Vec<Part>,
    requeue: impl FnMut(Part),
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
    waiting.chain(rest).for_each(requeue);
    (workload, reserved)
}

/// Returns the estimated size of the request's results.
fn add(workload: &mut Workload, request: &Decoded) -> usize {
    let before = workload.result_bytes();
    if let Some(mutation) = request.mutation() {
        workload.add_decoded(mutation);
    }
    (workload.result_bytes() - before) as usize
}

fn refusal(host: &Host, local: &LocalShard, request: &Decoded, rejection: Rejection) -> Reply {
    match rejection {
        // Writes that were computed from outdated reads deserve a retry, not an error.
        Rejection::TooLarge(Field::Key | Field::Value, ..) if has_outdated_reads(local, request) => {
            if local.group.is_leader() {
                steps::reply(request.id, 0, StepOutcome::Conflict { fence: 0 })
            } else {
                reply::not_home(request.id, reply::home_in_map(host, local.group.id()))
            }
        }
        Rejection::TooLarge(field, size, limit) => {
            let restated = request
                .mutation()
                .and_then(|mutation| entity_limits::restate(mutation, field, size, limit));
            let message = restated.unwrap_or_else(|| rejection.to_string());
            reply::error(request.id, Code::TooLarge, message)
        }
        Rejection::Malformed | Rejection::Lifetimes | Rejection::Ttl(_) => {
            reply::error(request.id, Code::Invalid, rejection.to_string())
        }
    }
}

fn has_outdated_reads(local: &LocalShard, request: &Decoded) -> bool {
    request.step().and_then(|step| step.part()).is_some_and(|part| {
        matches!(
            local.store.validate(&part.reads),
            Ok((Validity::Changed | Validity::Locked, _))
        )
    })
}
