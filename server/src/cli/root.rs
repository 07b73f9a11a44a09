//! The root of the command line, and how verbs find a cluster.

use clap::{Args, Parser, Subcommand};

use crate::commands::about::flags::{CompletionsArgs, ManArgs, VersionArgs};
use crate::commands::admin::flags::AdminArgs;
use crate::commands::backup::flags::BackupArgs;
use crate::commands::collection::flags::CollectionArgs;
use crate::commands::demo::flags::DemoArgs;
use crate::commands::dev::flags::DevArgs;
use crate::commands::elect::flags::ElectVerb;
use crate::commands::init::flags::InitArgs;
use crate::commands::keyspace::flags::KeyspaceArgs;
use crate::commands::kv::flags::KvArgs;
use crate::commands::lock::flags::LockArgs;
use crate::commands::model::flags::ModelArgs;
use crate::commands::partition::flags::PartitionArgs;
use crate::commands::plan::flags::OfflinePlanArgs;
use crate::commands::security::flags::{
    CertArgs, CredentialArgs, RealmArgs, RoleVerb, SecurityArgs, UserVerb,
};
use crate::commands::serve::flags::ServeArgs;
use crate::commands::top::flags::TopArgs;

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
    pub credentials: CredentialArgs,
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
    Collection(CollectionArgs),
    /// Run a command while holding a cluster-wide lock
    Lock(LockArgs),
    /// Elect a leader, or follow an election
    #[command(subcommand)]
    Elect(ElectVerb),
    /// Manage keyspaces: independent stores for etcd's clients
    Keyspace(KeyspaceArgs),
    /// Inspect a cluster and move shards
    Admin(AdminArgs),
    /// Create, list and revoke TLS certificates
    Cert(CertArgs),
    /// Manage users and their passwords
    User(RealmArgs<UserVerb>),
    /// Manage roles and their grants on keys
    Role(RealmArgs<RoleVerb>),
    /// Show or change what the cluster enforces
    Security(SecurityArgs),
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
    Version(VersionArgs),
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

pub(crate) fn parse_address(text: &str) -> Result<String, String> {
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
