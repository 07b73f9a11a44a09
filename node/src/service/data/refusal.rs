//! Error messages that name the cause of a refused mutation and the limit that it broke.
//!
//! A shard's outcome is replicated and says only "too large" or "invalid". The details are derived here,
//! from the request and the shard's limits. They never decide whether a mutation is refused.

use std::collections::BTreeSet;

use client::proto::{Code, Reply};
use storage::shard::command::{Act, Action, Mutation, Operation as Op, Transaction};
use storage::shard::{LEASE_RANGE_BYTES_MAX, LEASE_RANGES_MAX, Outcome, OutcomeKind, Refusal, ShardStore};

use super::{decoded::Decoded, reply};

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("the transaction deletes more than {0} keys by range, or returns more than {1} bytes")]
    RangeOrResult(u64, u64),
    #[error("the transaction returns more than the limit of {0} bytes")]
    Result(u64),
    #[error("lease {0} has reached the limit of {1} keys")]
    LeaseKeys(u64, u64),
    #[error("in one shard, a lease can have {0} ranges, and the ranges of all leases {1} bytes")]
    LeaseRanges(usize, usize),
    #[error("the shard has reached the limit of {0} leases (limits.leases_max)")]
    Leases(u64),
    #[error("a key must not be empty")]
    EmptyKey,
    #[error("a mutation needs a session id other than 0")]
    NoSession,
    #[error("the sequence number is {0}; it must be at least 1, and at least the low-water mark {1}")]
    Sequence(u64, u64),
    #[error("a lease needs an id other than 0 and a time to live of 1 ms to 366 days; got id {0} and {1} ms")]
    Grant(u64, u64),
    #[error("a branch of a transaction may change each key only once")]
    ChangedTwice,
    #[error("a deleted range must end after its start, and must not overlap another change of its branch")]
    Range,
    #[error("a transaction cannot read at a past revision")]
    PastRead,
    #[error(
        "a shard begins at \"{0}\", among the keys that appends to this prefix have yet to get: merge it with the \
         shard before it, or use another prefix"
    )]
    AppendBoundary(String),
}

/// The reply to a mutation, with a specific message if it was refused.
pub(super) fn explained(request: &Decoded, outcome: Outcome, store: &ShardStore) -> Reply {
    let (code, cause) = match outcome.kind {
        OutcomeKind::Refused(Refusal::TooLarge) => (
            Code::TooLarge,
            request.operation().and_then(|op| too_large(op, store)),
        ),
        OutcomeKind::Refused(Refusal::Invalid) => {
            let cause = request.mutation().and_then(invalid);
            (
                Code::Invalid,
                cause.or_else(|| append_boundary(request.operation()?, store)),
            )
        }
        OutcomeKind::Refused(Refusal::TooManyLeases) => {
            (Code::NoSpace, Some(Cause::Leases(store.limits().leases_max)))
        }
        _ => return reply::mutation(request.id, outcome),
    };
    match cause {
        Some(cause) => {
            let mut error = reply::problem(code, cause.to_string());
            error.of_results = matches!(cause, Cause::Result(_));
            reply::failure(request.id, error)
        }
        None => reply::mutation(request.id, outcome),
    }
}

/// Sizes were checked before the proposal, so the cause lies in what the shard holds.
fn too_large(op: &Op, store: &ShardStore) -> Option<Cause> {
    let (limits, operands) = (store.limits(), operands(op));
    if let Some(lease) = store.overfull_lease(operands.into_iter().map(|(key, lease)| (lease, key))) {
        return Some(Cause::LeaseKeys(lease, limits.lease_keys_max));
    }
    match op {
        Op::GrantLease(_) => Some(Cause::LeaseRanges(LEASE_RANGES_MAX, LEASE_RANGE_BYTES_MAX)),
        Op::Transaction(transaction) if !acts(transaction).any(|act| matches!(act, Act::DeleteRange(_))) => {
            Some(Cause::Result(limits.transaction_bytes_max))
        }
        Op::Transaction(_) | Op::Step(_) => Some(Cause::RangeOrResult(
            limits.transaction_pairs_max,
            limits.transaction_bytes_max,
        )),
        _ => None,
    }
}

fn invalid(mutation: &Mutation) -> Option<Cause> {
    match mutation.operation.as_ref()? {
        _ if mutation.session == 0 => Some(Cause::NoSession),
        Op::OpenSession(_) => None,
        _ if mutation.sequence < mutation.low_water.max(1) => {
            Some(Cause::Sequence(mutation.sequence, mutation.low_water))
        }
        op if operands(op).iter().any(|(key, ..)| key.is_empty()) => Some(Cause::EmptyKey),
        Op::GrantLease(grant) => Some(Cause::Grant(grant.lease, grant.ttl_ms)),
        Op::Transaction(transaction) => invalid_branch(&transaction.then)
            .or_else(|| invalid_branch(&transaction.otherwise))
            .or_else(|| {
                acts(transaction).find_map(|act| matches!(act, Act::DeleteRange(_)).then_some(Cause::Range))
            }),
        _ => None,
    }
}

fn append_boundary(op: &Op, store: &ShardStore) -> Option<Cause> {
    let start = store.range().start;
    let mut appended = op.puts().filter_map(|put| put.appended_keys());
    appended
        .any(|keys| keys.contains(&start))
        .then(|| Cause::AppendBoundary(start.escape_ascii().to_string()))
}

fn invalid_branch(actions: &[Action]) -> Option<Cause> {
    let mut changed = BTreeSet::new();
    actions.iter().find_map(|action| match action.act.as_ref()? {
        Act::Put(put) if put.append.is_none() && !changed.insert(&put.key) => Some(Cause::ChangedTwice),
        Act::Delete(delete) if !changed.insert(&delete.key) => Some(Cause::ChangedTwice),
        Act::Get(get) if get.revision > 0 => Some(Cause::PastRead),
        Act::Scan(scan) if scan.revision > 0 => Some(Cause::PastRead),
        _ => None,
    })
}

/// Each single key of an operation, with its lease.
fn operands(op: &Op) -> Vec<(&[u8], u64)> {
    match op {
        Op::Put(put) => vec![(&put.key, put.lease)],
        Op::CompareAndSet(swap) => vec![(&swap.key, swap.lease)],
        Op::Delete(delete) => vec![(&delete.key, 0)],
        Op::Compact(compact) => vec![(&compact.key, 0)],
        Op::GrantLease(grant) => vec![(&grant.key, 0)],
        Op::KeepLease(keep) => vec![(&keep.key, 0)],
        Op::RevokeLease(revoke) => vec![(&revoke.key, 0)],
        Op::Transaction(transaction) => {
            let compared = transaction.compares.iter().map(|compare| (&compare.key[..], 0));
            compared.chain(acts(transaction).filter_map(operand)).collect()
        }
        Op::Step(step) => {
            let anchor = std::iter::once((&step.id.anchor[..], 0));
            let writes = step.part().into_iter().flat_map(|part| &part.writes);
            anchor
                .chain(writes.filter_map(|action| operand(action.act.as_ref()?)))
                .collect()
        }
        _ => Vec::new(),
    }
}

fn operand(act: &Act) -> Option<(&[u8], u64)> {
    match act {
        Act::Put(put) => Some((&put.key, put.lease)),
        Act::Delete(delete) => Some((&delete.key, 0)),
        Act::Get(get) => Some((&get.key, 0)),
        _ => None,
    }
}

fn acts(transaction: &Transaction) -> impl Iterator<Item = &Act> {
    let actions = transaction.then.iter().chain(&transaction.otherwise);
    actions.filter_map(|action| action.act.as_ref())
}
