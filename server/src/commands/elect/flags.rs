//! `godwit elect`: leader election.

use clap::{Args, Subcommand};

use crate::cli::Encoding;
use crate::commands::lock::flags::LockArgs;

/// Subcommands of `godwit elect`.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub enum ElectVerb {
    /// Wait to become the leader, then run a command; the same as `godwit lock`
    Campaign(LockArgs),
    /// Print the leader's fencing token and value; exits with 2 if there is none
    Leader(LeaderArgs),
    /// Print the leader, and again after each change
    Observe(LeaderArgs),
    /// Change the leader's value; exits with 2 if the token is not the leader's
    Proclaim {
        /// The leader.
        #[command(flatten)]
        term: TermArgs,
        /// The new value
        value: String,
    },
    /// End a leadership; exits with 2 if the token is not the leader's
    Resign(TermArgs),
}

/// Flags of `elect leader` and `elect observe`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct LeaderArgs {
    /// The key that represents the election
    pub name: String,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// How the name is written.
    #[command(flatten)]
    pub encoding: Encoding,
}

/// One leader of an election.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub struct TermArgs {
    /// The key that represents the election
    pub name: String,
    /// The leader's fencing token
    pub token: u64,
    /// How the name and the value are written.
    #[command(flatten)]
    pub encoding: Encoding,
}
