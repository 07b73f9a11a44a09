//! `godwit keyspace`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use placement::{Keyspace, KeyspaceError};

use crate::cli::{ReadsArg, SurviveArg};

/// Flags of `godwit keyspace`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KeyspaceArgs {
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The subcommand.
    #[command(subcommand)]
    pub verb: KeyspaceVerb,
}

/// The subcommands of `godwit keyspace`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum KeyspaceVerb {
    /// Create an empty keyspace; `godwit serve --listen-etcd NAME=ADDR` serves it
    Create {
        /// Up to 63 letters, digits, '-' and '_'
        #[arg(value_parser = parse_name)]
        name: String,
        /// Take the name of a dropped keyspace, whose certificates count again unless they are revoked
        #[arg(long)]
        reuse_name: bool,
        /// Its settings.
        #[command(flatten)]
        settings: KeyspaceSettings,
        /// Allow --regions that the cluster's rule for all keys excludes
        #[arg(long)]
        widen: bool,
    },
    /// List the keyspaces with their sizes and hosts
    List,
    /// Change a keyspace's quota, retention, limits or placement rules; waits until its regions hold
    Update {
        /// The keyspace
        name: String,
        /// What changes.
        #[command(flatten)]
        settings: KeyspaceSettings,
        /// Return to the cluster's placement rules, except for those given here
        #[arg(long)]
        reset_rules: bool,
        /// Let the keyspace leave the regions that it is confined to
        #[arg(long)]
        widen: bool,
    },
    /// Delete a keyspace and all its data
    Drop {
        /// The keyspace
        name: String,
        /// Do not ask for confirmation if it has keys
        #[arg(long, short)]
        yes: bool,
    },
    /// Copy a running etcd, a snapshot or etcd's data directory into a keyspace, and verify the copy
    Import(KeyspaceImportArgs),
}

/// The settings of a keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KeyspaceSettings {
    /// Size of all versions at which puts are refused [default: 2 GiB]
    #[arg(long, value_name = "BYTES")]
    pub quota_bytes: Option<u64>,
    /// Compact history of this age; 0 leaves that to clients [default: 0]
    #[arg(long, value_name = "MS")]
    pub retention_ms: Option<u64>,
    /// Size of a put, deletion or transaction, up to 10 MiB [default: 1.5 MiB]
    #[arg(long, value_name = "BYTES")]
    pub max_request_bytes: Option<u64>,
    /// Entries in each list of a transaction, up to 32000 [default: 128]
    #[arg(long, value_name = "N")]
    pub max_txn_ops: Option<u64>,
    /// The failure that it must stay available through [default: the cluster's goal]
    #[arg(long, value_name = "GOAL")]
    pub survive: Option<SurviveArg>,
    /// How reads are made linearizable [default: the cluster's rule]
    #[arg(long, value_name = "RULE")]
    pub reads: Option<ReadsArg>,
    /// The only regions that may hold its replicas
    #[arg(long, value_name = "REGION,REGION", value_delimiter = ',')]
    pub regions: Vec<String>,
    /// The region that holds its home whenever it can
    #[arg(long, value_name = "REGION")]
    pub home: Option<String>,
}

/// Flags of `godwit keyspace import`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    group = ArgGroup::new("source").required(true),
    after_help = "Keys keep their revisions, versions and leases; users and roles come along. Without --follow, \
                  stop etcd's writers first: the import fails if etcd keeps changing."
)]
pub struct KeyspaceImportArgs {
    /// The keyspace to create, or to replace if it has no keys
    #[arg(value_parser = parse_name, default_value = Keyspace::DEFAULT)]
    pub name: String,
    /// Client addresses of the etcd, tried in order
    #[arg(long, alias = "endpoints", group = "source", value_name = "ADDR,ADDR")]
    #[arg(value_delimiter = ',', value_parser = parse_endpoint)]
    pub from: Vec<String>,
    /// Allow regions that the snapshot's keyspace was not allowed in, or that the cluster's rule for all keys excludes
    #[arg(long)]
    pub widen: bool,
    /// Keep up with the etcd until you type `finish` or send SIGUSR1
    #[arg(long, conflicts_with = "snapshot")]
    pub follow: bool,
    /// Copy a busy etcd as it is at the start, without the later writes
    #[arg(long, conflicts_with_all = ["snapshot", "follow"])]
    pub allow_missed_writes: bool,
    /// A file from `etcdctl snapshot save` or from a backup, or the data directory of a stopped etcd
    #[arg(long, visible_alias = "data-dir", group = "source", value_name = "FILE")]
    pub snapshot: Option<PathBuf>,
    /// Continue this many revisions after etcd's snapshot, instead of far ahead; 0 if no client has seen a later one
    #[arg(long, conflicts_with = "from", value_name = "COUNT", value_parser = clap::value_parser!(i64).range(0..=1 << 50))]
    pub bump_revision: Option<i64>,
    /// The etcd user to read as; it needs the role root [default password: --password-file if there is no
    /// --login, ETCDCTL_PASSWORD, a prompt, or standard input]
    #[arg(
        long,
        value_name = "NAME[:PASSWORD]",
        env = "ETCDCTL_USER",
        hide_env_values = true
    )]
    pub user: Option<String>,
    /// Read the etcd over TLS, and trust the CAs in this file
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    pub cacert: Option<PathBuf>,
    /// The client certificate for the etcd
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires_all = ["cacert", "key"])]
    pub cert: Option<PathBuf>,
    /// The key of --cert
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Replace the keyspace even if it has keys
    #[arg(long)]
    pub replace: bool,
    /// Take the name of a dropped keyspace, whose certificates count again unless they are revoked
    #[arg(long)]
    pub reuse_name: bool,
    /// Its settings.
    #[command(flatten)]
    pub settings: KeyspaceSettings,
}

pub(crate) fn parse_name(text: &str) -> Result<String, KeyspaceError> {
    Keyspace::check_name(text).map(|()| text.to_owned())
}

fn parse_endpoint(text: &str) -> Result<String, String> {
    if let Some(rest) = text.strip_prefix("https://") {
        return parse_endpoint(rest).map(|address| format!("https://{address}"));
    }
    crate::cli::root::parse_address(text.trim_start_matches("http://").trim_end_matches('/'))
}
