//! The `godwit` binary: [`cli`] parses the command line, and [`verbs`] runs the subcommands.
//!
//! The host, backups and the demo are crates of their own.

// The futures of subcommands nest deeper than the default allows.
#![recursion_limit = "256"]

pub mod cli;
mod dev;
mod front_ends;
mod output;
pub mod program;
pub mod serve;
pub mod verbs;

// Only their features matter; see Cargo.toml.
#[cfg(feature = "test-build")]
use {goldenscript as _, proptest as _};
