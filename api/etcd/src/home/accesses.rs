//! Counts calls for the metrics and for the profiler, by which the keyspace follows its clients.

use std::time::Duration;

use client::proto::Code;
use godwit_control::profiler::Op;
use godwit_node::host::AccessOf;
use godwit_node::keyspace::{RequestKind, rule_read_at};
use storage::shard::keyspace::{self, leaves};

use crate::error::Error;
use crate::pb::{self, command::Write, request_op::Request};
use crate::proto::{Answer, forwarded::Call};
use crate::store::{AttemptError, Store};

pub(super) fn record(
    store: &Store,
    group: &raft::Group,
    origin: &str,
    user_id: &str,
    call: &Call,
    outcome: &Result<Answer, AttemptError>,
    took: Duration,
) {
    let host = &store.front.host;
    let Some((kind, key)) = describe(call) else { return };
    host.count_request(
        kind,
        outcome.as_ref().err().map_or(Code::Unspecified, code_of),
        took,
    );
    let Ok(answer) = outcome else {
        return;
    };
    // Keep-alives count as writes: they are most of what a lock holder does.
    let op = match (call, kind) {
        (Call::Write(_), RequestKind::Delete) => Op::Delete,
        (Call::Write(_), RequestKind::Transaction) => Op::CompareAndSet,
        (Call::Write(_), _) => Op::Put,
        (_, RequestKind::Scan) => Op::Scan,
        _ => Op::Get,
    };
    let allows_leases = !op.is_write() && host.map().allows_leases(store.shard);
    let by_lease = matches!(call, Call::StaleRead(_)) || allows_leases;
    let access = AccessOf {
        span: None,
        shard: store.shard,
        is_keyspace: true,
        origin,
        origin_id: None,
        op,
        by_lease,
        is_quorumless: by_lease,
        rule_read: (allows_leases && matches!(call, Call::Read(_))).then(|| rule_read_at(group)),
        key,
        user: user_id,
        bytes: (call.encoded_len() + answer.body.len()) as u64,
    };
    host.record_access(access, 0);
}

/// The kind and the first key of a client's request.
pub(crate) fn describe(call: &Call) -> Option<(RequestKind, &[u8])> {
    let kind = match call {
        Call::Read(op) => return describe_op(op),
        Call::StaleRead(read) => return describe_op(read.op.as_ref()?),
        Call::TimeToLive(_) | Call::Leases(_) => RequestKind::LeaseStatus,
        Call::Write(command) => match command.write.as_ref()? {
            Write::Op(op) => return describe_op(op),
            Write::Compact(_) => RequestKind::Compact,
            Write::Grant(_) => RequestKind::GrantLease,
            Write::Renew(_) => RequestKind::KeepLease,
            Write::Revoke(_) => RequestKind::RevokeLease,
            Write::Load(_) | Write::Replay(_) => return None,
        },
        _ => return None,
    };
    Some((kind, &[]))
}

fn describe_op(op: &pb::RequestOp) -> Option<(RequestKind, &[u8])> {
    let (kind, key): (_, &[u8]) = match leaves(op).next() {
        Some(Request::RequestRange(range)) if range.range_end.is_empty() => (RequestKind::Get, &range.key),
        Some(Request::RequestRange(range)) => (RequestKind::Scan, &range.key),
        Some(Request::RequestPut(put)) => (RequestKind::Put, &put.key),
        Some(Request::RequestDeleteRange(delete)) => (RequestKind::Delete, &delete.key),
        // A readiness probe, which must not attract the home.
        None if op.request == Some(Request::RequestTxn(pb::TxnRequest::default())) => return None,
        Some(Request::RequestTxn(_)) | None => (RequestKind::Transaction, &[]),
    };
    match op.request.as_ref()? {
        Request::RequestTxn(_) => Some((RequestKind::Transaction, key)),
        _ => Some((kind, key)),
    }
}

fn code_of(error: &AttemptError) -> Code {
    match error {
        AttemptError::NotHome(_) => Code::NotHome,
        AttemptError::Unknown => Code::UnknownOutcome,
        AttemptError::Failed(error) => match error {
            Error::NoSpace => Code::NoSpace,
            Error::Overloaded => Code::Overloaded,
            Error::Refused(keyspace::Error::Compacted) => Code::Compacted,
            Error::Refused(keyspace::Error::FutureRevision) => Code::FutureRevision,
            Error::Refused(keyspace::Error::LeaseNotFound) => Code::NoLease,
            Error::Refused(keyspace::Error::Read(_)) => Code::Unavailable,
            _ => Code::Invalid,
        },
    }
}
