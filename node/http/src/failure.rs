//! Errors that tell a client what to do. A status carries the details as metadata, which gRPC sends as trailers.

use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::{Value, json};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::meter::is_grpc;
use crate::{JSON, Response, response};

const REASON: &str = "godwit-reason";
const RETRY: &str = "godwit-retry";
const MAYBE_APPLIED: &str = "godwit-maybe-applied";

const NO: &str = "no";
/// After a pause, at any host.
const HERE: &str = "here";
/// This host is the cause.
const ELSEWHERE: &str = "elsewhere";

/// Why a call failed, more exactly than its code says.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[expect(missing_docs, reason = "docs/reference/api.md describes them")]
pub enum Reason {
    Invalid,
    TooLarge,
    NotText,
    UnknownMethod,
    UnknownCollection,
    Unauthenticated,
    PermissionDenied,
    Throttled,
    NeedsUpgrade,
    Conflict,
    NotANumber,
    Overflow,
    Compacted,
    FutureRevision,
    LeaseExpired,
    LockLost,
    NotMoved,
    NoSpace,
    NoMemory,
    NotReady,
    NoQuorum,
    StillQueued,
    UnknownOutcome,
    Internal,
}

/// What a client learns beside the code and the message.
#[derive(Debug, Clone, Copy)]
pub struct Details<'a> {
    /// The name of a [`Reason`].
    pub reason: &'a str,
    /// `no`, `here` or `elsewhere`.
    pub retry: &'a str,
    /// Whether this copy of the request may have taken effect, or may yet.
    pub maybe_applied: bool,
}

impl Reason {
    /// A status with this reason.
    pub fn status(self, code: Code, message: impl Into<String>) -> Status {
        let mut status = Status::new(code, message);
        for (name, value) in self.headers() {
            set(&mut status, name, value);
        }
        status
    }

    /// Whether a status has this reason.
    pub fn explains(self, status: &Status) -> bool {
        Details::of(status).reason == self.details().reason
    }

    fn details(self) -> Details<'static> {
        let (reason, retry) = match self {
            Self::Invalid => ("INVALID", NO),
            Self::TooLarge => ("TOO_LARGE", NO),
            Self::NotText => ("NOT_TEXT", NO),
            Self::UnknownMethod => ("UNKNOWN_METHOD", NO),
            Self::UnknownCollection => ("UNKNOWN_COLLECTION", NO),
            Self::Unauthenticated => ("UNAUTHENTICATED", NO),
            Self::PermissionDenied => ("PERMISSION_DENIED", NO),
            Self::Throttled => ("THROTTLED", HERE),
            Self::NeedsUpgrade => ("NEEDS_UPGRADE", NO),
            Self::Conflict => ("CONFLICT", HERE),
            Self::NotANumber => ("NOT_A_NUMBER", NO),
            Self::Overflow => ("OVERFLOW", NO),
            Self::Compacted => ("COMPACTED", NO),
            Self::FutureRevision => ("FUTURE_REVISION", NO),
            Self::LeaseExpired => ("LEASE_EXPIRED", NO),
            Self::LockLost => ("LOCK_LOST", NO),
            Self::NotMoved => ("NOT_MOVED", NO),
            Self::NoSpace => ("NO_SPACE", NO),
            Self::NoMemory => ("NO_MEMORY", ELSEWHERE),
            Self::NotReady => ("NOT_READY", ELSEWHERE),
            Self::NoQuorum => ("NO_QUORUM", HERE),
            Self::StillQueued => ("STILL_QUEUED", HERE),
            Self::UnknownOutcome => ("UNKNOWN_OUTCOME", HERE),
            Self::Internal => ("INTERNAL", NO),
        };
        Details {
            reason,
            retry,
            maybe_applied: matches!(self, Self::UnknownOutcome | Self::Internal),
        }
    }

    fn headers(self) -> [(&'static str, &'static str); 3] {
        let details = self.details();
        [
            (REASON, details.reason),
            (RETRY, details.retry),
            (
                MAYBE_APPLIED,
                if details.maybe_applied { "true" } else { "false" },
            ),
        ]
    }

    /// For a status that names none: those of tonic, and of authentication.
    fn implied_by(code: Code) -> Self {
        match code {
            Code::InvalidArgument => Self::Invalid,
            Code::OutOfRange => Self::TooLarge,
            Code::Unimplemented => Self::UnknownMethod,
            Code::Unauthenticated => Self::Unauthenticated,
            Code::PermissionDenied => Self::PermissionDenied,
            Code::ResourceExhausted => Self::Throttled,
            Code::Unavailable => Self::NotReady,
            Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => Self::UnknownOutcome,
            _ => Self::Internal,
        }
    }
}

impl<'a> Details<'a> {
    /// Those in a status's metadata, or else those that its code implies.
    pub fn of(status: &'a Status) -> Self {
        let implied = Reason::implied_by(status.code()).details();
        let given = |name: &'static str| status.metadata().get(name).and_then(|value| value.to_str().ok());
        Self {
            reason: given(REASON).unwrap_or(implied.reason),
            retry: given(RETRY).unwrap_or(implied.retry),
            maybe_applied: given(MAYBE_APPLIED).map_or(implied.maybe_applied, |value| value == "true"),
        }
    }
}

/// Sends a client that would retry to another host, if this one may be the cause.
pub fn redirect_if(mut status: Status, is_suspect: impl FnOnce() -> bool) -> Status {
    if Details::of(&status).retry == HERE && is_suspect() {
        set(&mut status, RETRY, ELSEWHERE);
    }
    status
}

/// Marks an error that arose after its request had run.
pub fn after_write(mut status: Status) -> Status {
    set(&mut status, MAYBE_APPLIED, "true");
    status
}

/// Adds the details that are missing, if these are the headers of a failed gRPC call.
pub fn complete(headers: &mut HeaderMap) {
    let code = headers
        .get("grpc-status")
        .map(|code| Code::from_bytes(code.as_bytes()));
    if let Some(code) = code.filter(|code| *code != Code::Ok) {
        for (name, value) in Reason::implied_by(code).headers() {
            headers.entry(name).or_insert(HeaderValue::from_static(value));
        }
    }
}

/// An error as a JSON document.
pub fn to_json(status: &Status) -> Value {
    let details = Details::of(status);
    json!({"error": {
        "code": i32::from(status.code()),
        "message": status.message(),
        "reason": details.reason,
        "retry": details.retry,
        "maybeApplied": details.maybe_applied,
    }})
}

/// An error as a JSON response.
pub fn json_response(code: StatusCode, status: &Status) -> Response {
    response(code, JSON, format!("{}\n", to_json(status)))
}

/// An error in the protocol of the request with these headers. `code` is for JSON.
pub fn refusal(headers: &HeaderMap, code: StatusCode, status: Status) -> Response {
    match is_grpc(headers) {
        true => status.into_http(),
        false => json_response(code, &status),
    }
}

fn set(status: &mut Status, name: &'static str, value: &'static str) {
    status
        .metadata_mut()
        .insert(name, MetadataValue::from_static(value));
}
