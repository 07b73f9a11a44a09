//! Subcommands from end to end, at their smallest.

mod soak;
mod wan;
