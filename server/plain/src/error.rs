//! Errors and their gRPC status codes. A write whose outcome is unknown never maps to `UNAVAILABLE`, which
//! retry policies repeat.

use bytes::Bytes;
use client::entity::{EntityError, Moved};
use client::{ConnectError, LockError, MutationError, ReadError, WatchError};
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
    #[error("the shard returned the result of another operation")]
    UnexpectedResult,
    #[error(transparent)]
    NoMemory(#[from] godwit_http::budget::Exhausted),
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
    #[error("request_id has {bytes} bytes, and the limit is {limit}")]
    LongRequestId { bytes: usize, limit: usize },
    #[error("the request has {count} {what}, and the limit is {limit}")]
    TooMany {
        what: &'static str,
        count: usize,
        limit: usize,
    },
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
    pub(crate) fn is_clean_timeout(&self) -> bool {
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
            true => Status::unavailable(self.to_string()),
            false => self.into(),
        }
    }

    fn code(&self) -> Code {
        use {MutationError as Write, ReadError as Read};
        match self {
            _ if self.is_clean_timeout() => Code::DeadlineExceeded,
            Self::Write(Write::UnknownOutcome { .. }) => Code::DeadlineExceeded,
            Self::StillWaiting => Code::DeadlineExceeded,
            Self::Lock(LockError::NotHeld) | Self::RequiredLockLost { .. } => Code::NotFound,
            Self::Entity(EntityError::UnknownCollection { .. }) | Self::NotMoved(_) => {
                Code::FailedPrecondition
            }
            Self::Lock(_) | Self::Entity(_) => Code::InvalidArgument,
            Self::Write(Write::SessionExpired { .. }) => Code::Unknown,
            Self::Read(Read::PermissionDenied { .. })
            | Self::Write(Write::PermissionDenied { .. })
            | Self::Watch(WatchError::PermissionDenied { .. }) => Code::PermissionDenied,
            Self::Invalid(_)
            | Self::Read(Read::Invalid { .. } | Read::TooLarge { .. })
            | Self::Write(Write::Invalid { .. } | Write::TooLarge { .. } | Write::ResultsTooLarge { .. })
            | Self::Watch(WatchError::Invalid { .. }) => Code::InvalidArgument,
            Self::NotReady(_)
            | Self::NoShardMap
            | Self::NoMemory(_)
            | Self::Connect(_)
            | Self::Read(Read::Unavailable { .. })
            | Self::Write(Write::Unavailable { .. }) => Code::Unavailable,
            Self::Read(Read::Incompatible { .. })
            | Self::Watch(WatchError::Incompatible { .. })
            | Self::Write(Write::NotANumber { .. } | Write::Incompatible { .. }) => Code::FailedPrecondition,
            Self::Write(Write::Overflow { .. }) => Code::OutOfRange,
            Self::Write(Write::Conflict { .. }) => Code::Aborted,
            Self::NoLease { .. } | Self::Write(Write::NoLease { .. }) => Code::NotFound,
            Self::ResultsTooLarge { .. } | Self::ResultsRefused(_) | Self::Write(Write::NoSpace { .. }) => {
                Code::ResourceExhausted
            }
            Self::Read(Read::Compacted { .. } | Read::FutureRevision { .. })
            | Self::Watch(WatchError::Compacted { .. }) => Code::OutOfRange,
            Self::UnexpectedResult | Self::Read(_) | Self::Write(_) | Self::Watch(_) => Code::Internal,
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
        let mut message = error.to_string();
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        Self::new(error.code(), message)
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
