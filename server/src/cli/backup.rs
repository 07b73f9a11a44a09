//! `godwit backup`: make, check and bring back backups.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Flags shared by the backup verbs, and the verb.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BackupArgs {
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The verb.
    #[command(subcommand)]
    pub verb: BackupVerb,
}

/// The backup verbs.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum BackupVerb {
    /// Back up the data, users and rules to a directory or a stream
    Create(BackupCreateArgs),
    /// Check a backup's integrity; needs no cluster
    Verify(BackupVerifyArgs),
    /// Restore a backup into a cluster of any size, and verify the result
    Restore(BackupRestoreArgs),
}

/// Flags of `backup create`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(after_help = "A backup holds all shards as of one instant near its end.")]
pub struct BackupCreateArgs {
    /// A new or empty directory, or - for standard output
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
    /// Save the rest if those directories lack a range or a keyspace
    #[arg(long, requires = "from_data_dir")]
    pub allow_partial: bool,
}

/// Flags of `backup verify`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BackupVerifyArgs {
    /// A full backup, followed by its incremental backups in order: directories, saved streams, or - for
    /// standard input
    #[arg(required = true, value_name = "DIR")]
    pub folders: Vec<PathBuf>,
}

/// Flags of `backup restore`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Users, roles, rules, limits, shard boundaries and models are restored before the data. \
                  Revisions, versions and leases are not restored. Keys that were attached to a lease \
                  become permanent, unless --skip-leased omits them. Keyspaces keep all three, continue at a higher \
                  revision, and are replaced as a whole."
)]
pub struct BackupRestoreArgs {
    /// A full backup, followed by its incremental backups in order: directories, saved streams, or - for
    /// standard input
    #[arg(required = true, value_name = "DIR")]
    pub folders: Vec<PathBuf>,
    /// Allow a cluster that already has keys; those in the backup are overwritten and the others stay. It keeps
    /// its users, rules, limits and shard boundaries
    #[arg(long)]
    pub into_non_empty: bool,
    /// Skip keys that were attached to a lease
    #[arg(long)]
    pub skip_leased: bool,
    /// Allow a backup that lacks a range or a keyspace
    #[arg(long)]
    pub allow_partial: bool,
    /// Allow a cluster that does not require TLS and logins, although the backup's did
    #[arg(long)]
    pub allow_insecure: bool,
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
        };
        assert_eq!(
            verb(&["create", "next", "--incremental-from", "full"]),
            Ok(BackupVerb::Create(expected))
        );
        assert_eq!(verb(&["create", "a", "b"]), Err(ErrorKind::UnknownArgument));
    }
}
