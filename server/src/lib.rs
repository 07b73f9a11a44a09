//! The `godwit` binary: [`cli`] parses the command line, and [`commands`] has a folder for each command.
//!
//! The host, the backup jobs, training and the demo are crates of their own.

// The futures of subcommands nest deeper than the default allows.
#![recursion_limit = "256"]

mod calls;
pub mod cli;
pub mod commands;
mod input;
mod outcome;
mod output;
pub mod program;
mod text;
mod wording;

pub use outcome::{Exit, VerbError};

// Only their features matter; see Cargo.toml.
#[cfg(feature = "test-build")]
use {goldenscript as _, proptest as _};
