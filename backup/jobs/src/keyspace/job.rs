//! The options and the report of an import.

use std::path::PathBuf;

use futures_util::future::LocalBoxFuture;
use godwit_backup::Progress;
use godwit_etcd::admin::Admin;
use placement::Keyspace;
use tokio::sync::watch;

use super::import;
use crate::KeyspaceError;

/// Copies an etcd or a snapshot into a keyspace, and verifies the copy.
pub struct ImportJob {
    /// The keyspace to create or replace.
    pub name: String,
    /// What to copy.
    pub source: ImportSource,
    /// Changes the settings that the copy would get from an existing target or from the snapshot.
    pub settings: Box<dyn Fn(Keyspace) -> Keyspace>,
    /// Allows regions that the snapshot's keyspace was not allowed in, or that the rule for all keys
    /// excludes.
    pub widen: bool,
    /// Replaces a keyspace that has keys.
    pub replace: bool,
}

/// What an import copies.
pub enum ImportSource {
    /// A running etcd.
    Etcd(EtcdSource),
    /// A snapshot of etcd or of a keyspace, or the data directory of a stopped etcd.
    Snapshot {
        /// The file or directory.
        path: PathBuf,
        /// How many revisions to skip after etcd's snapshot; `None` continues far ahead.
        bump_revision: Option<i64>,
    },
}

/// A running etcd, and how to treat its writers.
pub struct EtcdSource {
    /// Its client addresses, tried in order.
    pub addresses: Vec<String>,
    /// `NAME:PASSWORD`.
    pub user: Option<String>,
    /// The CAs to trust. Without them, the connection is not encrypted.
    pub cacert: Option<PathBuf>,
    /// The client certificate.
    pub cert: Option<PathBuf>,
    /// Its key.
    pub key: Option<PathBuf>,
    /// Makes the import follow the etcd until this is true and the writers have stopped.
    pub follow_until: Option<watch::Receiver<bool>>,
    /// Copies a busy etcd as it is at the start.
    pub allow_missed_writes: bool,
}

/// The result of an [`ImportJob`].
#[derive(Debug)]
pub struct Imported {
    /// The keyspace's revision.
    pub revision: i64,
    /// The number of its keys.
    pub keys: u64,
    /// The number of its leases.
    pub leases: usize,
    /// How many revisions the etcd has beyond the copy, if it still answers.
    pub revisions_missed: Option<i64>,
    /// What became of the source's users.
    pub users: ImportedUsers,
}

/// The users and roles that came with an import.
#[derive(Debug)]
pub struct ImportedUsers {
    /// The number of users.
    pub users: usize,
    /// The number of roles.
    pub roles: usize,
    /// Whether the keyspace has Auth on.
    pub is_auth_enabled: bool,
    /// The target had Auth on, and so keeps its own instead.
    pub keeps_own: bool,
}

impl ImportJob {
    /// Clients see the copy only once it is complete.
    pub fn run<'a>(
        &'a self,
        admin: &'a Admin,
        progress: Progress<'a>,
    ) -> LocalBoxFuture<'a, Result<Imported, KeyspaceError>> {
        Box::pin(import::import(admin, self, progress))
    }
}
