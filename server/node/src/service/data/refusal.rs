//! Error messages that name the cause of a refused mutation and the limit that it broke.
//!
//! A shard's outcome is replicated and says only "too large" or "invalid". The details are derived here,
//! from the request and the shard's limits. They never decide whether a mutation is refused.

use std::collections::BTreeSet;

use client::proto::{
    Action, Code, Mutation, Reply, Request, Transaction, TxnStep, action::Act, mutation::Op, request,
};
use prost::Message;
use storage::shard::{Limits, Outcome, OutcomeKind, Refusal, ShardStore};

use super::reply;

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("the key has {0} bytes; the limit is {1} (limits.key_bytes_max)")]
    Key(u64, u64),
    #[error("the value has {0} bytes; the limit is {1} (limits.value_bytes_max)")]
    Value(u64, u64),
    #[error("the transaction has {0} comparisons and actions; the limit is {1}")]
    Actions(u64, u64),
    #[error("the transaction has {0} writes in one shard; the limit is {1}")]
    Writes(u64, u64),
    #[error("the transaction reads {0} keys and ranges in one shard; the limit is {1}")]
    Reads(u64, u64),
    #[error("the transaction deletes more than {0} keys by range, or returns more than {1} bytes")]
    RangeOrResult(u64, u64),
    #[error("the transaction returns more than the limit of {0} bytes")]
    Result(u64),
    #[error("lease {0} has reached the limit of {1} keys")]
    LeaseKeys(u64, u64),
    #[error("the shard has reached the limit of {0} leases")]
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
}

/// The reply to a mutation, with a specific message if it was refused.
pub(super) fn explained(request: &Request, outcome: Outcome, store: &ShardStore) -> Reply {
    let mutation = || match &request.op {
        Some(request::Op::Mutation(encoded)) => Mutation::decode(encoded.clone()).ok(),
        _ => None,
    };
    let (code, cause) = match outcome.kind {
        OutcomeKind::Refused(Refusal::TooLarge) => (
            Code::TooLarge,
            mutation().and_then(|mutation| too_large(&mutation.op?, store)),
        ),
        OutcomeKind::Refused(Refusal::Invalid) => (Code::Invalid, mutation().as_ref().and_then(invalid)),
        OutcomeKind::Refused(Refusal::TooManyLeases) => {
            (Code::Overloaded, Some(Cause::Leases(store.limits().leases_max)))
        }
        _ => return reply::mutation(request.id, outcome),
    };
    match cause {
        Some(cause) => reply::error(request.id, code, cause.to_string()),
        None => reply::mutation(request.id, outcome),
    }
}

fn too_large(op: &Op, store: &ShardStore) -> Option<Cause> {
    let limits = store.limits();
    for (key, value_bytes, lease) in operands(op) {
        if key.len() as u64 > limits.key_bytes_max {
            return Some(Cause::Key(key.len() as u64, limits.key_bytes_max));
        }
        if value_bytes as u64 > limits.value_bytes_max {
            return Some(Cause::Value(value_bytes as u64, limits.value_bytes_max));
        }
        let (found, _) = store.lease(lease, key, 0);
        if found.is_some_and(|(state, _)| state.keys >= limits.lease_keys_max) {
            return Some(Cause::LeaseKeys(lease, limits.lease_keys_max));
        }
    }
    match op {
        Op::Step(step) => large_step(step, &limits),
        Op::Transaction(transaction) => Some(large_transaction(transaction, &limits)),
        _ => None,
    }
}

fn large_step(step: &TxnStep, limits: &Limits) -> Option<Cause> {
    let (writes, reads) = (step.part()?.writes.len() as u64, step.part()?.reads.len() as u64);
    Some(if writes > limits.transaction_actions_max {
        Cause::Writes(writes, limits.transaction_actions_max)
    } else if reads > limits.transaction_pairs_max {
        Cause::Reads(reads, limits.transaction_pairs_max)
    } else {
        Cause::RangeOrResult(limits.transaction_pairs_max, limits.transaction_bytes_max)
    })
}

fn large_transaction(transaction: &Transaction, limits: &Limits) -> Cause {
    let parts = (transaction.compares.len() + acts(transaction).count()) as u64;
    if parts > limits.transaction_actions_max {
        Cause::Actions(parts, limits.transaction_actions_max)
    } else if acts(transaction).any(|act| matches!(act, Act::DeleteRange(_))) {
        Cause::RangeOrResult(limits.transaction_pairs_max, limits.transaction_bytes_max)
    } else {
        Cause::Result(limits.transaction_bytes_max)
    }
}

fn invalid(mutation: &Mutation) -> Option<Cause> {
    match mutation.op.as_ref()? {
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

fn invalid_branch(actions: &[Action]) -> Option<Cause> {
    let mut changed = BTreeSet::new();
    actions.iter().find_map(|action| match action.act.as_ref()? {
        Act::Put(put) if !changed.insert(&put.key) => Some(Cause::ChangedTwice),
        Act::Delete(delete) if !changed.insert(&delete.key) => Some(Cause::ChangedTwice),
        Act::Get(get) if get.revision > 0 => Some(Cause::PastRead),
        Act::Scan(scan) if scan.revision > 0 => Some(Cause::PastRead),
        _ => None,
    })
}

/// Each single key of an operation, with the size of its new value and its lease.
fn operands(op: &Op) -> Vec<(&[u8], usize, u64)> {
    match op {
        Op::Put(put) => vec![(&put.key, put.value.len(), put.lease)],
        Op::CompareAndSet(swap) => vec![(&swap.key, swap.new_value.len(), swap.lease)],
        Op::Delete(delete) => vec![(&delete.key, 0, 0)],
        Op::Compact(compact) => vec![(&compact.key, 0, 0)],
        Op::GrantLease(grant) => vec![(&grant.key, 0, 0)],
        Op::KeepLease(keep) => vec![(&keep.key, 0, 0)],
        Op::RevokeLease(revoke) => vec![(&revoke.key, 0, 0)],
        Op::Transaction(transaction) => {
            let compared = transaction
                .compares
                .iter()
                .map(|compare| (&compare.key[..], 0, 0));
            compared.chain(acts(transaction).filter_map(operand)).collect()
        }
        Op::Step(step) => {
            let anchor = step.id.iter().map(|id| (&id.anchor[..], 0, 0));
            let writes = step.part().into_iter().flat_map(|part| &part.writes);
            anchor
                .chain(writes.filter_map(|action| operand(action.act.as_ref()?)))
                .collect()
        }
        _ => Vec::new(),
    }
}

fn operand(act: &Act) -> Option<(&[u8], usize, u64)> {
    match act {
        Act::Put(put) => Some((&put.key, put.value.len(), put.lease)),
        Act::Delete(delete) => Some((&delete.key, 0, 0)),
        Act::Get(get) => Some((&get.key, 0, 0)),
        _ => None,
    }
}

fn acts(transaction: &Transaction) -> impl Iterator<Item = &Act> {
    let actions = transaction.then.iter().chain(&transaction.otherwise);
    actions.filter_map(|action| action.act.as_ref())
}
