//! `godwit partition`: where to cut the key space, from what was accessed.

use std::path::PathBuf;

use clap::Args;

/// Flags of `godwit partition`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Divides the keys into ranges with balanced load and similar origins of access. Needs no \
                  cluster. Pass the --out file to `godwit init --split-at`. With --birth-prefix, a new key \
                  that starts with PREFIX, its origin and a slash falls into a range of that origin. A \
                  busy origin gets several ranges, which share the load if the rest of the key starts with \
                  hex digits, as a UUID does."
)]
pub struct PartitionArgs {
    /// What was accessed.
    #[command(flatten)]
    pub sources: PartitionSources,
    /// Zone of each origin (CSV: origin,zone,region,lat,lon) [default: each origin is a zone]
    #[arg(long, value_name = "FILE")]
    pub zones: Option<PathBuf>,
    /// How the files are read.
    #[command(flatten)]
    pub input: ml::table::InputArgs,
    /// Maximum number of ranges; --birth-prefix may add one per origin
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub shards: u32,
    /// Also create ranges for each origin's new keys, which start with PREFIX, the origin and a slash
    #[arg(long, value_name = "PREFIX")]
    pub birth_prefix: Option<String>,
    /// For applications that can rename keys: prefix each key with its two busiest origins, partition by
    /// those names, and write them to FILE (CSV: key,name)
    #[arg(long, value_name = "FILE")]
    pub names: Option<PathBuf>,
    /// Maximum keys held in memory; beyond it, adjacent keys are counted together
    #[arg(long, value_name = "N", default_value_t = 250_000, value_parser = clap::value_parser!(u32).range(1_000..=10_000_000))]
    pub keys_max: u32,
    /// Write the split keys to FILE, one per line
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Print one JSON document
    #[arg(long)]
    pub json: bool,
}

/// At least one.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[group(required = true, multiple = true)]
pub struct PartitionSources {
    /// A host's access log directory; may be repeated
    #[arg(long, value_name = "DIR")]
    pub log: Vec<PathBuf>,
    /// Access logs (CSV or JSON Lines with time, key and origin; plain, gzip or zstd)
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub trace: Vec<PathBuf>,
}
