//! The flags of the subcommands that take a range of any size.

use clap::Args;

/// A range of keys; all keys by default.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct RangeArgs {
    /// First key [default: the start of the key space]
    #[arg(default_value = "", hide_default_value = true)]
    pub start: String,
    /// Key to stop before [default: the end of the key space]
    #[arg(default_value = "", hide_default_value = true)]
    pub end: String,
    /// All keys that begin with PREFIX
    #[arg(long, conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// Read in the snapshot with this token, from `kv scan --print-snapshot`
    #[arg(long, value_name = "TOKEN")]
    pub snapshot: Option<client::SnapshotToken>,
}
