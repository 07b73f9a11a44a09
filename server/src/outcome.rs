//! How a verb ends: what the process exits with, or what went wrong and what an operator can do about it.

use std::{
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use client::{AdminError, ConnectError, MutationError, ReadError, WatchError};
use godwit_jobs::{BackupError, KeyspaceError};

use crate::cli::EncodingError;
use crate::commands::init::command::SplitFileError;
use crate::text::{counted, without_address};
use crate::wording::plain;

/// How a verb that was answered ends the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Exit code 0.
    Ok,
    /// Exit code 2: the key is absent, or a compare-and-set did not find what it expected.
    NotFound,
    /// Exit code 1: the answer is there, and says that something is wrong.
    Unsound,
}

/// Why a verb has no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum VerbError {
    /// No host of the cluster answered. Nothing has changed.
    #[error(
        "no answer from {addresses}: {}. Check that a host runs there, or name others with --connect",
        without_address(cause, addresses)
    )]
    Unreachable {
        /// Whom the verb asked.
        addresses: String,
        /// What the last attempt came to.
        cause: String,
    },
    /// The host to make the first of a cluster did not answer. Nothing has changed.
    #[error(
        "no answer from {address}: {}. Start that host with `godwit serve`, or name another with --connect",
        without_address(cause, address)
    )]
    NotServing {
        /// The host.
        address: String,
        /// What the attempt came to.
        cause: String,
    },
    /// What answered cannot be used.
    #[error("cannot use the cluster at {addresses}: {source}")]
    Connect {
        /// Whom the verb asked.
        addresses: String,
        /// What is wrong.
        source: ConnectError,
    },
    /// A get or a scan failed.
    #[error("cannot read {what}: {source}")]
    Read {
        /// The key or the range.
        what: String,
        /// What is wrong.
        source: ReadError,
    },
    /// A scan took longer than it may.
    #[error("the scan did not finish within {deadline_ms} ms; narrow it, or raise --deadline-ms")]
    ScanDeadline {
        /// How long it was given.
        deadline_ms: u64,
    },
    /// A watch was not made, or is over.
    #[error("cannot watch {what}: {source}")]
    Watch {
        /// The range.
        what: String,
        /// What is wrong.
        source: WatchError,
    },
    /// A write failed, and certainly had no effect.
    #[error("cannot write {key}: {source}")]
    Write {
        /// The key.
        key: String,
        /// What is wrong.
        source: MutationError,
    },
    /// A write may have taken effect, or may yet.
    #[error("it is not known whether {key} was written: {source}. Read it before writing it again")]
    UnknownOutcome {
        /// The key.
        key: String,
        /// What happened.
        source: MutationError,
    },
    /// The command has to decide from the cluster's state, and only hosts that may not know it answered.
    #[error(
        "{endpoint} has no quorum of the placement group, and this command cannot rely on a stale answer; \
         see `godwit admin health`"
    )]
    Stale {
        /// The last of those hosts.
        endpoint: String,
    },
    /// An operator's call was refused, or not understood. It had no effect.
    #[error("{addresses}: {source}")]
    Admin {
        /// Whom the verb asked.
        addresses: String,
        /// What is wrong.
        source: AdminError,
    },
    /// An operator's call may have taken effect.
    #[error("it is not known whether the call took effect: {cause}. Check `{look}` before retrying")]
    Unconfirmed {
        /// What happened.
        cause: String,
        /// The verb that shows the effect.
        look: &'static str,
    },
    /// The placement group does not take the migration or the change of a host. Nothing has changed.
    #[error("refused: {}", plain(message))]
    Refused {
        /// Why.
        message: String,
    },
    /// The cluster has no such shard.
    #[error("there is no shard {0}; `godwit admin shards` lists them")]
    NoShard(u64),
    /// The cluster has no such host.
    #[error("there is no host {0}; `godwit admin hosts` lists them")]
    NoHost(u64),
    /// A host that was waited for still holds something, or nobody could say.
    #[error(
        "host {host} has not left after {seconds} s: {held}. The operation continues; check `godwit admin hosts` and \
         `godwit admin migrations`, or cancel it with `godwit admin uncordon {host}`"
    )]
    NotEmptied {
        /// The host.
        host: u64,
        /// How long was waited.
        seconds: u64,
        /// What it holds, and what each part waits for.
        held: String,
    },
    /// Another operator changed what the host takes on.
    #[error("host {host} is {admission} now: another operator changed it meanwhile")]
    Overtaken {
        /// The host.
        host: u64,
        /// What it takes on now.
        admission: String,
    },
    /// A live view needs a terminal.
    #[error("standard output is not a terminal: `--once` prints one frame")]
    NoTerminal,
    /// An id that the protocol reads as "all".
    #[error("{what} 0 cannot be asked for: ids count from 1. Leave it out to see all")]
    ZeroId {
        /// Whose id it was to be.
        what: &'static str,
    },
    /// The value to write could not be read.
    #[error("cannot read the value from {}: {source}", path.display())]
    ValueFile {
        /// The file; `-` is standard input.
        path: PathBuf,
        /// What is wrong.
        source: io::Error,
    },
    /// The document makes no sense.
    #[error("{}: {reason}", path.display())]
    Document {
        /// The file; `-` is standard input.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The key space cannot be cut by this file.
    #[error("{}: {source}", path.display())]
    SplitFile {
        /// The file.
        path: PathBuf,
        /// What is wrong, and on which line.
        source: SplitFileError,
    },
    /// A backup was not made, read or restored.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A keyspace was not listed, changed or copied.
    #[error(transparent)]
    Keyspace(#[from] KeyspaceError),
    /// The cluster has no such keyspace.
    #[error("there is no keyspace {0:?}; `godwit keyspace list` shows them")]
    NoKeyspace(String),
    /// Nobody has confirmed the loss of a keyspace's keys.
    #[error("keyspace {name} {contents}, and was not dropped; confirm with --yes")]
    NotDropped {
        /// The keyspace.
        name: String,
        /// What it holds.
        contents: String,
    },
    /// The call was answered, and the answer could not be printed.
    #[error("the request succeeded, but its output cannot be written: {0}")]
    Print(#[from] io::Error),
    /// The hosts run, but belong to no cluster.
    #[error("no cluster at {addresses} yet: run `godwit init`, or start the host with --join")]
    NotInitialized {
        /// The hosts.
        addresses: String,
    },
    /// The cluster exists, and waits for hosts before it creates its shards.
    #[error(
        "the cluster has no shards yet: they are created once as many hosts have joined as `godwit init --hosts` \
         or the --join list asked for. `godwit admin hosts` lists those that have"
    )]
    NoShardsYet,
    /// A migration that was waited for ended without its effect.
    #[error("migration {0} was aborted; `godwit admin history --migration {0}` says why")]
    MigrationAborted(u64),
    /// No member has this address.
    #[error("no host of this cluster has the address {0}; `godwit admin hosts` lists them")]
    NoHostAt(String),
    /// A host and its replacement share this address.
    #[error("several hosts have the address {0}; use an id from `godwit admin hosts`")]
    AmbiguousHost(String),
    /// A key or value cannot be decoded.
    #[error("invalid argument: {0}")]
    Encoding(#[from] EncodingError),
    /// A put has no value.
    #[error("no value: pass it as an argument ('' for an empty one), on standard input or with --value-file")]
    NoValue,
    /// An empty prefix or start is more often an unset shell variable than intended.
    #[error("an empty prefix or start deletes from the first key on; add --all to confirm")]
    DeletesAll,
    /// A file cannot be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A bulk operation failed partway.
    #[error("{source} ({action} {} before the error)", counted(*keys, unit))]
    Partial {
        /// What was done to the keys, in the past tense.
        action: &'static str,
        /// What `keys` counts. An import counts rows, which may repeat a key.
        unit: &'static str,
        /// The number for which that was confirmed.
        keys: u64,
        /// The cause.
        source: Box<VerbError>,
    },
    /// A shard that may hold a part of a lease has failed.
    #[error("the lease may have a part that was not {action}: {source}")]
    PartOfLease {
        /// What was done to the other parts.
        action: &'static str,
        /// The failure.
        source: Box<VerbError>,
    },
    /// Renewals of a lease failed for its whole time to live.
    #[error("lease {id} may have expired: no renewal was confirmed for {} ms", ttl.as_millis())]
    NotRenewed {
        /// The lease.
        id: u64,
        /// Its time to live.
        ttl: Duration,
    },
    /// A lock's key holds ordinary data.
    #[error("{0}: {cause}", cause = client::LockError::NotALock)]
    NotALock(String),
    /// A held lock's lease has ended, or may have.
    #[error("lost the lock: {0}")]
    LockExpired(MutationError),
    /// A held lock's key is gone.
    #[error("lost the lock: its key was deleted or overwritten")]
    LockRemoved,
    /// Another failure of a lock.
    #[error(transparent)]
    Lock(client::LockError),
    /// An operation on an entity failed.
    #[error(transparent)]
    Entity(#[from] client::entity::EntityError),
    /// A flag or subcommand is for plain keys only.
    #[error("--entity cannot be used with {0}")]
    NotInEntity(&'static str),
    /// A flag or subcommand is for entities only.
    #[error("{0} needs --entity; for plain keys, use `kv scan --print-snapshot` and `kv watch`")]
    NeedsEntity(&'static str),
    /// Plain keys do not move by themselves.
    #[error("--passive needs --entity, except in `kv txn` and `kv import`")]
    PassiveWithoutEntity,
    /// No host is in the place that the caller claims to be in.
    #[error("--origin {origin:?} is no zone or region of this cluster; use one of {known}")]
    UnknownOrigin {
        /// The flag's value.
        origin: String,
        /// The cluster's zones and regions.
        known: String,
    },
    /// Keys are not known to be within the regions of their rule.
    #[error("{0}. `godwit admin rules` and `godwit admin alarms` show more")]
    NotConfined(#[from] client::ConfineError),
    /// The cluster has recorded a survival goal that it cannot meet.
    #[error(
        "the goal is recorded, but cannot be met: surviving a {goal} needs hosts in 3 {goal}s and a \
         replication factor of 3 or more, and the cluster has {domains} and {replication_factor}. Shards \
         move once it can be met"
    )]
    GoalUnmet {
        /// `zone` or `region`.
        goal: &'static str,
        /// How many of those have hosts.
        domains: usize,
        /// The cluster's.
        replication_factor: u32,
    },
    /// The system refused a signal handler, or a wait for a child.
    #[error("cannot supervise the process: {0}")]
    Process(io::Error),
}

impl VerbError {
    /// Fails with a reply's `refused` field, unless it is empty.
    pub(crate) fn check_refusal(message: String) -> Result<(), Self> {
        match message.is_empty() {
            true => Ok(()),
            false => Err(Self::Refused { message }),
        }
    }

    pub(crate) fn in_file(path: &Path) -> impl FnOnce(io::Error) -> Self {
        |source| Self::File {
            path: path.to_owned(),
            source,
        }
    }
}
