//! The flags of `godwit init`.

use std::path::PathBuf;

use clap::Args;

use crate::cli::{ReadsArg, SurviveArg};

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
    /// The failure that every shard must stay available through [default: none; voters spread over all
    /// regions]
    #[arg(long, value_name = "GOAL")]
    pub survive: Option<SurviveArg>,
    /// How reads are made linearizable [default: index]
    #[arg(long, value_name = "RULE")]
    pub reads: Option<ReadsArg>,
}

/// At most one of the two. With neither there is one shard, which is split by itself once it is large, or
/// much is asked of it.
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
