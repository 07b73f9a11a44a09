//! `godwit plan`: what placement would do, from files alone.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `godwit plan` and its verb.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct OfflinePlanArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: OfflinePlanVerb,
}

/// What can be planned without a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum OfflinePlanVerb {
    /// Compare placement policies by simulating an access trace on hypothetical hosts
    Simulate(SimulateArgs),
}

/// Flags of `godwit plan simulate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "The first part of the trace sets the shard boundaries and trains the forecasters. The \
                  rest is scored. best-fixed is chosen in hindsight and never moves. Every other policy \
                  starts from a new cluster's placement and sees only the past, \
                  and its moves take no time. default and reactive start with the trace, and the others \
                  with its scored part. A key's size is that of its last access. A \
                  violation is counted per window for each host over its capacity and each shard whose \
                  voters needlessly share a zone."
)]
pub struct SimulateArgs {
    /// An access log (CSV or JSON Lines with time, key and origin; plain, gzip or zstd)
    #[arg(
        long,
        value_name = "FILE",
        required_unless_present = "log",
        conflicts_with = "log"
    )]
    pub trace: Option<PathBuf>,
    /// A host's access log directory (`access` in its data directory), instead of --trace; may be repeated
    #[arg(long, value_name = "DIR", num_args = 1..)]
    pub log: Vec<PathBuf>,
    /// The hosts (CSV: host,zone,region,lat,lon,capacity_bytes); latencies follow from the coordinates
    #[arg(long, value_name = "FILE")]
    pub hosts: PathBuf,
    /// Zone and location of each origin (CSV: origin,zone,region,lat,lon); without it, origins are the hosts' zones
    #[arg(long, value_name = "FILE")]
    pub zones: Option<PathBuf>,
    /// Measured round trips between zones (CSV zone,zone,micros or JSON), instead of those by distance
    #[arg(long, value_name = "FILE")]
    pub rtt_matrix: Option<PathBuf>,
    /// How the files are read.
    #[command(flatten)]
    pub input: ml::table::InputArgs,
    /// Skip accesses whose origin has no zone, even if they are more than 1% of the log
    #[arg(long)]
    pub skip_unknown_origins: bool,
    /// A trained model to include in the comparison
    #[arg(long, value_name = "FILE")]
    pub model: Option<PathBuf>,
    /// Simulate only these policies, and best-fixed [default: all]
    #[arg(
        long,
        value_name = "NAME",
        value_delimiter = ',',
        value_parser = ["static", "greedy", "ewma-hysteresis", "burn-model", "reactive", "hour-of-day", "default"],
        requires_if("burn-model", "model")
    )]
    pub policy: Vec<String>,
    /// Number of shards
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=16_384))]
    pub shards: u32,
    /// Shard boundaries, one key per line as for `godwit init`, instead of ranges of equal load
    #[arg(long, value_name = "FILE", conflicts_with = "shards")]
    pub split_at: Option<PathBuf>,
    /// The failure that every shard must stay available through [default: shards stay spread over regions]
    #[arg(long, value_name = "GOAL")]
    pub survive: Option<crate::cli::SurviveArg>,
    /// The survival goal of a prefix, e.g. email/=region; may be repeated
    #[arg(long, value_name = "PREFIX=GOAL", value_parser = parse_prefix_goal, conflicts_with = "entities")]
    pub prefix_survive: Vec<(String, crate::cli::SurviveArg)>,
    /// Voters per shard
    #[arg(long, value_name = "R", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    pub voters: u32,
    /// Window length in minutes [default: the model's, or 60]
    #[arg(long, value_name = "MIN", value_parser = clap::value_parser!(u64).range(1..=1_440))]
    pub window_min: Option<u64>,
    /// Percentage of the trace's duration to use for training
    #[arg(long, value_name = "PERCENT", default_value_t = 50, value_parser = clap::value_parser!(u64).range(1..=99))]
    pub history: u64,
    /// Share of lease reads, which need no quorum, in parts per million
    #[arg(long, value_name = "PPM", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    pub lease_reads: u32,
    /// Move replicas as well as homes, as a cluster does (the default)
    #[arg(long)]
    pub replicas: bool,
    /// Let policies move only homes, among the first voters
    #[arg(long, conflicts_with = "replicas")]
    pub homes_only: bool,
    /// Treat each key as an entity (each user, with --column data_id=user_id), and compare move criteria.
    /// The middle third of the trace chooses the learned criterion, and the last third is scored
    #[arg(long, conflicts_with_all = ["model", "policy", "shards", "split_at", "voters", "window_min", "history", "lease_reads", "replicas", "homes_only"])]
    pub entities: bool,
    /// Replay each row as a session of this many accesses, 0.5 s apart
    #[arg(long, value_name = "N", default_value_t = 1, requires = "entities", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub accesses_per_row: u32,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
}

fn parse_prefix_goal(text: &str) -> Result<(String, crate::cli::SurviveArg), &'static str> {
    let parts = text.rsplit_once('=').filter(|(prefix, _)| !prefix.is_empty());
    let parsed = parts
        .and_then(|(prefix, goal)| Some((prefix.to_owned(), clap::ValueEnum::from_str(goal, false).ok()?)));
    parsed.ok_or("expected PREFIX=zone or PREFIX=region")
}
