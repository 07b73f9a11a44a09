//! `cli.md`, from clap's definitions.

use std::collections::BTreeMap;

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

/// For each row and list of values that the page has so far, a link to its command.
type Described = BTreeMap<String, String>;

#[test]
fn the_page_is_current() {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let sections = section(&root, None, &mut Described::new());
    page::check("cli.md", &format!("{INTRODUCTION}\n{sections}"));
}

/// The text for a command and all below it.
fn section(command: &Command, parent: Option<&Command>, described: &mut Described) -> String {
    let name = full_name(command);
    let heading = if name.split(' ').count() > 2 { "###" } else { "##" };
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "");
    let mut text = format!("{heading} {name}\n\n{}.\n\n", about(command));
    // Otherwise it only repeats the heading.
    if usage.trim_end_matches(" <COMMAND>") != format!("{name} [OPTIONS]") {
        text += &format!("```text\n{usage}\n```\n\n");
    }
    text += &arguments(command, parent, described);
    if let Some(notes) = command.get_after_help() {
        text += &format!("{notes}\n\n");
    }

    let children = || command.get_subcommands().filter(|child| !child.is_hide_set());
    let links = Vec::from_iter(children().map(|child| link(child.get_name(), child)));
    if !links.is_empty() {
        text += &format!("Subcommands: {}.\n\n", links.join(", "));
    }
    text.extend(children().map(|child| section(child, Some(command), described)));
    text
}

/// A table of arguments. Those that an earlier command has word for word are only named, with a link to it.
fn arguments(command: &Command, parent: Option<&Command>, described: &mut Described) -> String {
    let here = link(full_name(command).trim_start_matches("godwit "), command);
    let (mut rows, mut repeated) = (Vec::new(), BTreeMap::<String, Vec<String>>::new());
    for argument in command
        .get_arguments()
        .filter(|argument| is_listed(argument, parent))
    {
        let row = [format!("`{argument}`"), describe(argument)];
        if let Some(earlier) = described.get(&row.concat()) {
            repeated.entry(earlier.clone()).or_default().push(row[0].clone());
            continue;
        }
        // A short description of an operand is easier to read again than to look up.
        if !argument.is_positional() || row[1].len() > 30 {
            described.insert(row.concat(), here.clone());
        }
        let [name, description] = row;
        rows.push([name, link_repeated_values(description, &here, described)]);
    }
    let mut text = page::table(["Argument", "Description"], rows.into_iter());
    for (earlier, options) in repeated {
        text += &format!("As for {earlier}: {}.\n\n", options.join(", "));
    }
    text
}

/// Replaces the explanations of an argument's values if an earlier command has them.
fn link_repeated_values(description: String, here: &str, described: &mut Described) -> String {
    let Some((help, values)) = description.split_once("<br>") else {
        return description;
    };
    let first = described
        .entry(values.to_owned())
        .or_insert_with(|| here.to_owned());
    if first.as_str() == here {
        return description;
    }
    format!("{help}<br>Values as for {first}")
}

fn link(text: &str, command: &Command) -> String {
    format!("[`{text}`](#{})", full_name(command).replace(' ', "-"))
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
    if !argument.is_hide_default_value_set() && defaults.iter().any(|value| !value.is_empty()) {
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
