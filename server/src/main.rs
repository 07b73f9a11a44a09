//! The `godwit` binary. Its verbs are in the library, so that the test harness can run them from its own program.

// The futures of subcommands nest deeper than the default allows.
#![recursion_limit = "256"]

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: server::Allocator = server::Allocator;

fn main() -> ExitCode {
    server::program::main_with_version(godwit_commit::version!(), std::env::args_os())
}
