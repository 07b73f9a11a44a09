//! Why a call or a copy failed on a keyspace.

use std::io;
use std::path::PathBuf;

use godwit_etcd::copy::{LoadError, snapshot};
use godwit_etcd::{Code, Status};

/// Why a keyspace was not listed, changed or copied.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum KeyspaceError {
    #[error("cannot reach the cluster at {addresses}: {}. Name a running host with --connect", cause(.status))]
    Unreachable { addresses: String, status: Status },
    #[error("{}", cause(.0))]
    Cluster(#[from] Status),
    #[error("cannot read {what}: {}", cause(.status))]
    Source { what: String, status: Status },
    #[error("{}: {source}", path.display())]
    Snapshot {
        path: PathBuf,
        source: snapshot::ReadError,
    },
    #[error(
        "cannot read etcd's users and roles: {}. Without them the copy would be open, so nothing was imported. \
         Give a --user with the role root, or turn on the keyspace's own Auth first", cause(.0)
    )]
    Users(Status),
    #[error(
        "keyspace {0} has reached etcd's revision, so a copy in its place cannot keep etcd's revisions; \
         remove it with `godwit keyspace drop {0}` first"
    )]
    Ahead(String),
    #[error(
        "etcd is still being written to, so nothing was imported. Stop its writers, or use --follow; \
         --allow-missed-writes copies it without their later writes"
    )]
    Busy,
    #[error(
        "keyspace {name} now holds the copy, but etcd was written to as the import ended, and the copy \
         lacks {revisions} revisions. Before switching clients over, stop etcd's writers and import again \
         with --replace"
    )]
    Missed { name: String, revisions: i64 },
    #[error(
        "nothing was imported: the snapshot's values must stay in {}, and keyspace {name} is not confined to them. \
         Name them with --regions, or let the values leave with --widen", .regions.join(", ")
    )]
    Unconfined { name: String, regions: Vec<String> },
    #[error("cannot back up keyspace {name}: {fence}")]
    Closed { name: String, fence: String },
    #[error("{source}; {flag} replaces it")]
    Occupied { source: LoadError, flag: &'static str },
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl KeyspaceError {
    /// Names the flag that overrides a refusal to replace a keyspace.
    pub(crate) fn suggesting(flag: &'static str) -> impl Fn(LoadError) -> Self {
        move |source| match source {
            LoadError::NotEmpty { .. } => Self::Occupied { source, flag },
            _ => source.into(),
        }
    }
}

fn cause(status: &Status) -> String {
    let innermost = std::iter::successors(std::error::Error::source(status), |error| error.source()).last();
    match (innermost, status.code()) {
        (Some(error), _) => error.to_string(),
        (None, Code::OutOfRange) => {
            "it was compacted during the copy; pause compaction and try again".to_owned()
        }
        (None, Code::Unimplemented) if status.message().is_empty() => {
            "it does not serve etcd's v3 API".to_owned()
        }
        (None, _) => status
            .message()
            .trim_start_matches("godwit: ")
            .replace(char::is_control, " "),
    }
}
