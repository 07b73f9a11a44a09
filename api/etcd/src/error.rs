//! Why a call failed, and its gRPC status. Clients match the code and the text of etcd's errors.

use storage::shard::keyspace;
use tonic::{Code, Status};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Refused(#[from] keyspace::Error),
    /// The call was not executed.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// A write may or may not take effect.
    #[error("etcdserver: request timed out")]
    TimedOut,
    #[error("etcdserver: request is too large")]
    TooLarge,
    #[error("etcdserver: too many requests")]
    Overloaded,
    /// The call was not executed.
    #[error("godwit: {0}")]
    NoMemory(#[from] godwit_budget::Exhausted),
    #[error("godwit: {0}")]
    NotAdmitted(#[from] godwit_http::meter::NotAdmitted),
    #[error(
        "godwit: the request was executed, but its response needs more than {0} bytes, which is the limit for this \
         host's memory (limits.memory_bytes_max); a sorted or filtered range counts with all of its keys"
    )]
    ExceedsMemory(usize),
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: authentication is not enabled")]
    AuthDisabled,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error(
        "godwit: permission denied: while its Auth is off, keyspace {0} needs an admin's client \
         certificate, or one from `godwit cert create-client --keyspace {0}`"
    )]
    NoKeyspaceCertificate(String),
    #[error("godwit: {0}")]
    Denied(#[from] godwit_node::security::Denied),
    #[error("godwit: unknown host name; use an IP address or localhost, or add the name to etcd.advertise")]
    HostName,
    #[error("etcdserver: bad leader transferee")]
    BadTransferee,
    #[error("election: no leader")]
    NobodyElected,
    #[error("election: not leader")]
    NotElected,
    #[error("\"leader\" field must be provided")]
    NoLeaderKey,
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("godwit: keyspace {0} does not exist; create it with `godwit keyspace create {0}`")]
    NoKeyspace(String),
    #[error(
        "godwit: no quorum since this host started, so a snapshot could lack writes; stop the host and use \
         `godwit backup create --from-data-dir`"
    )]
    NoQuorumSinceStart,
    #[error("godwit: the keyspace was dropped or replaced")]
    Dropped,
    /// The call was not executed.
    #[error("godwit: {0}")]
    Restoring(String),
    #[error("godwit: this host is starting, or waits for `godwit init`")]
    NoCluster,
    #[error(transparent)]
    Placement(#[from] placement::Refusal),
    #[error(transparent)]
    Propose(#[from] godwit_node::host::ProposeFailure),
    #[error("godwit: {0} is not supported")]
    Unsupported(String),
    #[error("godwit: {0}")]
    TooManyConnections(#[from] godwit_net::TooManyConnections),
    #[error("godwit: the call has no request message")]
    NoMessage,
    #[error("godwit: the message is malformed or nested too deeply")]
    Malformed(#[from] prost::DecodeError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// From the transport, or from another host.
    #[error("{}", .0.message())]
    Status(#[from] Status),
}

impl Error {
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Refused(refusal) => code_of(refusal),
            Self::NoLeader
            | Self::NoMemory(_)
            | Self::NotAdmitted(_)
            | Self::TimedOut
            | Self::Dropped
            | Self::Restoring(_)
            | Self::NoCluster
            | Self::Propose(_) => Code::Unavailable,
            Self::TooLarge | Self::NoMessage | Self::Malformed(_) | Self::Json(_) => Code::InvalidArgument,
            Self::Overloaded | Self::NoSpace | Self::TooManyConnections(_) => Code::ResourceExhausted,
            Self::ExceedsMemory(_) => Code::ResourceExhausted,
            Self::AuthDisabled
            | Self::NoQuorumSinceStart
            | Self::BadTransferee
            | Self::NoKeyspace(_)
            | Self::Placement(_) => Code::FailedPrecondition,
            Self::NobodyElected | Self::NotElected | Self::NoLeaderKey | Self::SessionExpired => {
                Code::Unknown
            }
            Self::UserEmpty => Code::InvalidArgument,
            Self::InvalidToken => Code::Unauthenticated,
            Self::NoKeyspaceCertificate(_) | Self::HostName => Code::PermissionDenied,
            Self::Denied(denied) => denied.code(),
            Self::Unsupported(_) => Code::Unimplemented,
            Self::Status(status) => status.code(),
        }
    }
}

fn code_of(refusal: &keyspace::Error) -> Code {
    use keyspace::Error::*;
    match refusal {
        EmptyKey | KeyNotFound | ValueProvided | LeaseProvided | TooManyOperations | DuplicateKey
        | TooDeep(_) | RequestTooLarge | VisitsTooManyKeys(_) | ReadsTooMuch(_) | Malformed => {
            Code::InvalidArgument
        }
        Compacted | FutureRevision | LeaseTtlTooLarge => Code::OutOfRange,
        PermissionDenied => Code::PermissionDenied,
        LeaseNotFound => Code::NotFound,
        LeaseExists | NotLoadable => Code::FailedPrecondition,
        TooManyLeases(_) | ResponseTooLarge => Code::ResourceExhausted,
        Read(_) => Code::DataLoss,
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Self {
        Status::new(error.code(), error.to_string())
    }
}

/// Why a watch was not created. Its stream goes on.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WatchRefusal {
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("{}", keyspace::Error::Compacted)]
    NegativeRevision,
    #[error("mvcc: duplicate watch ID provided on the WatchStream")]
    DuplicateId,
    /// Go clients compare this text with that of a gRPC error.
    #[error("rpc error: code = {:?} desc = {}", .0.code(), .0)]
    Unauthorized(#[from] Error),
    #[error("godwit: {0}")]
    TooMany(#[from] godwit_node::TooManyWatches),
}
