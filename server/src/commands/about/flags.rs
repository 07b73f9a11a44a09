//! The flags of `godwit completions`, `man` and `version`.

use std::path::PathBuf;

use clap::Args;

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

/// Flags of `godwit version`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct VersionArgs {
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}
