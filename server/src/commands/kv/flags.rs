//! `godwit kv`: one operation on keys.
//!
//! Keys and values are the bytes of the argument. A value may also come from a file or, with `-`,
//! from standard input.

use std::path::PathBuf;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use clap::{Args, Subcommand};

use crate::cli::moment::parse_ttl;
use crate::output::default_limit;

/// Flags shared by the key verbs, and the verb.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KvArgs {
    /// User id to count the access under, except in an import. With TLS, also the user to log in as, unless
    /// --login names one
    #[arg(
        long,
        global = true,
        value_name = "ID",
        default_value = "",
        hide_default_value = true
    )]
    pub user: String,
    /// Zone or region the access comes from [default: the zone of the host reached first]
    #[arg(
        long,
        global = true,
        value_name = "PLACE",
        default_value = "",
        hide_default_value = true
    )]
    pub origin: String,
    /// Use the keys of this entity; see `godwit collection`
    #[arg(long, global = true, value_name = "COLLECTION/ID")]
    pub entity: Option<String>,
    /// Do not count the access as a use of its entities, so that it moves none
    #[arg(long, global = true)]
    pub passive: bool,
    /// Timeout of the operation; in bulk operations, of each request
    #[arg(long, global = true, value_name = "MS", default_value_t = 10_000,
          value_parser = clap::value_parser!(u64).range(1..=600_000))]
    pub deadline_ms: u64,
    /// Read mode
    #[arg(long, global = true, value_enum, default_value_t = ReadChoice::Rule)]
    pub read: ReadChoice,
    /// Maximum staleness, with --read stale
    #[arg(long, global = true, value_name = "MS", default_value_t = 5_000)]
    pub staleness_ms: u32,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Retry until the deadline if connections are refused or the cluster is not initialized yet
    #[arg(long, global = true)]
    pub wait_for_cluster: bool,
    /// How keys are written.
    #[command(flatten)]
    pub encoding: crate::cli::Encoding,
    /// The operation.
    #[command(subcommand)]
    pub verb: KvVerb,
}

/// Who serves a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum ReadChoice {
    /// Follow the cluster's read rules: index, unless an operator has chosen leases
    Rule,
    /// Read at the home after a quorum confirms its leadership
    Index,
    /// Read at the home under its leader lease; clock rates may differ by at most 10%
    Lease,
    /// Read at a replica in the caller's zone or region, which gets the read index from the home
    Follower,
    /// Read at a replica in the caller's zone or region, at most --staleness-ms behind; not linearizable
    Stale,
}

/// The key verbs. All are linearizable, but for --read stale; a retried write is applied once.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum KvVerb {
    /// Write a key
    Put(PutArgs),
    /// Add to a key's decimal number and print the result; an absent key counts as 0
    Add(AddArgs),
    /// Store a value under a key that sorts after all earlier appends to a prefix, and print that key
    Append(AppendArgs),
    /// Read a key; exits with 2 when it is absent
    Get(GetArgs),
    /// Delete a key, a prefix or a range
    Delete(DeleteArgs),
    /// Read the keys in [START, END) in order
    Scan(ScanArgs),
    /// Count the keys in a range or with a prefix
    Count(super::range_flags::RangeArgs),
    /// Print the keys and values of a range at one instant, as JSON Lines
    Export(super::range_flags::RangeArgs),
    /// Write the keys and values of a CSV or JSON file, replacing existing values
    Import(super::import::flags::ImportArgs),
    /// Show the shard that holds a key, with its range and home
    Locate {
        /// The key, which need not exist
        key: String,
    },
    /// Write a key if it still holds what you expect; exits with 2 when it does not
    Cas(CasArgs),
    /// List a key's versions, the newest first; exits with 2 when none can be read
    History(KeyHistoryArgs),
    /// Run a transaction from a JSON document; exits with 2 when a comparison fails
    Txn(TxnArgs),
    /// Grant, renew, revoke, inspect or list leases; exits with 2 when the lease does not exist
    Lease(LeaseArgs),
    /// Print changes as they are made, until interrupted or --count is reached
    Watch(WatchArgs),
    /// Print the changes of an entity's keys, without its state and across its moves; needs --entity
    Changes(ChangesArgs),
    /// Discard versions superseded at or before a revision, in the whole shard that holds the key
    Compact(CompactArgs),
}

/// Flags of `kv put`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PutArgs {
    /// The key
    pub key: String,
    /// The value [default: standard input]
    pub value: Option<String>,
    /// Read the value from FILE; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub value_file: Option<PathBuf>,
    /// Also print the value that was replaced
    #[arg(long)]
    pub previous: bool,
    /// Attach the key to this lease of its shard
    #[arg(long, value_name = "ID", conflicts_with = "previous", value_parser = clap::value_parser!(u64).range(1..))]
    pub lease: Option<u64>,
    /// Delete the key after this long, such as 90s or 7d
    #[arg(long, value_name = "DURATION", conflicts_with_all = ["lease", "previous"], value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
}

/// Flags of `kv add`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AddArgs {
    /// The key
    pub key: String,
    /// The amount, which may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    pub delta: i64,
    /// If this creates the key, delete it after this long
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
}

/// Flags of `kv append`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AppendArgs {
    /// What the key begins with
    pub prefix: String,
    /// The value [default: standard input]
    pub value: Option<String>,
    /// Read the value from FILE; - is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub value_file: Option<PathBuf>,
    /// Delete the key after this long, such as 90s or 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
}

/// Flags of `kv get`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct GetArgs {
    /// The key
    pub key: String,
    /// Read the key at this revision of its shard
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub revision: Option<u64>,
    /// Read in the snapshot with this token, from `kv scan --print-snapshot`
    #[arg(long, value_name = "TOKEN", conflicts_with = "revision")]
    pub snapshot: Option<client::SnapshotToken>,
    /// Print exactly the value's bytes, without a line feed, even to a terminal
    #[arg(long, conflicts_with = "json")]
    pub raw: bool,
}

/// Flags of `kv history`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct KeyHistoryArgs {
    /// The key
    pub key: String,
    /// At most this many versions [default: 100 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(100, u32::MAX), hide_default_value = true,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Only versions older than this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub before: Option<u64>,
}

/// Flags of `kv txn`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "A comparison has a key and one of value, exists, version, create_revision, mod_revision \
                  and lease; \"is\" may be =, !=, < or >. Or it has unchanged, the token of a scan, and \
                  optionally start and end. The actions are put (with value, and optionally lease or \
                  ttl_ms), add (with delta, and optionally ttl_ms), \
                  append (a prefix, with value, and optionally ttl_ms), \
                  get, delete, scan (with end, limit and reverse), count and delete_range (with end). \
                  Each comparison and action may name an entity. \
                  \"then\" may end with actions such as {\"destroy\": \"users/ann\"}, which delete an entity."
)]
pub struct TxnArgs {
    /// The document, as {"if": [{"key": "a", "exists": true}], "then": [{"put": "a", "value": "1"}], "else":
    /// [{"get": "a"}]}; - is standard input. The keys may lie in any shards
    pub file: PathBuf,
}

/// Flags of `kv lease`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LeaseArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: LeaseVerb,
}

/// What can be done with leases. A grant covers the keys of KEY's shard; the other verbs reach all parts with that id.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum LeaseVerb {
    /// Create a lease and print its id
    Grant {
        /// Any key of the shard
        key: String,
        /// Time to live without renewal, in milliseconds
        #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..))]
        ttl_ms: u64,
        /// Lease id [default: random]
        #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u64).range(1..))]
        id: Option<u64>,
    },
    /// Renew a lease once
    Keep(LeaseOf),
    /// Renew a lease until interrupted; exits with 2 when the lease is gone
    KeepAlive(LeaseOf),
    /// List the leases of all shards
    List,
    /// Revoke a lease and delete its keys
    Revoke(LeaseOf),
    /// Print a lease's time to live, remaining time and keys
    Status(LeaseOf),
}

/// A lease.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LeaseOf {
    /// The key that it was granted with, or any that it covers
    pub key: String,
    /// The lease
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub id: u64,
}

/// Flags of `kv watch`. The deadline is that of its beginning.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct WatchArgs {
    /// The key, or the first of a range [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    pub key: String,
    /// Key to stop before, to watch a range
    #[arg(conflicts_with = "prefix")]
    pub end: Option<String>,
    /// All keys that begin with KEY
    #[arg(long)]
    pub prefix: bool,
    /// Start after this revision; the keys must be in one shard [default: now]
    #[arg(long, value_name = "REVISION")]
    pub after: Option<u64>,
    /// Start with the changes that this snapshot lacks
    #[arg(long, value_name = "TOKEN", conflicts_with = "after")]
    pub snapshot: Option<client::SnapshotToken>,
    /// Start where a watch of several shards has ended, with the token that it printed
    #[arg(long, value_name = "TOKEN", conflicts_with_all = ["after", "snapshot"], value_parser = parse_position)]
    pub resume: Option<Bytes>,
    /// Also print a snapshot token whenever the changes so far hold only whole transactions; may delay writers
    #[arg(long)]
    pub consistent: bool,
    /// Also print what each key held before
    #[arg(long)]
    pub previous: bool,
    /// Also print progress notifications while only other keys of the shard change
    #[arg(long)]
    pub progress: bool,
    /// Exit after this many changes, and the rest of their revision; with --consistent, at the next token
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

/// Flags of `kv changes`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(after_help = "The line `reset` means that changes were missed: scan the keys again.")]
pub struct ChangesArgs {
    /// Only keys that begin with this [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// Start after this token, from `kv scan --print-token` or --print-tokens [default: now]
    #[arg(long, value_name = "TOKEN")]
    pub resume: Option<client::entity::ResumeToken>,
    /// Print a resume token at the start and after each batch of changes; JSON always has them
    #[arg(long)]
    pub print_tokens: bool,
    /// Exit after this many changes and resets, and the rest of their batch
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub count: Option<u64>,
}

fn parse_position(text: &str) -> Result<Bytes, &'static str> {
    let token = BASE64_STANDARD.decode(text).ok().map(Bytes::from);
    let token = token.filter(|token| client::WatchPosition::from_bytes(token).is_some());
    token.ok_or("not a resume token of `kv watch`")
}

/// Flags of `kv compact`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CompactArgs {
    /// Any key of the shard
    pub key: String,
    /// The oldest revision that can be read afterwards
    pub revision: u64,
}

/// Flags of `kv delete`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "A prefix or range is deleted atomically if it has at most 1,000 keys in each shard, \
                  and in parts otherwise. Any range of an entity is deleted atomically."
)]
pub struct DeleteArgs {
    /// The key
    pub key: String,
    /// Also print the value that was deleted
    #[arg(long)]
    pub previous: bool,
    /// Delete all keys that begin with KEY
    #[arg(long, group = "range", conflicts_with_all = ["previous", "end"])]
    pub prefix: bool,
    /// Delete the keys from KEY up to but excluding END
    #[arg(long, group = "range", conflicts_with = "previous",
        value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub end: Option<String>,
    /// Allow an empty KEY, which deletes from the first key on
    #[arg(long, requires = "range")]
    pub all: bool,
}

/// Flags of `kv scan`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ScanArgs {
    /// First key [default: the start of the key space]
    #[arg(default_value = "", hide_default_value = true)]
    pub start: String,
    /// Key to stop before [default: to the end]
    #[arg(default_value = "", hide_default_value = true)]
    pub end: String,
    /// All keys that begin with PREFIX
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// At most this many pairs; 0 is unlimited [default: 100 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(100, 0), hide_default_value = true)]
    pub limit: u64,
    /// Print keys without values
    #[arg(long)]
    pub keys_only: bool,
    /// From the last key to the first
    #[arg(long)]
    pub reverse: bool,
    /// Read one instant, and print its token to standard error, or in the JSON document
    #[arg(long, conflicts_with = "revision")]
    pub print_snapshot: bool,
    /// With --entity, print a token for `kv changes` to standard error, or in the JSON document
    #[arg(long)]
    pub print_token: bool,
    /// Read in the snapshot with this token, from `kv scan --print-snapshot`
    #[arg(long, value_name = "TOKEN", conflicts_with = "revision")]
    pub snapshot: Option<client::SnapshotToken>,
    /// Read at this revision; the range must be in one shard
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub revision: Option<u64>,
}

/// Flags of `kv cas`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CasArgs {
    /// The key
    pub key: String,
    /// The value to write
    pub value: String,
    /// What the key must hold.
    #[command(flatten)]
    pub expect: CasExpect,
}

/// What a compare-and-set expects; exactly one.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, multiple = false)]
pub struct CasExpect {
    /// The key must not exist
    #[arg(long)]
    pub if_absent: bool,
    /// The key must hold this value
    #[arg(long, value_name = "VALUE")]
    pub if_value: Option<String>,
    /// The key's last change must have this revision
    #[arg(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;
    use crate::cli::{Cli, Command};

    fn kv(line: &[&str]) -> Result<KvArgs, ErrorKind> {
        match Cli::try_parse_from([&["godwit", "kv"], line].concat()) {
            Ok(Cli {
                command: Command::Kv(args),
                ..
            }) => Ok(args),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.kind()),
        }
    }

    fn verb(line: &[&str]) -> KvVerb {
        kv(line).unwrap().verb
    }

    #[test]
    fn put_takes_its_value_from_one_place() {
        let put = PutArgs {
            key: "k".into(),
            value: Some("v".into()),
            value_file: None,
            previous: false,
            lease: None,
            ttl: None,
        };
        assert_eq!(verb(&["put", "k", "v"]), KvVerb::Put(put.clone()));
        let from_file = PutArgs {
            value: None,
            value_file: Some("-".into()),
            previous: true,
            ..put
        };
        assert_eq!(
            verb(&["put", "k", "--value-file", "-", "--previous"]),
            KvVerb::Put(from_file)
        );
        assert!(matches!(
            verb(&["put", "k"]),
            KvVerb::Put(PutArgs { value: None, .. })
        ));
        assert_eq!(
            kv(&["put", "k", "v", "--value-file", "f"]),
            Err(ErrorKind::ArgumentConflict)
        );
    }

    #[test]
    fn shared_flags_follow_the_verb() {
        let args = kv(&[
            "get",
            "k",
            "--user",
            "u",
            "--origin",
            "z",
            "--deadline-ms",
            "5",
            "--json",
        ])
        .unwrap();
        assert_eq!(
            args.verb,
            KvVerb::Get(GetArgs {
                key: "k".into(),
                revision: None,
                snapshot: None,
                raw: false
            })
        );
        assert_eq!(
            (
                args.user.as_str(),
                args.origin.as_str(),
                args.deadline_ms,
                args.json
            ),
            ("u", "z", 5, true)
        );
        assert_eq!(
            kv(&["get", "k", "--deadline-ms", "0"]),
            Err(ErrorKind::ValueValidation)
        );
        assert_eq!(
            verb(&["delete", "k"]),
            KvVerb::Delete(DeleteArgs {
                key: "k".into(),
                previous: false,
                prefix: false,
                end: None,
                all: false
            })
        );
    }

    #[test]
    fn scan_takes_a_range_or_a_prefix() {
        let all = ScanArgs {
            start: String::new(),
            end: String::new(),
            prefix: None,
            limit: default_limit(100, 0),
            keys_only: false,
            reverse: false,
            print_snapshot: false,
            print_token: false,
            snapshot: None,
            revision: None,
        };
        assert_eq!(verb(&["scan"]), KvVerb::Scan(all.clone()));
        let range = ScanArgs {
            start: "a".into(),
            end: "b".into(),
            limit: 7,
            ..all.clone()
        };
        assert_eq!(verb(&["scan", "a", "b", "--limit", "7"]), KvVerb::Scan(range));
        let prefix = ScanArgs {
            prefix: Some("p/".into()),
            keys_only: true,
            ..all
        };
        assert_eq!(
            verb(&["scan", "--prefix", "p/", "--keys-only"]),
            KvVerb::Scan(prefix)
        );
        assert_eq!(
            kv(&["scan", "a", "--prefix", "p"]),
            Err(ErrorKind::ArgumentConflict)
        );
    }

    #[test]
    fn cas_expects_exactly_one_thing() {
        let expect = |line: &[&str]| match verb(line) {
            KvVerb::Cas(args) => args.expect,
            other => panic!("{other:?}"),
        };
        let none = CasExpect {
            if_absent: false,
            if_value: None,
            if_revision: None,
        };
        assert_eq!(
            expect(&["cas", "k", "v", "--if-absent"]),
            CasExpect {
                if_absent: true,
                ..none.clone()
            }
        );
        let value = CasExpect {
            if_value: Some("old".into()),
            ..none.clone()
        };
        assert_eq!(expect(&["cas", "k", "v", "--if-value", "old"]), value);
        assert_eq!(
            expect(&["cas", "k", "v", "--if-revision", "9"]),
            CasExpect {
                if_revision: Some(9),
                ..none
            }
        );
        assert_eq!(kv(&["cas", "k", "v"]), Err(ErrorKind::MissingRequiredArgument));
        let two = kv(&["cas", "k", "v", "--if-absent", "--if-revision", "1"]);
        assert_eq!(two, Err(ErrorKind::ArgumentConflict));
    }
}
