//! `godwit model`: training, judging and looking at models, from logs alone; and the models of a cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// `godwit model` and its verb.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct ModelArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: ModelVerb,
}

/// What can be done with models.
#[derive(Debug, Clone, PartialEq, Subcommand)]
pub enum ModelVerb {
    /// Train a model on an access log, validate it on the latest windows, and save it if it passes
    Train(Box<ModelTrainArgs>),
    /// Evaluate a trained model on the latest windows of an access log
    Eval(Box<ModelEvalArgs>),
    /// Show the training data and scores of model files
    Status(ModelStatusArgs),
    /// List the models registered in a cluster
    List(ModelListArgs),
    /// Register a trained model in a cluster
    Keep(ModelKeepArgs),
    /// Use a registered model for forecasts
    Activate(ModelActivateArgs),
    /// Reactivate the previously active model
    Rollback(ModelRollbackArgs),
}

/// The verbs that ask a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClusterModelVerb<'a> {
    /// `list`
    List(&'a ModelListArgs),
    /// `keep`
    Keep(&'a ModelKeepArgs),
    /// `activate`
    Activate(&'a ModelActivateArgs),
    /// `rollback`
    Rollback(&'a ModelRollbackArgs),
}

impl ModelVerb {
    /// The verb, if it asks a cluster.
    pub fn of_cluster(&self) -> Option<ClusterModelVerb<'_>> {
        match self {
            ModelVerb::List(args) => Some(ClusterModelVerb::List(args)),
            ModelVerb::Keep(args) => Some(ClusterModelVerb::Keep(args)),
            ModelVerb::Activate(args) => Some(ClusterModelVerb::Activate(args)),
            ModelVerb::Rollback(args) => Some(ClusterModelVerb::Rollback(args)),
            ModelVerb::Train(_) | ModelVerb::Eval(_) | ModelVerb::Status(_) => None,
        }
    }
}

/// Flags of `godwit model list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ModelListArgs {
    /// Print a JSON list
    #[arg(long)]
    pub json: bool,
}

/// Flags of `godwit model keep`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ModelKeepArgs {
    /// The model
    #[arg(value_name = "FILE")]
    pub model: PathBuf,
    /// Also activate the model
    #[arg(long)]
    pub activate: bool,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Print a JSON list
    #[arg(long)]
    pub json: bool,
}

/// Flags of `godwit model activate`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ModelActivateArgs {
    /// Model version, from `model list`
    #[arg(value_name = "VERSION")]
    pub model: String,
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Print a JSON list
    #[arg(long)]
    pub json: bool,
}

/// Flags of `godwit model rollback`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ModelRollbackArgs {
    /// Reason to record in the history
    #[arg(long, default_value = "")]
    pub reason: String,
    /// Print a JSON list
    #[arg(long)]
    pub json: bool,
}

/// What is played on.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct ModelLogArgs {
    /// Access logs of one or more hosts (CSV or JSON Lines with time, key and origin; plain, gzip or zstd)
    #[arg(long, value_name = "FILE", num_args = 1.., required_unless_present = "windows", requires_all = ["zones", "split_at"])]
    pub trace: Vec<PathBuf>,
    /// Zone and location of each origin (CSV: origin,zone,region,lat,lon)
    #[arg(long, value_name = "FILE")]
    pub zones: Option<PathBuf>,
    /// The shards' first keys, as `init --split-at` takes them
    #[arg(long, value_name = "FILE")]
    pub split_at: Option<PathBuf>,
    /// How the files are read.
    #[command(flatten)]
    pub input: ml::table::InputArgs,
    /// Use a host's archived access counts (`windows` in its data directory) instead of logs
    #[arg(long, value_name = "DIR", conflicts_with = "trace", requires = "rtt")]
    pub windows: Option<PathBuf>,
    /// Round trips between the zones of those windows (CSV: zone,zone,micros)
    #[arg(long, value_name = "FILE")]
    pub rtt: Option<PathBuf>,
    /// Window length in minutes [default: that of the evaluated model, or 5 for a new one]
    #[arg(long, value_name = "MIN", value_parser = clap::value_parser!(u64).range(1..=1_440))]
    pub window_min: Option<u64>,
    /// Window length in milliseconds, as in profiler.window_ms
    #[arg(long, value_name = "MS", conflicts_with = "window_min", value_parser = clap::value_parser!(u64).range(100..=86_400_000))]
    pub window_ms: Option<u64>,
    /// Hold out the latest windows for validation: one in this many
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u64).range(2..=100))]
    pub held_part: u64,
    /// Voters per shard
    #[arg(long, value_name = "R", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=7))]
    pub voters: u64,
    /// Cost of a home move, in microseconds of total request latency; its pause is added
    #[arg(long, value_name = "US", default_value_t = placement::planner::HOME_MOVE_MICROS)]
    pub move_cost_us: u64,
    /// The active model; the candidate must be no worse. Leave it out for a first model
    #[arg(long, value_name = "FILE")]
    pub active: Option<PathBuf>,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
}

/// Flags of `godwit model train`.
#[derive(Debug, Clone, PartialEq, Args)]
#[command(
    after_help = "The model is trained on all but the held-out windows. It passes if, on those, its mean \
                  round trip, including the cost of moves, is within 5% of the best baseline policy's and no \
                  higher than the active model's. Each baseline gets its best hysteresis in hindsight. \
                  --out is written only if the model passes."
)]
pub struct ModelTrainArgs {
    /// What to train on and to judge by.
    #[command(flatten)]
    pub log: ModelLogArgs,
    /// Where to write the model if it passes
    #[arg(long, value_name = "FILE")]
    pub out: PathBuf,
    /// Seed for the initial weights and the sample order
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Passes over the samples
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u64).range(1..=100))]
    pub epochs: u64,
    /// Maximum training samples; larger logs are sampled evenly
    #[arg(long, value_name = "N", default_value_t = 400_000, value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    pub samples_max: u64,
    /// Also judge finer ranges than the shards in this file, the `ranges.json` that a controller writes
    #[arg(long, value_name = "FILE", requires_all = ["windows", "advice"], conflicts_with = "trace")]
    pub ranges: Option<PathBuf>,
    /// Where to write whether to split, keep or merge those shards, as JSON
    #[arg(long, value_name = "FILE", requires = "ranges")]
    pub advice: Option<PathBuf>,
}

/// Flags of `godwit model eval`.
#[derive(Debug, Clone, PartialEq, Args)]
pub struct ModelEvalArgs {
    /// The model to evaluate
    #[arg(value_name = "FILE")]
    pub model: PathBuf,
    /// What to judge by.
    #[command(flatten)]
    pub log: ModelLogArgs,
}

/// Flags of `godwit model status`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct ModelStatusArgs {
    /// Models
    #[arg(value_name = "FILE", required = true)]
    pub models: Vec<PathBuf>,
    /// Print a JSON list
    #[arg(long)]
    pub json: bool,
}
