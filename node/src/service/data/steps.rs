//! The requests of transactions over shards: validation, and replies.

use client::proto::{Code, Reply, StepResult, StepStatus, Validate, ValidateResult, reply::Result};
use storage::shard::command::KeyRun;
use storage::shard::intents::{ReadSpan, StepOutcome, Validity};

use super::contention::{Contention, Reader};
use super::reply::error;
use crate::host::{Host, LocalShard};

pub(super) fn validate(
    host: &Host,
    local: &LocalShard,
    reader: &Reader,
    id: u64,
    request: &Validate,
) -> Reply {
    let spans = Vec::from_iter(request.spans.iter().map(|span| ReadSpan {
        start: span.start.clone(),
        end: span.end.clone(),
        revision: span.revision,
    }));
    // First, since it may need the disk: the request is then served again on another thread.
    let sized = spans.first().filter(|_| request.with_size).map(ReadSpan::keys);
    let (keys, bytes) = match sized.map(|span| local.store.size_of(&span)).transpose() {
        Ok(size) => size.unwrap_or_default(),
        Err(cause) => return super::reply::read_failed(id, &cause),
    };
    let (validity, revision) = match local.store.validate(&spans) {
        Ok(validated) => validated,
        Err(cause) => return super::reply::read_failed(id, &cause),
    };
    if validity == Validity::Malformed {
        return error(
            id,
            Code::Invalid,
            "read spans must have keys, be in key order, and not overlap",
        );
    }
    let mut passed = None;
    if validity == Validity::Locked && !request.lost.is_empty() {
        let lost = Vec::from_iter(request.lost.iter().map(|run| KeyRun::new(&run.start, &run.end)));
        passed = match local.store.validate_past(&spans, &lost) {
            Ok(passed) => passed,
            Err(cause) => return super::reply::read_failed(id, &cause),
        };
    }
    let (validity, revision) = passed.unwrap_or((validity, revision));
    Contention::hold(host, local, reader, request, &spans, validity);
    if request.gate != 0 && request.hold() != client::proto::Hold::Nothing {
        local.ttl_timer.note_gate(host);
    }
    let timed = spans.first().filter(|_| request.with_ttl);
    let ttl_ms = timed.and_then(|span| local.store.ttl_left_ms(&span.start, &local.stamp(host)));
    let result = ValidateResult {
        keys,
        bytes,
        ttl_ms: ttl_ms.unwrap_or(0),
        append_floor: local.store.append_floor(),
        current: validity == Validity::Current,
        locked: validity == Validity::Locked,
        undecided: passed.is_some(),
        changed: validity == Validity::Locked && request.gate == 0 && local.store.has_changed(&spans),
    };
    Reply {
        id,
        revision,
        result: Some(Result::Validate(result)),
    }
}

pub(super) fn reply(id: u64, revision: u64, outcome: StepOutcome) -> Reply {
    let (status, fence, succeeded) = match outcome {
        StepOutcome::Conflict { fence } => (StepStatus::Conflict, fence, false),
        StepOutcome::Duplicate { succeeded } => (StepStatus::Duplicate, 0, succeeded),
        StepOutcome::Committed | StepOutcome::Written => (StepStatus::Committed, 0, false),
        StepOutcome::Aborted => (StepStatus::Aborted, 0, false),
        StepOutcome::Done => (StepStatus::Done, 0, false),
    };
    Reply {
        id,
        revision,
        result: Some(Result::Step(StepResult {
            status: status.into(),
            fence,
            succeeded,
            append_number: 0,
        })),
    }
}
