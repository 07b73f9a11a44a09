//! Errors, and their gRPC status codes and reasons. A write whose outcome is unknown never maps to `UNAVAILABLE`, which
//! retry policies repeat.

use bytes::Bytes;
use client::entity::{EntityError, Moved};
use client::{AdminError, ConnectError, LockError, MutationError, ReadError, WatchError};
use godwit_http::failure::Reason;
use tonic::{Code, Status};

/// Statuses travel in headers, which clients limit to 8 KiB after percent-encoding.
const MESSAGE_BYTES_MAX: usize = 1_024;
const QUOTED_KEY_BYTES_MAX: usize = 64;

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error(transparent)]
    Invalid(#[from] InvalidRequest),
    #[error("this host is not ready: {0}")]
    NotReady(String),
    #[error("this host has no shard map yet")]
    NoShardMap,
    #[error("the results have {bytes} bytes, and the limit is {limit}: read fewer keys")]
    ResultsTooLarge { bytes: usize, limit: usize },
    /// The same, found before all were read.
    #[error("{0}: read fewer keys")]
    ResultsRefused(String),
    #[error("the events of one revision take over {limit} bytes: watch fewer keys, or at a larger host")]
    RevisionTooLarge { limit: usize },
    #[error("lease {id} has expired, or was not granted for the prefix {}", quoted(.prefix))]
    NoLease { id: u64, prefix: Bytes },
    #[error(
        "the deadline passed while waiting for the lock: repeat the request, whose request_id keeps its place"
    )]
    StillWaiting,
    #[error("the lock {} is no longer held, so nothing was committed", quoted(.name))]
    RequiredLockLost { name: Bytes },
    #[error(transparent)]
    Lock(LockError),
    #[error(transparent)]
    Entity(EntityError),
    #[error("{0}")]
    NotMoved(Moved),
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error("the shard returned the result of another operation")]
    UnexpectedResult,
    #[error(transparent)]
    NoMemory(#[from] godwit_budget::Exhausted),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Write(#[from] MutationError),
    #[error(transparent)]
    Watch(#[from] WatchError),
}

/// What is wrong with a request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidRequest {
    #[error("{0} is required")]
    Missing(&'static str),
    #[error("{0} is not allowed in an operation of a transaction")]
    InTransaction(&'static str),
    #[error(
        "a request_id that begins with `godwit-lane/` must go on with a name, `/` and a number below 2^40"
    )]
    Lane,
    #[error("request_id has {bytes} bytes, and the limit is {limit}")]
    LongRequestId { bytes: usize, limit: usize },
    #[error("the request has {count} {what}, and the limit is {limit}")]
    TooMany {
        what: &'static str,
        count: usize,
        limit: usize,
    },
    #[error("godwit-origin {origin:?} is no zone or region of this cluster; use one of {known}")]
    Origin { origin: String, known: String },
    #[error("start is after end")]
    ReversedRange,
    #[error("prefix, start and end select no key")]
    EmptyRange,
    #[error("key cannot be combined with prefix, start or end")]
    KeyAndRange,
    #[error("unchanged cannot be combined with key or relation")]
    UnchangedWithKey,
    #[error("resume_token is not one that a watch returned")]
    ResumeToken,
    #[error(transparent)]
    Snapshot(#[from] client::TokenError),
    #[error("a put takes only one of ttl_ms and expires_at_ms")]
    TtlAndExpiryTime,
    #[error("revision cannot be combined with snapshot")]
    RevisionAndSnapshot,
    #[error("read mode {0} is unknown")]
    ReadMode(i32),
    #[error("max_staleness_ms needs the read mode STALE")]
    StalenessWithoutStale,
    #[error("unconfirmed cannot be combined with a read mode")]
    UnconfirmedAndReadMode,
    #[error("relation {0} is unknown")]
    Relation(i32),
    #[error("ttl_ms is {ttl_ms}, and must be from 1 to {limit}")]
    Ttl { ttl_ms: u64, limit: u64 },
}

impl CallError {
    /// Whether time ran out, and the operation certainly had no effect.
    fn is_clean_timeout(&self) -> bool {
        matches!(
            self,
            Self::Read(ReadError::Deadline { .. })
                | Self::Write(MutationError::Deadline { .. })
                | Self::Watch(WatchError::Deadline { .. })
        )
    }

    /// Ends a stream. After a timeout a shard has lost its quorum, and the caller can resume later or elsewhere.
    pub(crate) fn into_stream_status(self) -> Status {
        match self.is_clean_timeout() {
            true => self.status(Code::Unavailable),
            false => self.into(),
        }
    }

    pub(crate) fn reason(&self) -> Reason {
        self.kind().1
    }

    fn status(&self, code: Code) -> Status {
        let mut message = self.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        self.reason().status(code, message)
    }

    /// The reason decides whether and where a client retries.
    fn kind(&self) -> (Code, Reason) {
        use {AdminError as Admin, MutationError as Write, ReadError as Read};
        match self {
            _ if self.is_clean_timeout() => (Code::DeadlineExceeded, Reason::NoQuorum),
            Self::Write(Write::UnknownOutcome { .. }) | Self::Admin(Admin::UnknownOutcome { .. }) => {
                (Code::DeadlineExceeded, Reason::UnknownOutcome)
            }
            Self::Write(Write::SessionExpired { .. }) => (Code::Unknown, Reason::UnknownOutcome),
            Self::StillWaiting => (Code::DeadlineExceeded, Reason::StillQueued),
            Self::Lock(LockError::NotHeld) | Self::RequiredLockLost { .. } => {
                (Code::NotFound, Reason::LockLost)
            }
            Self::Entity(EntityError::UnknownCollection { .. }) => {
                (Code::FailedPrecondition, Reason::UnknownCollection)
            }
            Self::NotMoved(_) => (Code::FailedPrecondition, Reason::NotMoved),
            Self::Read(Read::PermissionDenied { .. })
            | Self::Write(Write::PermissionDenied { .. })
            | Self::Watch(WatchError::PermissionDenied { .. })
            | Self::Admin(Admin::PermissionDenied { .. }) => {
                (Code::PermissionDenied, Reason::PermissionDenied)
            }
            Self::Invalid(_)
            | Self::Lock(_)
            | Self::Entity(_)
            | Self::Read(Read::Invalid { .. })
            | Self::Write(Write::Invalid { .. })
            | Self::Watch(WatchError::Invalid { .. })
            | Self::Admin(Admin::Refused { .. }) => (Code::InvalidArgument, Reason::Invalid),
            Self::Read(Read::TooLarge { .. })
            | Self::Write(Write::TooLarge { .. } | Write::ResultsTooLarge { .. }) => {
                (Code::InvalidArgument, Reason::TooLarge)
            }
            Self::NotReady(_) | Self::NoShardMap | Self::Connect(_) => (Code::Unavailable, Reason::NotReady),
            Self::NoMemory(_) => (Code::Unavailable, Reason::NoMemory),
            Self::Read(Read::Unavailable { .. })
            | Self::Write(Write::Unavailable { .. })
            | Self::Admin(Admin::Unreachable { .. } | Admin::Stale { .. }) => {
                (Code::Unavailable, Reason::NoQuorum)
            }
            Self::Read(Read::Incompatible { .. }) | Self::Write(Write::Incompatible { .. }) => {
                (Code::FailedPrecondition, Reason::NeedsUpgrade)
            }
            Self::Write(Write::NotANumber { .. }) => (Code::FailedPrecondition, Reason::NotANumber),
            Self::Write(Write::Overflow { .. }) => (Code::OutOfRange, Reason::Overflow),
            Self::Write(Write::Conflict { .. }) => (Code::Aborted, Reason::Conflict),
            Self::NoLease { .. } | Self::Write(Write::NoLease { .. }) => {
                (Code::NotFound, Reason::LeaseExpired)
            }
            Self::ResultsTooLarge { .. } | Self::ResultsRefused(_) | Self::RevisionTooLarge { .. } => {
                (Code::ResourceExhausted, Reason::TooLarge)
            }
            Self::Write(Write::NoSpace { .. } | Write::NoMemory { .. }) => {
                (Code::ResourceExhausted, Reason::NoSpace)
            }
            Self::Read(Read::Compacted { .. }) | Self::Watch(WatchError::Compacted { .. }) => {
                (Code::OutOfRange, Reason::Compacted)
            }
            Self::Read(Read::FutureRevision { .. }) => (Code::OutOfRange, Reason::FutureRevision),
            Self::UnexpectedResult | Self::Read(_) | Self::Write(_) | Self::Watch(_) | Self::Admin(_) => {
                (Code::Internal, Reason::Internal)
            }
        }
    }
}

impl From<LockError> for CallError {
    fn from(error: LockError) -> Self {
        match error {
            LockError::Read(error) => Self::Read(error),
            LockError::Write(error) => Self::Write(error),
            LockError::Watch(error) => Self::Watch(error),
            other => Self::Lock(other),
        }
    }
}

impl From<EntityError> for CallError {
    fn from(error: EntityError) -> Self {
        match error {
            EntityError::Read(error) => Self::Read(error),
            EntityError::Write(error) => Self::Write(error),
            EntityError::Watch(error) => Self::Watch(error),
            other => Self::Entity(other),
        }
    }
}

impl From<CallError> for Status {
    fn from(error: CallError) -> Self {
        error.status(error.kind().0)
    }
}

fn quoted(key: &[u8]) -> String {
    let (shown, rest) = key.split_at(key.len().min(QUOTED_KEY_BYTES_MAX));
    format!(
        "\"{}\"{}",
        shown.escape_ascii(),
        if rest.is_empty() { "" } else { "..." }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_memory_has_the_reason_of_a_full_disk() {
        let message = String::new();
        let status = Status::from(CallError::Write(MutationError::NoMemory { message }));
        assert!(Reason::NoSpace.explains(&status), "{status:?}");
    }
}
