//! `godwit admin`: look at a cluster, move shards, take hosts out of service.

use clap::{Args, Subcommand};

use super::inspect::flags::{BundleArgs, CanStopArgs, HotArgs};
use super::rules_flags::{RulesArgs, ShiftArgs, StandbyArgs};
use super::window_flags::WindowArgs;
use crate::cli::moment::{Moment, parse_moment};
use crate::output::default_limit;

/// Flags shared by the admin verbs, and the verb.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct AdminArgs {
    /// Print JSON, for scripts
    #[arg(long, global = true)]
    pub json: bool,
    /// The verb.
    #[command(subcommand)]
    pub verb: AdminVerb,
}

/// The admin verbs.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum AdminVerb {
    /// Show the cluster's status, as seen by the host that answers
    Status,
    /// Probe every host for readiness, quorums and alarms; exits with 1 unless all are healthy and there is no alarm
    Health,
    /// Check that every shard keeps a quorum of up-to-date voters without a host; exits with 1 if not
    CanStop(CanStopArgs),
    /// List the shards with the most reads and writes right now
    Hot(HotArgs),
    /// List unfinished transactions over shards, and count conflicts and lock waits
    Transactions,
    /// Write the cluster's state, metrics and settings to a file, without keys, values or secrets
    SupportBundle(BundleArgs),
    /// List hosts with their location, state, load, disk space, alarms and highest-affinity shards
    Hosts(HostsArgs),
    /// List shards with their key range, epoch, home, replicas and host affinity scores
    #[command(
        after_help = "A range includes its first key and excludes its last. An epoch is two counters: the \
                      first rises with each split or merge, the second with each change of replicas."
    )]
    Shards(ShardsArgs),
    /// List every replica's applied index and state hash
    Replicas(ReplicasArgs),
    /// List what is wrong and what to do about it: unavailable shards, unmet rules, full disks and more
    Alarms,
    /// Compare the full contents of each shard's replicas at one log index, and check the collections; raises
    /// CORRUPT if replicas differ, and exits with 0 only if all is sound
    Scrub(ScrubArgs),
    /// Remove all that was deleted or overwritten so far from every host's files, once its retention has passed; exits
    /// with 1 if a host fails or is not reached, or a keyspace must be compacted first
    Erase(EraseArgs),
    /// List migrations in progress and their reasons
    Migrations(MigrationsArgs),
    /// Move one replica of a shard to another host; returns once the migration is accepted
    Move(MoveArgs),
    /// Move a shard's home to a host that has a voting replica of it
    Home(MoveHomeArgs),
    /// Show or change the placement rules: survival goal, replication factor, regions for key prefixes
    Rules(RulesArgs),
    /// Add or remove a standby, a replica without a vote
    Standby(StandbyArgs),
    /// Shift a shard's votes and home to its standbys, without a copy
    Shift(ShiftArgs),
    /// Split off the upper part of a shard's key range; returns once the split is accepted
    Split(SplitArgs),
    /// Merge a shard with the next one, whose replicas must be on the same hosts
    Merge(MergeArgs),
    /// List placement events, newest last
    History(HistoryArgs),
    /// Stop placing new replicas and homes on a host; existing ones stay
    Cordon(HostArgs),
    /// Undo a cordon, a drain or an unfinished decommission
    Uncordon(HostArgs),
    /// Move a host's homes and replicas elsewhere; it stays a member
    Drain(LeaveArgs),
    /// Drain a host and remove it permanently; a host that is down is treated as dead
    Decommission(DecommissionArgs),
    /// Show how each candidate placement of a shard scores, and which constraints rule it out
    Explain(ExplainArgs),
    /// Show the moves that the planner would propose now, and what blocks others; changes nothing
    Plan(PlanArgs),
    /// Stop starting migrations from the given proposers until `resume`; running ones continue
    Pause(PauseArgs),
    /// Resume migrations from paused proposers
    Resume(PauseArgs),
    /// Record and evaluate proposed moves without executing them, until `unshadow`
    Shadow(ShadowArgs),
    /// Leave shadow mode and execute proposed moves again
    Unshadow(ShadowArgs),
    /// Manage maintenance windows: the hours in which balancing and forecasts may start moves
    Window(WindowArgs),
    /// Show each move's predicted and measured latency gain, and which policies are suspended
    Trust(TrustArgs),
    /// Abort a migration that has not passed its point of no return
    Cancel(CancelArgs),
    /// Show the retention period, the size limits and the limits of migrations, or change them with flags
    Limits(LimitsArgs),
    /// Show what survives of shards or a placement group without a quorum; with --unsafe, restart them from it
    Recover(RecoverArgs),
}

/// Flags of `admin explain`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ExplainArgs {
    /// Shard id
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    pub shard: u64,
}

/// Flags of `admin plan`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PlanArgs {
    /// Only print the plan; this is also the default
    #[arg(long)]
    pub dry_run: bool,
    /// Plan replica sets as well as homes
    #[arg(long)]
    pub replicas: bool,
}

/// Who proposes moves. `all` is everybody but operators.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum OriginArg {
    /// Forecasts
    Model,
    /// Uneven load
    Balance,
    /// Violated rules and oversized shards
    Rule,
    /// Hosts that are being drained
    Drain,
    /// Replicas that are lost or missing
    Repair,
    /// Operators: `admin move`, `home` and `split`
    Manual,
    /// All of these but manual
    All,
}

impl OriginArg {
    /// The names of the origins meant, as the protocol writes them.
    pub fn names(self) -> &'static [&'static str] {
        match self {
            OriginArg::Model => &["model"],
            OriginArg::Balance => &["balance"],
            OriginArg::Rule => &["rule"],
            OriginArg::Drain => &["drain"],
            OriginArg::Repair => &["repair"],
            OriginArg::Manual => &["manual"],
            OriginArg::All => &["model", "balance", "rule", "drain", "repair"],
        }
    }
}

/// Flags of `admin pause` and `admin resume`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct PauseArgs {
    /// Proposers of migrations
    #[arg(value_name = "PROPOSER", value_enum, required = true)]
    pub origins: Vec<OriginArg>,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// Who proposes on a bet on the future.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum BetArg {
    /// Forecasts
    Model,
    /// Uneven load, and the fallback for a suspended policy
    Balance,
}

impl BetArg {
    /// Its name, as the protocol writes it.
    pub fn name(self) -> &'static str {
        match self {
            BetArg::Model => "model",
            BetArg::Balance => "balance",
        }
    }
}

/// Flags of `admin shadow` and `admin unshadow`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShadowArgs {
    /// Proposers of migrations
    #[arg(value_name = "PROPOSER", value_enum, required = true)]
    pub origins: Vec<BetArg>,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// Flags of `admin trust`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct TrustArgs {
    /// Re-enable the suspended policies of this proposer
    #[arg(long, value_enum, value_name = "PROPOSER")]
    pub restore: Option<BetArg>,
    /// Show at most this many evaluated moves, the most recent ones [default: 20 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(20, u32::MAX), hide_default_value = true,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Reason to record in the history
    #[arg(long, default_value = "", requires = "restore")]
    pub reason: String,
}

/// Flags of `admin cancel`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CancelArgs {
    /// Migration id
    pub migration: u64,
}

/// Flags of `admin limits`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub struct LimitsArgs {
    /// Change the retention period or a size limit, e.g. --set retention_ms=1h --set value_bytes_max=2MiB
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_data_limit)]
    pub set: Vec<(String, u64)>,
    /// Maximum concurrent replica moves to one host
    #[arg(long, value_name = "N")]
    pub moves_in: Option<u32>,
    /// Maximum concurrent replica moves from one host
    #[arg(long, value_name = "N")]
    pub moves_out: Option<u32>,
    /// Maximum concurrent home moves in the cluster
    #[arg(long, value_name = "N")]
    pub homes: Option<u32>,
    /// Minimum windows between two forecast-driven replica moves of a shard
    #[arg(long, value_name = "WINDOWS")]
    pub move_dwell: Option<u64>,
    /// Minimum windows between two forecast-driven home moves of a shard
    #[arg(long, value_name = "WINDOWS")]
    pub home_dwell: Option<u64>,
    /// A host that is down this long is declared dead
    #[arg(long, value_name = "MS")]
    pub dead_after: Option<u64>,
    /// Number of moves over which a policy is evaluated; 0 never suspends a policy
    #[arg(long, value_name = "N")]
    pub trust_moves: Option<u32>,
    /// Minimum measured gain of those moves, in parts per million of the predicted gain
    #[arg(long, value_name = "PPM")]
    pub trust_share: Option<u32>,
    /// Windows over which a move's gain is measured
    #[arg(long, value_name = "WINDOWS")]
    pub trust_windows: Option<u32>,
    /// Maximum age of events in the history; 0 is unlimited
    #[arg(long, value_name = "MS")]
    pub history_age: Option<u64>,
    /// Maximum number of events in the history; older ones remain in the totals
    #[arg(long, value_name = "N")]
    pub history_events: Option<u32>,
    /// Limit on each host's outgoing snapshots: bytes per second, 0 for unlimited, or `configured` for the
    /// host's own setting
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub snapshot_rate: Option<RateArg>,
    /// Like --snapshot-rate, and within it, for moves only; catch-up and repair are exempt
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    pub move_rate: Option<RateArg>,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// A rate of snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RateArg {
    /// What each host is configured with.
    Configured,
    /// Bytes a second; 0: as many as go.
    BytesPerS(u64),
}

fn parse_data_limit(text: &str) -> Result<(String, u64), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    let name = name.strip_prefix("limits.").unwrap_or(name);
    crate::cli::units::check_bare(name, value).map_err(|error| error.to_string())?;
    let value = match godwit_node::config::Unit::of_setting(name) {
        Some(unit) => unit.parse(value).map_err(|error| error.to_string())?,
        None => value.parse().map_err(|_| "expected a whole number")?,
    };
    Ok((name.to_owned(), value))
}

fn parse_rate(text: &str) -> Result<RateArg, String> {
    match text {
        "configured" => Ok(RateArg::Configured),
        size => godwit_node::config::Unit::Bytes
            .parse(size)
            .map(RateArg::BytesPerS)
            .map_err(|error| format!("{error}, or `configured`")),
    }
}

/// Flags of `admin recover`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RecoverArgs {
    /// Shard id, or 0 for the placement group
    #[arg(required_unless_present = "all")]
    pub shard: Option<u64>,
    /// Recover the placement group, shards and keyspaces that have lost their quorum, and wait for them
    #[arg(long, conflicts_with = "shard")]
    pub all: bool,
    /// Show what may be lost and change nothing, even with --unsafe
    #[arg(long)]
    pub dry_run: bool,
    /// Force the recovery, losing acknowledged writes that only the dead hosts had
    #[arg(long = "unsafe")]
    pub accept_loss: bool,
    /// Reason to record in the history
    #[arg(long, default_value = "", requires = "accept_loss")]
    pub reason: String,
}

impl RecoverArgs {
    pub(crate) fn is_forced(&self) -> bool {
        self.accept_loss && !self.dry_run
    }
}

/// Flags of `admin hosts`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct HostsArgs {
    /// Include decommissioned hosts
    #[arg(long)]
    pub all: bool,
}

/// Flags of `admin cordon` and `admin uncordon`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct HostArgs {
    /// Host id or address
    pub host: u64,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
}

/// Flags of `admin drain` and `admin decommission`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LeaveArgs {
    /// Which host, and why.
    #[command(flatten)]
    pub host: HostArgs,
    /// Wait for completion; on timeout, fail and report what is stuck
    #[arg(long)]
    pub wait: bool,
    /// How long to wait; the operation continues after a timeout
    #[arg(long, value_name = "SECONDS", default_value_t = 600, requires = "wait",
          value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub timeout: u64,
}

/// Flags of `admin decommission`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct DecommissionArgs {
    /// Which host, and how long to wait.
    #[command(flatten)]
    pub leave: LeaveArgs,
    /// Give the host up even if it may hold the only intact copy of a range
    #[arg(long = "unsafe")]
    pub accept_loss: bool,
}

/// Flags of `admin shards`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ShardsArgs {
    /// Only this shard
    pub shard: Option<u64>,
}

/// Flags of `admin replicas`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ReplicasArgs {
    /// Only this shard; 0 is the placement group
    pub shard: Option<u64>,
}

/// Flags of `admin scrub`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ScrubArgs {
    /// Only this shard, and no collection
    #[arg(long, value_name = "ID")]
    pub shard: Option<u64>,
    /// How long to wait for each shard; the scrub continues after a timeout
    #[arg(long, value_name = "SECONDS", default_value_t = 600,
          value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub timeout: u64,
}

/// Flags of `admin erase`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct EraseArgs {
    /// Wait until every host that answers has finished
    #[arg(long)]
    pub wait: bool,
    /// How long to wait; the erasure continues after a timeout
    #[arg(long, value_name = "SECONDS", default_value_t = 3_600, requires = "wait",
          value_parser = clap::value_parser!(u64).range(1..=604_800))]
    pub timeout: u64,
    /// Continue the erasure with this id, which covers what was deleted before it first began
    #[arg(long, value_name = "ID")]
    pub resume: Option<u64>,
}

/// Flags of `admin migrations`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MigrationsArgs {
    /// Include finished migrations
    #[arg(long)]
    pub all: bool,
    /// At most this many, newest first [default: 50 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(50, u32::MAX), hide_default_value = true,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
}

/// Flags of `admin move`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MoveArgs {
    /// Shard id
    pub shard: u64,
    /// Id or address of the host that loses the replica
    #[arg(long, value_name = "HOST")]
    pub from: u64,
    /// Id or address of the host that receives the replica
    #[arg(long, value_name = "HOST")]
    pub to: u64,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Wait until the migration has ended; exits with 1 if it is aborted
    #[arg(long)]
    pub wait: bool,
}

/// Flags of `admin home`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MoveHomeArgs {
    /// Shard id
    pub shard: u64,
    /// Id or address of the new home
    #[arg(long, value_name = "HOST")]
    pub to: u64,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Wait until the migration has ended; exits with 1 if it is aborted
    #[arg(long)]
    pub wait: bool,
}

/// Flags of `admin split`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct SplitArgs {
    /// Shard id
    pub shard: u64,
    /// The new shard's first key [default: the key that halves the data]
    #[arg(long, value_name = "KEY", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub at: Option<String>,
    /// How keys are written.
    #[command(flatten)]
    pub encoding: crate::cli::Encoding,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Wait until the migration has ended; exits with 1 if it is aborted
    #[arg(long)]
    pub wait: bool,
}

/// Flags of `admin merge`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct MergeArgs {
    /// Id of the shard that absorbs the next one
    pub shard: u64,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Wait until the migration has ended; exits with 1 if it is aborted
    #[arg(long)]
    pub wait: bool,
}

/// Flags of `admin history`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct HistoryArgs {
    /// Events of this shard
    #[arg(long, value_name = "ID", conflicts_with_all = ["host", "migration"])]
    pub shard: Option<u64>,
    /// Events of this host, by id or address
    #[arg(long, value_name = "HOST", conflicts_with = "migration")]
    pub host: Option<u64>,
    /// Events of this migration
    #[arg(long, value_name = "ID")]
    pub migration: Option<u64>,
    /// Start time: an age (30m, 2h, 7d) or a UTC time (2026-03-01T12:00:00Z)
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    pub since: Option<Moment>,
    /// End time, in the same format as --since
    #[arg(long, value_name = "WHEN", value_parser = parse_moment)]
    pub until: Option<Moment>,
    /// Show all-time counts by kind of event instead
    #[arg(long)]
    pub totals: bool,
    /// Show at most this many events, the most recent ones [default: 100 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(100, u32::MAX), hide_default_value = true,
        value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use clap::error::ErrorKind;

    use super::*;
    use crate::cli::{Cli, Command};

    fn admin(line: &[&str]) -> Result<AdminArgs, ErrorKind> {
        match Cli::try_parse_from([&["godwit", "admin"], line].concat()) {
            Ok(Cli {
                command: Command::Admin(args),
                ..
            }) => Ok(args),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.kind()),
        }
    }

    #[test]
    fn json_stands_before_or_after_the_verb() {
        assert!(admin(&["--json", "status"]).unwrap().json);
        assert!(admin(&["hosts", "--json"]).unwrap().json);
        assert_eq!(
            admin(&["status"]),
            Ok(AdminArgs {
                json: false,
                verb: AdminVerb::Status
            })
        );
    }

    #[test]
    fn origins_are_named_and_all_leaves_operators_out() {
        let Ok(AdminVerb::Pause(args)) = admin(&["pause", "model", "balance"]).map(|args| args.verb) else {
            panic!("refused");
        };
        let names: Vec<&str> = args
            .origins
            .iter()
            .flat_map(|origin| origin.names())
            .copied()
            .collect();
        assert_eq!(names, ["model", "balance"]);
        assert!(!OriginArg::All.names().contains(&"manual"));
        assert_eq!(admin(&["pause"]), Err(ErrorKind::MissingRequiredArgument));
        assert_eq!(admin(&["resume", "fortune"]), Err(ErrorKind::InvalidValue));
    }

    #[test]
    fn a_rate_is_a_number_or_as_configured() {
        let rate = |text| match admin(&["limits", "--snapshot-rate", text])?.verb {
            AdminVerb::Limits(args) => Ok(args.snapshot_rate),
            other => panic!("{other:?}"),
        };
        assert_eq!(rate("configured"), Ok(Some(RateArg::Configured)));
        assert_eq!(rate("1048576"), Ok(Some(RateArg::BytesPerS(1 << 20))));
        assert_eq!(rate("fast"), Err(ErrorKind::ValueValidation));
    }

    #[test]
    fn moves_name_their_hosts() {
        let args = admin(&["move", "7", "--from", "1", "--to", "4", "--reason", "drain"]).unwrap();
        let expected = MoveArgs {
            wait: false,
            shard: 7,
            from: 1,
            to: 4,
            reason: "drain".into(),
        };
        assert_eq!(args.verb, AdminVerb::Move(expected));
        let home = MoveHomeArgs {
            wait: false,
            shard: 7,
            to: 4,
            reason: String::new(),
        };
        assert_eq!(
            admin(&["home", "7", "--to", "4"]).unwrap().verb,
            AdminVerb::Home(home)
        );
        assert_eq!(
            admin(&["move", "7", "--to", "4"]),
            Err(ErrorKind::MissingRequiredArgument)
        );
        assert_eq!(
            admin(&["home", "seven", "--to", "4"]),
            Err(ErrorKind::ValueValidation)
        );
    }

    #[test]
    fn hosts_are_taken_out_of_service_by_name() {
        let host = |reason: &str| HostArgs {
            host: 4,
            reason: reason.into(),
        };
        let verb = |line: &[&str]| admin(line).map(|args| args.verb);
        assert_eq!(
            verb(&["cordon", "4", "--reason", "disk"]),
            Ok(AdminVerb::Cordon(host("disk")))
        );
        assert_eq!(verb(&["uncordon", "4"]), Ok(AdminVerb::Uncordon(host(""))));
        let leave = |wait, timeout| LeaveArgs {
            host: host(""),
            wait,
            timeout,
        };
        assert_eq!(verb(&["drain", "4"]), Ok(AdminVerb::Drain(leave(false, 600))));
        assert_eq!(
            verb(&["decommission", "4", "--wait", "--timeout", "30"]),
            Ok(AdminVerb::Decommission(DecommissionArgs {
                leave: leave(true, 30),
                accept_loss: false
            }))
        );
        assert_eq!(
            verb(&["drain", "4", "--timeout", "30"]),
            Err(ErrorKind::MissingRequiredArgument)
        );
        assert_eq!(verb(&["drain"]), Err(ErrorKind::MissingRequiredArgument));
        assert_eq!(
            verb(&["hosts", "--all"]),
            Ok(AdminVerb::Hosts(HostsArgs { all: true }))
        );
    }

    #[test]
    fn a_shard_is_recovered_by_force_only_where_the_loss_is_accepted() {
        let verb = |line: &[&str]| admin(line).map(|args| args.verb);
        let recover = |accept_loss, reason: &str| {
            Ok(AdminVerb::Recover(RecoverArgs {
                shard: Some(7),
                all: false,
                dry_run: false,
                accept_loss,
                reason: reason.into(),
            }))
        };
        assert_eq!(verb(&["recover", "7"]), recover(false, ""));
        assert_eq!(
            verb(&["recover", "7", "--unsafe", "--reason", "fire"]),
            recover(true, "fire")
        );
        assert_eq!(
            verb(&["recover", "7", "--reason", "fire"]),
            Err(ErrorKind::MissingRequiredArgument)
        );
    }

    #[test]
    fn listings_are_narrowed_and_bounded() {
        let scrub = ScrubArgs {
            shard: Some(3),
            timeout: 600,
        };
        assert_eq!(
            admin(&["scrub", "--shard", "3"]).unwrap().verb,
            AdminVerb::Scrub(scrub)
        );
        assert_eq!(
            admin(&["scrub", "--timeout", "0"]),
            Err(ErrorKind::ValueValidation)
        );
        assert_eq!(
            admin(&["shards", "3"]).unwrap().verb,
            AdminVerb::Shards(ShardsArgs { shard: Some(3) })
        );
        assert_eq!(
            admin(&["replicas", "0"]).unwrap().verb,
            AdminVerb::Replicas(ReplicasArgs { shard: Some(0) })
        );
        let migrations = MigrationsArgs {
            all: true,
            limit: default_limit(50, u32::MAX),
        };
        assert_eq!(
            admin(&["migrations", "--all"]).unwrap().verb,
            AdminVerb::Migrations(migrations)
        );
        let history = HistoryArgs {
            shard: None,
            host: Some(2),
            migration: None,
            since: None,
            until: None,
            totals: false,
            limit: 9,
        };
        let args = admin(&["history", "--host", "2", "--limit", "9"]).unwrap();
        assert_eq!(args.verb, AdminVerb::History(history));
        assert_eq!(
            admin(&["history", "--host", "2", "--shard", "1"]),
            Err(ErrorKind::ArgumentConflict)
        );
        assert_eq!(
            admin(&["history", "--limit", "0"]),
            Err(ErrorKind::ValueValidation)
        );
    }
}
