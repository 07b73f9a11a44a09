//! Failures of `godwit backup` that are not the backup library's.

use std::io;
use std::path::PathBuf;

use crate::backup::StreamError;
use crate::host::offline::OfflineError;

/// Why a backup was not made, read or restored.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum BackupError {
    #[error("no backup was made: {0}")]
    Offline(#[from] OfflineError),
    #[error(
        "no backup was made: these data directories lack {}. Name those of more hosts, or save the rest with \
         --allow-partial", listed(.0)
    )]
    Missing(Vec<String>),
    #[error("nothing was restored: the backup lacks {}. Restore the rest with --allow-partial", listed(.0))]
    Partial(Vec<String>),
    #[error(
        "nothing was restored: the backup is of a cluster that required TLS and logins, and this cluster does not. \
         Start its hosts with --certs-dir, or accept that with --allow-insecure"
    )]
    Insecure,
    #[error("the settings are in a format that this program does not know: {0}")]
    Settings(#[from] serde_json::Error),
    #[error("{0}: {1}")]
    Stream(PathBuf, StreamError),
    #[error(
        "{0}:// URLs are not supported: name a directory, or `-` to pipe the backup through another tool"
    )]
    Url(String),
    #[error("`-` needs a pipe or a file, not a terminal")]
    Terminal,
    #[error("the backup was not written to standard output completely: {0}")]
    Output(io::Error),
    #[error("cannot make a temporary directory (see TMPDIR): {0}")]
    Scratch(io::Error),
}

/// The first few of a list that may have thousands.
pub(super) fn listed(items: &[String]) -> String {
    match items.split_at_checked(10) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => items.join(", "),
    }
}
