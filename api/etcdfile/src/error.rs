//! Why etcd's files cannot be used.

use std::io;

const ADVICE: &str = "Start etcd on this directory, and import a file from `etcdctl snapshot save`";

/// Why a snapshot or data directory cannot be read.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error(
        "not a snapshot of etcd or of a keyspace, nor a data directory with member/snap/db; if it is compressed, decompress it first"
    )]
    Foreign,
    #[error("the snapshot is damaged or incomplete: {0}")]
    Damaged(&'static str),
    #[error("etcd is running on this directory; stop it, or import with --from")]
    InUse,
    #[error("the WAL is ahead of the database (entries: {0}), so writes would be lost. {ADVICE}")]
    WalAhead(u64),
    #[error("the WAL in member/wal is missing or damaged, so the database may lack writes. {ADVICE}")]
    WalUnreadable,
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<prost::DecodeError> for Error {
    fn from(_: prost::DecodeError) -> Self {
        Self::Damaged("a record does not decode")
    }
}

pub(crate) fn require(holds: bool, damage: &'static str) -> Result<(), Error> {
    holds.then_some(()).ok_or(Error::Damaged(damage))
}
