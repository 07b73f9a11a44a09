//! Hints for command lines that clap refuses. Its own suggestions go by spelling, among siblings only.

use std::ffi::OsString;

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};
use clap::{Command, CommandFactory, Error};

use super::Cli;

const HINTS_MAX: usize = 4;

/// Replaces clap's suggestions where a better one is known.
pub(crate) fn with_hint(mut error: Error, arguments: &[OsString]) -> Error {
    let hints = hints(&error, arguments);
    if !hints.is_empty() {
        error.remove(ContextKind::SuggestedSubcommand);
        error.remove(ContextKind::SuggestedArg);
        let hints = hints.into_iter().map(StyledStr::from).collect();
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(hints));
    }
    error
}

fn hints(error: &Error, arguments: &[OsString]) -> Vec<String> {
    use clap::error::ErrorKind::{InvalidSubcommand, UnknownArgument};
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let has = |word: &str| arguments.iter().any(|argument| argument == word);
    match error.kind() {
        InvalidSubcommand => {
            let paths = match context(ContextKind::InvalidSubcommand).as_str() {
                // etcdctl's commands.
                "member" => vec!["godwit admin hosts".to_owned()],
                "endpoint" => vec!["godwit admin health".to_owned()],
                "snapshot" => vec!["godwit backup".to_owned()],
                name => paths_to(&Cli::command(), name),
            };
            // A name such as `list` is too common to suggest anything.
            if paths.len() > HINTS_MAX {
                return Vec::new();
            }
            paths
                .iter()
                .map(|path| format!("did you mean '{path}'?"))
                .collect()
        }
        UnknownArgument if context(ContextKind::InvalidArg) == "--prefix" && has("kv") && has("get") => {
            vec!["to read all keys with a prefix, use 'godwit kv scan --prefix PREFIX'".to_owned()]
        }
        UnknownArgument if has("serve") => super::etcd_flags::hints(arguments),
        _ => Vec::new(),
    }
}

/// The full names of the subcommands called `name`, the least nested first.
fn paths_to(command: &Command, name: &str) -> Vec<String> {
    if command.get_name() == name {
        return vec![name.to_owned()];
    }
    let below = command.get_subcommands().flat_map(|child| paths_to(child, name));
    let mut paths = Vec::from_iter(below.map(|path| format!("{} {path}", command.get_name())));
    paths.sort_by_key(|path| path.matches(' ').count());
    paths
}
