//! The flags of the bulk, lock and diagnostic subcommands.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, value_parser};

use super::Encoding;
use crate::output::default_limit;

/// A range of keys; all keys by default.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RangeArgs {
    /// First key [default: the start of the key space]
    #[arg(default_value = "", hide_default_value = true)]
    pub start: String,
    /// Key to stop before [default: the end of the key space]
    #[arg(default_value = "", hide_default_value = true)]
    pub end: String,
    /// All keys that begin with PREFIX
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// Read in the snapshot with this token, from `kv scan --print-snapshot`
    #[arg(long, value_name = "TOKEN")]
    pub snapshot: Option<client::SnapshotToken>,
}

/// Flags of `admin can-stop`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CanStopArgs {
    /// Host id or address [default: the first host of --connect]
    pub host: Option<u64>,
    /// The address that `host` was looked up from.
    #[arg(skip)]
    pub address: Option<String>,
    /// How long to wait until the host can stop
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = value_parser!(u64).range(..=604_800))]
    pub timeout: u64,
}

/// Flags of `kv import`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ImportArgs {
    /// CSV with a header, or JSON in any layout; - is standard input
    #[arg(default_value = "-")]
    pub file: PathBuf,
    /// The column or field that holds the key, such as id, _id.$oid or users.*.id [default: key]
    #[arg(long, value_name = "NAME")]
    pub key_field: Option<String>,
    /// The column or field that holds the value [default: value; with --key-field, the whole row as JSON]
    #[arg(long, value_name = "NAME")]
    pub value_field: Option<String>,
    /// Text to put before each key, such as user/
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// The collection of the entities whose ids --entity-field holds
    #[arg(long, value_name = "NAME", requires = "entity_field")]
    pub collection: Option<String>,
    /// The column or field that names each row's entity. Unless rows have a key and a value, each other column
    /// becomes a key
    #[arg(long, value_name = "NAME")]
    pub entity_field: Option<String>,
    /// The column or field that holds the region to put each entity in
    #[arg(long, value_name = "NAME", requires = "entity_field")]
    pub region_field: Option<String>,
    /// The column or field that holds each row's expiry: a time, or a TTL under a name such as ttl; or none
    #[arg(long, value_name = "NAME")]
    pub expiry_field: Option<String>,
    /// A column or field to neither honour nor store, except within a whole row; may be repeated
    #[arg(long, value_name = "NAME")]
    pub ignore_field: Vec<String>,
}

/// Flags of `godwit lock`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Exits with the command's code, with 2 after --timeout, and with 1 if the lock is lost, \
                  in which case the command is stopped. The command finds the lock's name in \
                  GODWIT_LOCK_KEY, and a fencing token in GODWIT_LOCK_REVISION."
)]
pub struct LockArgs {
    /// The key that represents the lock
    pub name: String,
    /// What `elect leader` shows while the lock is held [default: the process id]
    #[arg(long)]
    pub value: Option<String>,
    /// How long the lock outlives a holder that has crashed
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = value_parser!(u64).range(1_000..))]
    pub ttl_ms: u64,
    /// How long to wait for the lock; 0 tries once [default: no limit]
    #[arg(long, value_name = "SECONDS")]
    pub timeout: Option<u64>,
    /// How the name is written.
    #[command(flatten)]
    pub encoding: Encoding,
    /// The command and its arguments [default: hold the lock until interrupted]
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

/// Flags of `admin hot`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct HotArgs {
    /// How long to measure
    #[arg(long, value_name = "MS", default_value_t = 2_000, value_parser = value_parser!(u64).range(100..=600_000))]
    pub interval: u64,
    /// Show at most this many shards [default: 10 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(10, u32::MAX), hide_default_value = true,
        value_parser = value_parser!(u32).range(1..))]
    pub limit: u32,
}

/// Flags of `admin support-bundle`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BundleArgs {
    /// The JSON file to create; it must not exist
    #[arg(default_value = "godwit-support.json")]
    pub file: PathBuf,
}

/// Flags of `godwit version`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct VersionArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
