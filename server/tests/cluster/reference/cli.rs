//! `cli.md`, from clap's definitions.

use clap::{Arg, Command, CommandFactory};
use server::cli::Cli;

use super::page;

const INTRODUCTION: &str = "\
# Commands

Every command accepts `--help`, `--version` and the options of the commands above it.

| Exit code | Meaning |
|---|---|
| 0 | Success |
| 1 | An error, or a check found a problem |
| 2 | The key or lease does not exist, or a comparison failed |
| 64 | Invalid arguments |
";

#[test]
fn the_page_is_current() {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    page::check("cli.md", &format!("{INTRODUCTION}\n{}", section(&root, None)));
}

/// The text for a command and all below it.
fn section(command: &Command, parent: Option<&Command>) -> String {
    let name = full_name(command);
    let heading = if name.split(' ').count() > 2 { "###" } else { "##" };
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "");
    let mut text = format!(
        "{heading} {name}\n\n{}.\n\n```text\n{usage}\n```\n\n",
        about(command)
    );

    let arguments = command
        .get_arguments()
        .filter(|argument| is_listed(argument, parent));
    let rows = arguments.map(|argument| [format!("`{argument}`"), describe(argument)]);
    text += &page::table(["Argument", "Description"], rows);
    if let Some(notes) = command.get_after_help() {
        text += &format!("{notes}\n\n");
    }

    let children = || command.get_subcommands().filter(|child| !child.is_hide_set());
    let rows = children().map(|child| {
        let anchor = full_name(child).replace(' ', "-");
        [format!("[`{}`](#{anchor})", child.get_name()), about(child)]
    });
    text += &page::table(["Subcommand", "Description"], rows);
    text.extend(children().map(|child| section(child, Some(command))));
    text
}

fn full_name(command: &Command) -> &str {
    command.get_bin_name().unwrap_or(command.get_name())
}

fn about(command: &Command) -> String {
    command.get_about().expect("every command has help").to_string()
}

/// A global option is listed only where it is defined.
fn is_listed(argument: &Arg, parent: Option<&Command>) -> bool {
    let mut above = parent.into_iter().flat_map(Command::get_arguments);
    let is_inherited = above.any(|other| other.is_global_set() && other.get_id() == argument.get_id());
    !is_inherited && !argument.is_hide_set() && !matches!(argument.get_long(), Some("help" | "version"))
}

fn describe(argument: &Arg) -> String {
    let mut text = argument
        .get_help()
        .unwrap_or_else(|| panic!("{argument} has no help"))
        .to_string();
    if !argument.get_action().takes_values() {
        return text;
    }
    let defaults: Vec<_> = argument
        .get_default_values()
        .iter()
        .map(|value| value.to_string_lossy())
        .collect();
    if defaults.iter().any(|value| !value.is_empty()) {
        text += &format!(" [default: `{}`]", defaults.join(","));
    }
    if let Some(variable) = argument.get_env() {
        text += &format!(" [environment: `{}`]", variable.display());
    }
    for value in argument
        .get_possible_values()
        .iter()
        .filter(|value| !value.is_hide_set())
    {
        text += &format!("<br>`{}`", value.get_name());
        text.extend(value.get_help().map(|help| format!(": {help}")));
    }
    text
}
