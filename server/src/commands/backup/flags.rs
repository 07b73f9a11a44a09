//! `godwit backup`: make, check and bring back backups.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::cli::Encoding;
use crate::cli::moment::{Moment, parse_moment, parse_ttl};

/// Flags shared by the backup verbs, and the verb.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BackupArgs {
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// Where backups lie unencrypted on their way to or from a bucket or a stream [default: TMPDIR]
    #[arg(long, global = true, value_name = "DIR")]
    pub scratch_dir: Option<PathBuf>,
    /// The verb.
    #[command(subcommand)]
    pub verb: BackupVerb,
}

/// The backup verbs.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum BackupVerb {
    /// Back up the data, users and rules to a directory, a bucket or a stream
    Create(BackupCreateArgs),
    /// Check a backup's integrity; needs no cluster
    Verify(BackupVerifyArgs),
    /// Restore a backup, or a part of it, into a cluster of any size, and verify the result
    Restore(BackupRestoreArgs),
    /// End an interrupted restore, and let clients use the partial data that it has left
    Abandon(BackupAbandonArgs),
    /// Back up continuously to a bucket or a directory, and prune old restore points
    Follow(BackupFollowArgs),
    /// List the restore points in a bucket or a directory; needs no cluster and no key
    List(BackupListArgs),
    /// Delete the oldest of a series of full backups from `create`; needs no cluster
    Prune(BackupPruneArgs),
}

/// Flags of `backup create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(after_help = "A backup holds all shards as of one instant near its end.")]
pub struct BackupCreateArgs {
    /// A new or empty directory, s3://BUCKET/PREFIX, or - for standard output
    pub folder: PathBuf,
    /// Write only the changes since this backup, which may itself be incremental
    #[arg(long, value_name = "DIR")]
    pub incremental_from: Option<PathBuf>,
    /// How long to read a shard at one revision before continuing at a newer one; keep it below
    /// limits.retention_ms (5 minutes by default)
    #[arg(long, value_name = "MS", default_value_t = 60_000, value_parser = clap::value_parser!(u64).range(..=3_600_000))]
    pub piece_ms: u64,
    /// Read the data directories of stopped hosts, without changing them; repeat it or separate them with commas
    #[arg(
        long,
        value_name = "DIR",
        value_delimiter = ',',
        conflicts_with = "incremental_from"
    )]
    pub from_data_dir: Vec<PathBuf>,
    /// Save the rest if the rules or the passwords cannot be read, or if those directories lack a range or a
    /// keyspace
    #[arg(long)]
    pub allow_partial: bool,
    /// Encrypt to this age public key, with the program `age`; repeat it for several keys
    #[arg(long, value_name = "AGE_RECIPIENT")]
    pub encrypt_to: Vec<String>,
}

/// Flags of `backup follow`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Runs until SIGTERM or SIGINT, and outlasts failures of the cluster and of the destination. It exits \
                  with 1 if another instance writes to the same destination."
)]
#[non_exhaustive]
pub struct BackupFollowArgs {
    /// s3://BUCKET/PREFIX or a directory
    pub url: PathBuf,
    /// The time between restore points; keep it below limits.retention_ms (5 minutes by default)
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_ttl)]
    pub every: Duration,
    /// How far back a restore must be possible; older points are deleted [default: the destination's own, or
    /// 30d for a new one]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub keep: Option<Duration>,
    /// Confirm a --keep that is shorter than the destination's own, by repeating it; older points are deleted
    /// at once
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, requires = "keep")]
    pub shorten_to: Option<Duration>,
    /// The longest time between full backups [default: 1d, or --keep if that is shorter]
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl)]
    pub full_every: Option<Duration>,
    /// Encrypt to this age public key, with the program `age`; repeat it for several keys
    #[arg(long, value_name = "AGE_RECIPIENT")]
    pub encrypt_to: Vec<String>,
    /// Serve Prometheus metrics at /metrics, over plain HTTP
    #[arg(long, value_name = "ADDR")]
    pub metrics_listen: Option<String>,
    /// How long to read a shard at one revision before continuing at a newer one; keep it below
    /// limits.retention_ms (5 minutes by default)
    #[arg(long, value_name = "MS", default_value_t = 60_000, value_parser = clap::value_parser!(u64).range(..=3_600_000))]
    pub piece_ms: u64,
}

/// Flags of `backup list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[non_exhaustive]
pub struct BackupListArgs {
    /// s3://BUCKET/PREFIX or a directory
    pub url: PathBuf,
}

/// Flags of `backup prune`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(after_help = "Verifies NEWEST first. Only backups of its cluster are counted and deleted.")]
#[non_exhaustive]
pub struct BackupPruneArgs {
    /// The newest backup, a directory NAME.YYYYMMDDTHHMMSSZ beside the others with that NAME
    pub newest: PathBuf,
    /// How many backups stay [default: the series' own number, or 7 for a new one]
    #[arg(long, value_name = "COUNT")]
    pub keep_last: Option<NonZeroUsize>,
    /// Confirm a --keep-last that is lower than the series' own number, by repeating it
    #[arg(long, value_name = "COUNT", requires = "keep_last")]
    pub shorten_to: Option<NonZeroUsize>,
}

/// Which restore point to read, and with which keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
#[non_exhaustive]
pub struct BackupPointArgs {
    /// Use the last restore point at or before this time, such as 2026-03-01T12:00:00Z, or this long ago, such as
    /// 90m [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = parse_moment)]
    pub at: Option<Moment>,
    /// Decrypt with the age private keys in this file; repeat it for several files
    #[arg(long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
}

/// Flags of `backup verify`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BackupVerifyArgs {
    /// The destination of `backup follow`, or a full backup followed by its incremental backups in order:
    /// directories, s3:// URLs, saved streams, or - for standard input
    #[arg(required = true, value_name = "DIR")]
    pub folders: Vec<PathBuf>,
    /// Which restore point.
    #[command(flatten)]
    pub point: BackupPointArgs,
    /// Check every restore point, and fail if any is damaged or missing
    #[arg(long, conflicts_with = "at")]
    pub all: bool,
}

/// Flags of `backup restore`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Users, roles, rules, limits of migrations, shard boundaries and models are restored first. \
                  Revisions, versions and leases are not restored. Keys that were attached to a lease \
                  expire after 15 s, unless --skip-leased omits them. Keyspaces keep all three, continue at a higher \
                  revision, and are replaced as a whole."
)]
pub struct BackupRestoreArgs {
    /// The destination of `backup follow`, or a full backup followed by its incremental backups in order:
    /// directories, s3:// URLs, saved streams, or - for standard input
    #[arg(required = true, value_name = "DIR")]
    pub folders: Vec<PathBuf>,
    /// Allow a cluster that already has keys; those in the backup are overwritten and the others stay. It keeps
    /// its users, rules, limits and shard boundaries, and gains the rules that confine restored keys to regions
    #[arg(long)]
    pub into_non_empty: bool,
    /// Skip keys that were attached to a lease
    #[arg(long)]
    pub skip_leased: bool,
    /// Allow a backup or a restore point that lacks a range or a keyspace; no key is deleted where it lacks any
    #[arg(long)]
    pub allow_partial: bool,
    /// Allow a cluster that does not require TLS and logins, although the backup's did
    #[arg(long)]
    pub allow_insecure: bool,
    /// Allow --exact with a backup of another cluster
    #[arg(long)]
    pub allow_other_cluster: bool,
    /// Let keyspaces take the names of other, dropped ones, whose certificates count again unless they are revoked
    #[arg(long)]
    pub reuse_name: bool,
    /// Restore values outside their regions where the cluster cannot follow the backup's rule for them
    #[arg(long)]
    pub widen: bool,
    /// Which restore point.
    #[command(flatten)]
    pub point: BackupPointArgs,
    /// Restore only the keys that begin with PREFIX, into a cluster that may be in use
    #[arg(long, group = "part", value_parser = NonEmptyStringValueParser::new())]
    pub prefix: Option<String>,
    /// Restore only this entity, wherever it is now
    #[arg(long, group = "part", value_name = "COLLECTION/ID")]
    pub entity: Option<String>,
    /// Restore only this keyspace; one that has keys is replaced as a whole, which needs --exact
    #[arg(long, group = "part", value_name = "NAME")]
    pub keyspace: Option<String>,
    /// Also delete the keys that the backup lacks; for a whole cluster, add --into-non-empty
    #[arg(long)]
    pub exact: bool,
    /// Keep the keys of --prefix or --entity that the backup lacks, beside the restored ones; if there are
    /// any, the restore needs this or --exact
    #[arg(long, requires = "part", conflicts_with_all = ["exact", "keyspace"])]
    pub keep_newer: bool,
    /// Count the keys that would be added, changed and deleted, and write nothing
    #[arg(long)]
    pub dry_run: bool,
    /// How PREFIX is written.
    #[command(flatten)]
    pub encoding: Encoding,
}

/// Flags of `backup abandon`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BackupAbandonArgs {
    /// The restore's id, as refusals and `godwit admin alarms` name it
    pub id: u64,
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;
    use crate::cli::{Cli, Command};

    fn verb(line: &[&str]) -> Result<BackupVerb, ErrorKind> {
        match Cli::try_parse_from([&["godwit", "backup"], line].concat()) {
            Ok(Cli {
                command: Command::Backup(args),
                ..
            }) => Ok(args.verb),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.kind()),
        }
    }

    #[test]
    fn a_chain_is_named_in_its_order() {
        let expected = BackupRestoreArgs {
            folders: vec!["full".into(), "next".into()],
            into_non_empty: false,
            skip_leased: true,
            allow_partial: false,
            allow_insecure: false,
            allow_other_cluster: false,
            reuse_name: false,
            widen: false,
            point: BackupPointArgs::default(),
            prefix: None,
            entity: None,
            keyspace: None,
            exact: false,
            keep_newer: false,
            dry_run: false,
            encoding: Encoding::default(),
        };
        assert_eq!(
            verb(&["restore", "full", "next", "--skip-leased", "--json"]),
            Ok(BackupVerb::Restore(expected))
        );
        assert_eq!(verb(&["restore"]), Err(ErrorKind::MissingRequiredArgument));
        assert_eq!(verb(&["verify"]), Err(ErrorKind::MissingRequiredArgument));
    }

    #[test]
    fn one_folder_is_made_at_a_time() {
        let expected = BackupCreateArgs {
            folder: "next".into(),
            incremental_from: Some("full".into()),
            piece_ms: 60_000,
            from_data_dir: Vec::new(),
            allow_partial: false,
            encrypt_to: Vec::new(),
        };
        assert_eq!(
            verb(&["create", "next", "--incremental-from", "full"]),
            Ok(BackupVerb::Create(expected))
        );
        assert_eq!(verb(&["create", "a", "b"]), Err(ErrorKind::UnknownArgument));
    }
}
