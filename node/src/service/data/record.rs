//! What is served, as the profiler counts it.

use bytes::Bytes;
use client::entity::layout;
use client::proto::{ReadMode, Request};
use godwit_control::profiler;
use storage::shard::command::{Act, Action, Operation as Change};
use storage::shard::intents::{Step, StepKind, StepOutcome};
use storage::shard::{Outcome, OutcomeKind, Refusal};

use super::decoded::Decoded;
use super::span::{self, Span};
use super::spread::Caller;
use crate::host::{AccessOf, Host, LocalShard};
use crate::security::{Denied, Verb};

/// Counts what a mutation touched.
pub(in crate::service) fn record_mutation(
    host: &Host,
    local: &LocalShard,
    caller: &Caller,
    request: &Decoded,
    outcome: &Outcome,
) {
    if outcome.kind == OutcomeKind::Refused(Refusal::Forbidden) {
        host.security()
            .refuse(&caller.actor, "write", Denied::Lease(Verb::Write));
    }
    let acted = |actions: &[Action], span| record_actions(host, local, caller, request, actions, span);
    let (op, key): (_, &Bytes) = match request.operation() {
        // The entity is not in this slot.
        Some(Change::Put(_) | Change::Delete(_)) if matches!(outcome.kind, OutcomeKind::Step(_)) => return,
        Some(Change::Put(put)) => (profiler::Op::Put, &put.key),
        Some(Change::Delete(delete)) => (profiler::Op::Delete, &delete.key),
        Some(Change::CompareAndSet(cas)) => (profiler::Op::CompareAndSet, &cas.key),
        Some(Change::Transaction(it)) => {
            let OutcomeKind::Transacted { succeeded, .. } = outcome.kind else {
                return;
            };
            let taken = if succeeded { &it.then } else { &it.otherwise };
            return acted(taken, span::of_transaction(it));
        }
        Some(Change::Step(step)) => return record_step(host, step, outcome, acted),
        // No accesses to keys.
        Some(
            Change::OpenSession(_)
            | Change::Compact(_)
            | Change::SkipRevisions(_)
            | Change::GrantLease(_)
            | Change::KeepLease(_)
            | Change::RevokeLease(_),
        )
        | None => return,
    };
    let bytes = request.encoded().map_or(0, Bytes::len);
    record(host, local, caller, request, op, key, bytes);
}

/// The reads of a transaction over shards were counted when they were served.
fn record_step(host: &Host, step: &Step, outcome: &Outcome, acted: impl Fn(&[Action], Option<Span>)) {
    let Some(part) = step.part().filter(|_| !outcome.replayed) else {
        return;
    };
    let metrics = &host.metrics().transactions;
    match outcome.kind {
        OutcomeKind::Step(StepOutcome::Conflict { .. }) => metrics.conflicts.inc(),
        OutcomeKind::Transacted { .. } => {
            if matches!(&step.kind, Some(StepKind::Commit(commit)) if !commit.others.is_empty()) {
                metrics.commits.inc();
            }
            acted(&part.writes, span::of_step(step));
        }
        _ => {}
    }
}

fn record_actions(
    host: &Host,
    local: &LocalShard,
    caller: &Caller,
    request: &Request,
    actions: &[Action],
    span: Option<Span>,
) {
    let span = span.as_ref().map(|(first, last)| (&first[..], &last[..]));
    for act in actions.iter().filter_map(|action| action.act.as_ref()) {
        // All appends to a prefix count as one key, which is never among those that they have yet to get. A split
        // there would stop them.
        let appended = match act {
            Act::Put(put) => put
                .appended_keys()
                .map(|keys| keys.start.max(local.store.range().start)),
            _ => None,
        };
        let (op, key, bytes) = match act {
            Act::Put(put) => (
                profiler::Op::Put,
                appended.as_ref().unwrap_or(&put.key),
                put.key.len() + put.value.len(),
            ),
            Act::Delete(delete) => (profiler::Op::Delete, &delete.key, delete.key.len()),
            Act::Get(get) => (profiler::Op::Get, &get.key, get.key.len()),
            Act::Scan(scan) => (profiler::Op::Scan, &scan.start, scan.start.len()),
            Act::DeleteRange(range) => (profiler::Op::Delete, &range.start, range.start.len()),
        };
        if !is_passive(request, key) {
            let access = access_of(local, caller, request, op, key, bytes);
            host.record_access(AccessOf { span, ..access }, request.workload_ms);
        }
    }
}

/// Counts one access of a shard: by the user that the request names, or else the caller.
pub(in crate::service) fn record(
    host: &Host,
    local: &LocalShard,
    caller: &Caller,
    request: &Request,
    op: profiler::Op,
    key: &[u8],
    bytes: usize,
) {
    if !is_passive(request, key) && !is_scan_of_collection(host, request) {
        let access = access_of(local, caller, request, op, key, bytes);
        host.record_access(access, request.workload_ms);
    }
}

fn is_passive(request: &Request, key: &[u8]) -> bool {
    let is_named = |key: layout::StoredKey<'_>| {
        request
            .passive
            .contains(&layout::name_hash(key.collection, key.id))
    };
    !request.passive.is_empty() && layout::parse(key).is_some_and(is_named)
}

/// As exports and backups make them. Their pages begin at some entity's key, and are no use of it.
fn is_scan_of_collection(host: &Host, request: &Request) -> bool {
    let Some(client::proto::request::Op::Scan(scan)) = request.op.as_ref().filter(|_| host.has_collections())
    else {
        return false;
    };
    let is_claimed = |name: &str| {
        scan.start
            .strip_prefix(name.as_bytes())
            .is_some_and(|rest| rest.starts_with(b"/"))
    };
    (scan.passive || layout::parse_range(&scan.start, &scan.end).is_none())
        && host.map().collections.iter().any(|it| is_claimed(&it.name))
}

fn access_of<'a>(
    local: &LocalShard,
    caller: &'a Caller,
    request: &'a Request,
    op: profiler::Op,
    key: &'a [u8],
    bytes: usize,
) -> AccessOf<'a> {
    let user = if request.user_id.is_empty() {
        &caller.user
    } else {
        &request.user_id
    };
    let by_lease = !op.is_write() && matches!(request.read_mode(), ReadMode::Lease | ReadMode::Rule);
    let is_unasked = request.read_mode() == ReadMode::Stale || request.unconfirmed || request.in_snapshot;
    AccessOf {
        shard: local.group.id(),
        is_keyspace: false,
        origin: &caller.origin,
        origin_id: caller.origin_id,
        op,
        by_lease,
        is_quorumless: by_lease || is_unasked && !op.is_write(),
        rule_read: (by_lease && request.read_mode() == ReadMode::Rule).then(|| rule_read_at(&local.group)),
        key,
        span: None,
        user,
        bytes: bytes as u64,
    }
}

/// For a read that the local replica of `group` has served.
pub fn rule_read_at(group: &raft::Group) -> profiler::RuleRead {
    match group.is_leader() {
        true => profiler::RuleRead::AtHome,
        false => profiler::RuleRead::AtHolder,
    }
}
