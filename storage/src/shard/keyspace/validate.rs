//! Checks of a request that need no state. They cover the branches that are not taken, too.

use godwit_etcdpb::request_op::Request;
use godwit_etcdpb::{RequestOp, TxnRequest};

use super::{Error, Interval};

/// Entries in a transaction's longest list, by default. A nested transaction gets what its parent leaves.
pub const OPERATIONS_MAX: usize = 128;
/// Each level takes two of the 100 levels that prost decodes, and envelopes need some.
const DEPTH_MAX: usize = 32;

/// Refuses a malformed request, and one that could change a key twice at one revision.
pub fn validate(op: &RequestOp, operations_max: usize) -> Result<(), Error> {
    check_form(op, operations_max, 0)?;
    check_duplicates(op)
}

/// The ranges, puts and deletions of a request, in all branches and at any depth.
pub fn leaves(op: &RequestOp) -> impl Iterator<Item = &Request> {
    let (mut first, mut rest) = (Some(op), Vec::new());
    std::iter::from_fn(move || {
        loop {
            match &first.take().or_else(|| rest.pop())?.request {
                Some(Request::RequestTxn(txn)) => rest.extend(children(txn).rev()),
                Some(leaf) => return Some(leaf),
                None => {}
            }
        }
    })
}

fn children(txn: &TxnRequest) -> impl DoubleEndedIterator<Item = &RequestOp> {
    txn.success.iter().chain(&txn.failure)
}

fn require(holds: bool, error: Error) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(error) }
}

fn check_form(op: &RequestOp, operations_max: usize, depth: usize) -> Result<(), Error> {
    match op.request.as_ref().ok_or(Error::KeyNotFound)? {
        Request::RequestRange(range) => require(!range.key.is_empty(), Error::EmptyKey),
        Request::RequestPut(put) => {
            require(!put.key.is_empty(), Error::EmptyKey)?;
            require(!put.ignore_value || put.value.is_empty(), Error::ValueProvided)?;
            require(!put.ignore_lease || put.lease == 0, Error::LeaseProvided)
        }
        Request::RequestDeleteRange(delete) => require(!delete.key.is_empty(), Error::EmptyKey),
        Request::RequestTxn(txn) => {
            let longest = txn.compare.len().max(txn.success.len()).max(txn.failure.len());
            require(longest <= operations_max, Error::TooManyOperations)?;
            require(depth < DEPTH_MAX, Error::TooDeep(DEPTH_MAX))?;
            require(
                txn.compare.iter().all(|compare| !compare.key.is_empty()),
                Error::EmptyKey,
            )?;
            children(txn).try_for_each(|op| check_form(op, operations_max - longest, depth + 1))
        }
    }
}

fn check_duplicates(op: &RequestOp) -> Result<(), Error> {
    let Some(Request::RequestTxn(txn)) = &op.request else {
        return Ok(());
    };
    require(
        !has_conflict(&txn.success) && !has_conflict(&txn.failure),
        Error::DuplicateKey,
    )?;
    children(txn).try_for_each(check_duplicates)
}

/// Whether one operation of a branch may put a key that another may put or delete.
fn has_conflict(branch: &[RequestOp]) -> bool {
    if branch.len() < 2 {
        return false;
    }
    let (mut puts, mut deletions) = (Vec::new(), Vec::new());
    for (owner, op) in branch.iter().enumerate() {
        for leaf in leaves(op) {
            match leaf {
                Request::RequestPut(put) => puts.push((&put.key[..], owner)),
                Request::RequestDeleteRange(delete) => {
                    deletions.push((Interval::new(&delete.key, &delete.range_end), owner));
                }
                Request::RequestRange(_) | Request::RequestTxn(_) => {}
            }
        }
    }
    puts.sort_unstable();
    // Where the owner changes: a deletion skips its own operation's puts in one step.
    let changes: Vec<usize> = (1..puts.len())
        .filter(|&at| puts[at - 1].1 != puts[at].1)
        .collect();
    let deletes_foreign_put = |(interval, owner): &(Interval<'_>, usize)| {
        let first = puts.partition_point(|(key, _)| *key < interval.start);
        let next = changes.get(changes.partition_point(|&at| at <= first));
        let mut candidates = puts.get(first).into_iter().chain(next.map(|&at| &puts[at]));
        candidates.any(|(key, other)| other != owner && interval.ends_after(key))
    };
    changes.iter().any(|&at| puts[at - 1].0 == puts[at].0) || deletions.iter().any(deletes_foreign_put)
}
