//! The flags of `godwit lock`.

use std::ffi::OsString;

use clap::{Args, value_parser};

use crate::cli::Encoding;

/// Flags of `godwit lock`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
#[command(
    after_help = "Exits with the command's code, with 2 after --timeout, and with 1 if the lock is lost, \
                  in which case the command is stopped. The command finds the lock's name in \
                  GODWIT_LOCK_KEY, and a fencing token in GODWIT_LOCK_REVISION."
)]
pub struct LockArgs {
    /// The key that represents the lock
    pub name: String,
    /// What `elect leader` shows while the lock is held [default: the process id]
    #[arg(long)]
    pub value: Option<String>,
    /// How long the lock outlives a holder that has crashed
    #[arg(long, value_name = "MS", default_value_t = 10_000, value_parser = value_parser!(u64).range(1_000..))]
    pub ttl_ms: u64,
    /// How long to wait for the lock; 0 tries once [default: no limit]
    #[arg(long, value_name = "SECONDS")]
    pub timeout: Option<u64>,
    /// How the name is written.
    #[command(flatten)]
    pub encoding: Encoding,
    /// The command and its arguments [default: hold the lock until interrupted]
    #[arg(last = true)]
    pub command: Vec<OsString>,
}
