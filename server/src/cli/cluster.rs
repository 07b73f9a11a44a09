//! The root of the command line, how verbs find a cluster, and `godwit init`.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use super::{
    AdminArgs, BackupArgs, DemoArgs, DevArgs, KvArgs, ModelArgs, OfflinePlanArgs, PartitionArgs, ServeArgs,
    TopArgs,
};

/// A strongly consistent, sharded key-value store that keeps its data near those who use it.
#[derive(Debug, Clone, PartialEq, Parser)]
#[command(name = "godwit", version, propagate_version = true, max_term_width = 100)]
pub struct Cli {
    /// Which hosts to talk to.
    #[command(flatten)]
    pub connect: ConnectArgs,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// As whom.
    #[command(flatten)]
    pub credentials: super::CredentialArgs,
}

/// Where a cluster can be found.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ConnectArgs {
    /// Addresses (host:port) of any hosts of the cluster, tried in order; the default port is 7420
    #[arg(
        long,
        global = true,
        env = "GODWIT_CONNECT",
        value_name = "ADDR,ADDR",
        value_delimiter = ',',
        value_parser = parse_with_default_port,
        default_value = "127.0.0.1:7420"
    )]
    pub connect: Vec<String>,
}

/// The verbs.
#[derive(Debug, Clone, PartialEq, Subcommand)]
pub enum Command {
    /// Run a ready-to-use local cluster for development
    Dev(DevArgs),
    /// Run one host of a cluster until SIGTERM or Ctrl-C
    Serve(Box<ServeArgs>),
    /// Create a cluster on a fresh host and divide the key space into shards
    Init(InitArgs),
    /// Read and write keys
    Kv(KvArgs),
    /// Manage collections of entities: small key spaces that follow their users between regions
    Collection(super::CollectionArgs),
    /// Run a command while holding a cluster-wide lock
    Lock(super::LockArgs),
    /// Elect a leader, or follow an election
    #[command(subcommand)]
    Elect(super::ElectVerb),
    /// Manage keyspaces: independent stores for etcd's clients
    Keyspace(super::KeyspaceArgs),
    /// Inspect a cluster and move shards
    Admin(AdminArgs),
    /// Create, list and revoke TLS certificates
    Cert(super::CertArgs),
    /// Manage users and their passwords
    User(super::RealmArgs<super::UserVerb>),
    /// Manage roles and their grants on keys
    Role(super::RealmArgs<super::RoleVerb>),
    /// Show or change what the cluster enforces
    Security(super::SecurityArgs),
    /// Show a live view of hosts, load by zone, homes, migrations and latency
    Top(TopArgs),
    /// Create, verify and restore backups
    Backup(BackupArgs),
    /// Propose shard boundaries from access logs or traces
    Partition(PartitionArgs),
    /// Simulate placement offline
    Plan(OfflinePlanArgs),
    /// Train, evaluate and manage placement models
    Model(ModelArgs),
    /// Replay a real access trace on local clusters, and compare their placement policies
    Demo(DemoArgs),
    /// Print a shell completion script
    Completions(CompletionsArgs),
    /// Write a man page for each subcommand into a directory
    Man(ManArgs),
    /// Print this program's version; `admin health` shows those of the hosts
    Version(super::VersionArgs),
}

/// Flags of `godwit completions`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CompletionsArgs {
    /// Which shell
    pub shell: clap_complete::Shell,
}

/// Flags of `godwit man`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ManArgs {
    /// Output directory, e.g. ~/.local/share/man/man1; created if missing
    pub dir: PathBuf,
}

/// Flags of `godwit init`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Shards are contiguous key ranges, never hashes of keys. Where keys share a \
                        prefix, equal slices of the key space leave most shards empty: cut them with \
                        --split-at."
)]
pub struct InitArgs {
    /// How the key space is cut.
    #[command(flatten)]
    pub ranges: InitRanges,
    /// Replicas of each shard
    #[arg(long, value_name = "R", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    pub replication_factor: u32,
    /// Create the shards once this many hosts have joined; with a --join list, at least its hosts,
    /// up to the replication factor
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=10_000))]
    pub hosts: u32,
    /// The failure that every shard must stay available through [default: none; voters spread over all regions]
    #[arg(long, value_name = "GOAL")]
    pub survive: Option<super::SurviveArg>,
    /// How reads are made linearizable [default: index]
    #[arg(long, value_name = "RULE")]
    pub reads: Option<super::ReadsArg>,
}

/// At most one of the two. With neither there is one shard, which is split by itself once it is large, or much is asked of it.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(multiple = false)]
pub struct InitRanges {
    /// Divide the key space into N equal ranges [default: one shard, which splits as it grows]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=placement::SHARDS_MAX as i64))]
    pub shards: Option<u32>,
    /// Split at the keys in FILE: one per line, sorted, each the first key of a shard
    #[arg(long, value_name = "FILE")]
    pub split_at: Option<PathBuf>,
}

fn parse_with_default_port(text: &str) -> Result<String, String> {
    let host = text.trim().trim_start_matches("http://").trim_end_matches('/');
    // A bare number is more likely a port than a host.
    let lacks_port = host.ends_with(']') || !(host.contains(':') || host.parse::<u64>().is_ok());
    match lacks_port {
        true => parse_address(&format!("{host}:7420")),
        false => parse_address(text),
    }
}

pub(super) fn parse_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let text = match text.split_once("://") {
        None => text,
        Some(("http", rest)) => rest.trim_end_matches('/'),
        Some((scheme, _)) => {
            return Err(format!(
                "{scheme}:// is not supported; write host:port, and --certs-dir for TLS"
            ));
        }
    };
    let port = text
        .rsplit_once(':')
        .filter(|(host, _)| !host.is_empty())
        .map(|(_, port)| port.parse::<u16>());
    match port {
        Some(Ok(1..)) => Ok(text.to_owned()),
        _ => Err("expected host:port, with a port from 1 to 65535".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;

    fn refused(line: &[&str]) -> ErrorKind {
        Cli::try_parse_from(line).unwrap_err().kind()
    }

    #[test]
    fn the_definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn connect_is_global_and_a_list() {
        for line in [
            ["godwit", "--connect", "a:1,b:2", "admin", "hosts"],
            ["godwit", "admin", "hosts", "--connect", "a:1,b:2"],
        ] {
            assert_eq!(Cli::try_parse_from(line).unwrap().connect.connect, ["a:1", "b:2"]);
        }
        let bare = Cli::try_parse_from(["godwit", "--connect", "a,[::1],http://b/", "top"]).unwrap();
        assert_eq!(bare.connect.connect, ["a:7420", "[::1]:7420", "b:7420"]);
        assert_eq!(
            refused(&["godwit", "--connect", "7420", "admin", "hosts"]),
            ErrorKind::ValueValidation
        );
        assert_eq!(
            refused(&["godwit", "--connect", "a:0", "admin", "hosts"]),
            ErrorKind::ValueValidation
        );
    }

    #[test]
    fn init_takes_one_way_to_cut_at_most() {
        let init = |line: &[&str]| match Cli::try_parse_from(line).map(|cli| cli.command) {
            Ok(Command::Init(args)) => args,
            other => panic!("{other:?}"),
        };
        let args = init(&["godwit", "init", "--shards", "64", "--hosts", "3"]);
        assert_eq!(
            (args.ranges.shards, args.replication_factor, args.hosts),
            (Some(64), 3, 3)
        );
        let args = init(&[
            "godwit",
            "init",
            "--split-at",
            "keys",
            "--replication-factor",
            "5",
        ]);
        assert_eq!(
            (args.ranges.split_at, args.replication_factor),
            (Some("keys".into()), 5)
        );
        let args = init(&["godwit", "init"]);
        assert_eq!((args.ranges.shards, args.ranges.split_at), (None, None));
        assert_eq!(
            refused(&["godwit", "init", "--shards", "2", "--split-at", "keys"]),
            ErrorKind::ArgumentConflict
        );
        assert_eq!(
            refused(&["godwit", "init", "--shards", "0"]),
            ErrorKind::ValueValidation
        );
    }

    #[test]
    fn unknown_flags_and_verbs_are_refused() {
        for verb in [
            &["serve"][..],
            &["init"],
            &["kv", "get"],
            &["admin", "status"],
            &["backup", "verify", "d"],
            &["demo"],
            &["partition", "--log", "d"],
            &["model", "status", "m"],
        ] {
            let line: Vec<&str> = [&["godwit"], verb, &["--no-such-flag"]].concat();
            assert_eq!(refused(&line), ErrorKind::UnknownArgument, "{line:?}");
        }
        assert_eq!(refused(&["godwit", "frobnicate"]), ErrorKind::InvalidSubcommand);
    }
}
