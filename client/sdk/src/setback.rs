//! What one attempt came to, other than an answer.
//!
//! Each kind says two things: whether the operation may have taken effect, and what to try next. Only
//! [`Kind::Unknown`] leaves the first open; every other kind is a host's word, or this client's own knowledge, that
//! this attempt was not executed.

use bytes::Bytes;
use prost::Message;

use crate::proto::{self, Code, HostAddress, ShardMapReply, ShardRoute};

/// An attempt without an answer.
#[derive(Debug, Clone)]
pub(crate) struct Setback {
    pub(crate) kind: Kind,
    pub(crate) cause: String,
}

/// What to make of it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Kind {
    /// The host does not lead the shard; where it is led, if the host knows.
    NotHome(Option<HostAddress>),
    /// The shard's range has another version; the newer routes, if the host knows them.
    StaleRoute(Vec<ShardRoute>),
    /// The shard does not know the session.
    SessionExpired,
    /// The sequence is below the session's low-water mark.
    SequenceForgotten,
    /// The host, or this client's connection to it, has too much in flight.
    Busy,
    /// A host with a voter of the shard has no memory for what the mutation stores. That may pass.
    NoMemory,
    /// The request did not reach the host, or the host could not take it.
    HostFailed,
    /// The request was sent, and it is not known what became of it.
    Unknown,
    /// No attempt will fare better.
    Refused(Refusal),
}

/// Why an operation is refused for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    TooLarge,
    ResultsTooLarge,
    Invalid,
    WrongCluster,
    Incompatible,
    Compacted,
    FutureRevision,
    NoLease,
    NoSpace,
    NotANumber,
    Overflow,
    Denied,
}

impl Setback {
    pub(crate) fn new(kind: Kind, cause: impl Into<String>) -> Self {
        Self {
            kind,
            cause: cause.into(),
        }
    }

    pub(crate) fn host_failed(cause: impl Into<String>) -> Self {
        Self::new(Kind::HostFailed, cause)
    }

    pub(crate) fn refused(refusal: Refusal, cause: impl Into<String>) -> Self {
        Self::new(Kind::Refused(refusal), cause)
    }

    /// Whether a host has answered that it cannot serve the request at present.
    pub(crate) fn is_unavailable(&self) -> bool {
        [Code::Unavailable, Code::Overloaded]
            .iter()
            .any(|code| self.cause.starts_with(code.as_str_name()))
    }
}

impl From<proto::Error> for Setback {
    fn from(error: proto::Error) -> Self {
        let (kind, name) = match Code::try_from(error.code) {
            Ok(code @ Code::TooLarge) if error.of_results => {
                (Kind::Refused(Refusal::ResultsTooLarge), code.as_str_name())
            }
            Ok(code @ Code::Overloaded) if error.of_memory => (Kind::NoMemory, code.as_str_name()),
            Ok(code) => (kind_of(code, error.home, error.routes), code.as_str_name()),
            Err(_) => (
                Kind::Refused(Refusal::Incompatible),
                "a code this client does not know",
            ),
        };
        let cause = match error.message.as_str() {
            "" => name.to_owned(),
            // The public error names the kind of a refusal.
            message if matches!(kind, Kind::Refused(refusal) if refusal != Refusal::Incompatible) => {
                message.to_owned()
            }
            message => format!("{name}: {message}"),
        };
        Self { kind, cause }
    }
}

fn kind_of(code: Code, home: Option<HostAddress>, routes: Bytes) -> Kind {
    match code {
        Code::NotHome => Kind::NotHome(home.filter(|home| !home.address.is_empty())),
        Code::StaleRoute => Kind::StaleRoute(ShardMapReply::decode(routes).unwrap_or_default().shards),
        Code::SessionExpired => Kind::SessionExpired,
        Code::SequenceForgotten => Kind::SequenceForgotten,
        Code::Overloaded => Kind::Busy,
        Code::Unavailable | Code::Deadline => Kind::HostFailed,
        // A host that names no code has said nothing about the outcome.
        Code::UnknownOutcome | Code::Unspecified => Kind::Unknown,
        Code::TooLarge => Kind::Refused(Refusal::TooLarge),
        Code::Invalid => Kind::Refused(Refusal::Invalid),
        Code::WrongCluster => Kind::Refused(Refusal::WrongCluster),
        Code::Compacted => Kind::Refused(Refusal::Compacted),
        Code::FutureRevision => Kind::Refused(Refusal::FutureRevision),
        Code::NoLease => Kind::Refused(Refusal::NoLease),
        Code::NotANumber => Kind::Refused(Refusal::NotANumber),
        Code::Overflow => Kind::Refused(Refusal::Overflow),
        Code::NoSpace => Kind::Refused(Refusal::NoSpace),
        Code::PermissionDenied => Kind::Refused(Refusal::Denied),
        Code::Unimplemented => Kind::Refused(Refusal::Incompatible),
    }
}
