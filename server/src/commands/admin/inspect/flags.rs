//! The flags of the diagnostic subcommands.

use std::path::PathBuf;

use clap::{Args, value_parser};

use crate::output::default_limit;

/// Flags of `admin can-stop`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct CanStopArgs {
    /// Host id or address [default: the first host of --connect]
    pub host: Option<u64>,
    /// The address that `host` was looked up from.
    #[arg(skip)]
    pub address: Option<String>,
    /// How long to wait until the host can stop
    #[arg(long, value_name = "SECONDS", default_value_t = 0, value_parser = value_parser!(u64).range(..=604_800))]
    pub timeout: u64,
}

/// Flags of `admin hot`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct HotArgs {
    /// How long to measure
    #[arg(long, value_name = "MS", default_value_t = 2_000, value_parser = value_parser!(u64).range(100..=600_000))]
    pub interval: u64,
    /// Show at most this many shards [default: 10 on a terminal, otherwise all]
    #[arg(long, value_name = "N", default_value_t = default_limit(10, u32::MAX), hide_default_value = true,
        value_parser = value_parser!(u32).range(1..))]
    pub limit: u32,
}

/// Flags of `admin support-bundle`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct BundleArgs {
    /// The JSON file to create; it must not exist
    #[arg(default_value = "godwit-support.json")]
    pub file: PathBuf,
}
