//! The layout of `--help`: commands grouped by task, shared options apart from a command's own, and examples.

use clap::Command;

/// A heading, and the names of its commands.
type Task = (&'static str, &'static str);

const TASKS: [Task; 7] = [
    ("Try it", "dev demo"),
    ("Use data", "kv collection lock elect keyspace"),
    ("Run a cluster", "serve init admin top backup"),
    ("Secure it", "cert user role security"),
    ("Plan placement", "partition plan model"),
    ("Set up a shell", "completions man"),
    ("About this program", "version"),
];

const ADMIN_TASKS: [Task; 5] = [
    (
        "Inspect the cluster",
        "status health alarms hosts shards replicas hot transactions scrub support-bundle",
    ),
    (
        "Maintain hosts",
        "can-stop cordon uncordon drain decommission erase recover",
    ),
    (
        "Move shards by hand",
        "move home standby shift split merge cancel",
    ),
    ("Understand placement", "migrations history explain plan trust"),
    (
        "Control automatic placement",
        "rules limits window pause resume shadow unshadow",
    ),
];

/// A command, and the arguments of its example.
const EXAMPLES: [(&str, &str); 15] = [
    ("dev", "--hosts 3"),
    ("init", "--connect 10.0.0.1:7420"),
    ("kv put", "greeting hello"),
    ("kv get", "greeting"),
    ("kv add", "visits 1"),
    ("kv scan", "--prefix orders/"),
    ("kv delete", "--prefix orders/2024/"),
    ("kv watch", "--prefix orders/"),
    ("kv import", "orders.csv"),
    ("collection create", "users"),
    ("lock", "nightly-report -- ./report.sh"),
    ("admin can-stop", "10.0.0.2:7420 --timeout 5m"),
    ("admin drain", "10.0.0.2:7420 --wait"),
    ("backup create", "/backups/monday"),
    ("backup restore", "/backups/monday"),
];

pub(crate) fn with_help_layout(root: Command) -> Command {
    let root = with_details(root, "");
    grouped(root, &TASKS).mut_subcommands(|child| match child.get_name() {
        "admin" => grouped(child, &ADMIN_TASKS),
        _ => child,
    })
}

/// `path`: the command's words after `godwit`.
fn with_details(mut command: Command, path: &str) -> Command {
    if let Some((_, arguments)) = EXAMPLES.iter().find(|(name, _)| *name == path) {
        let header = *command.get_styles().get_header();
        let notes = command.get_after_help().map(|notes| format!("\n\n{notes}"));
        let notes = notes.unwrap_or_default();
        command = command.after_help(format!(
            "{header}Example:{header:#}\n  godwit {path} {arguments}{notes}"
        ));
    }
    command
        .mut_args(
            |arg| match arg.is_global_set() && arg.get_help_heading().is_none() {
                true => arg.help_heading("Shared options"),
                false => arg,
            },
        )
        .mut_subcommands(|child| {
            let path = format!("{path} {}", child.get_name());
            with_details(child, path.trim_start())
        })
}

/// clap has headings only for options.
fn grouped(command: Command, tasks: &[Task]) -> Command {
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = command
        .get_subcommands()
        .map(|verb| verb.get_name().len())
        .max()
        .unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in tasks {
        template += &format!("\n{header}{task}:{header:#}\n");
        for verb in names.split(' ').filter_map(|name| command.find_subcommand(name)) {
            let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:width$}{literal:#}  {about}\n", verb.get_name());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::cli::{Cli, HostNames, with_units};

    fn parse(line: &str) -> Result<(), clap::Error> {
        let command = HostNames::default().accept_in(with_units(Cli::command()));
        let words = ["godwit"].into_iter().chain(line.split_whitespace());
        with_help_layout(command).try_get_matches_from(words).map(drop)
    }

    fn help(path: &str) -> String {
        let shown = parse(&format!("{path} --help")).unwrap_err();
        assert_eq!(shown.kind(), ErrorKind::DisplayHelp, "{shown}");
        shown.to_string()
    }

    #[test]
    fn every_command_and_option_is_listed_once() {
        let root = Cli::command();
        let admin = root.find_subcommand("admin").unwrap();
        for (path, command, option) in [("", &root, "--connect"), ("admin", admin, "--json")] {
            let help = help(path);
            for name in command.get_subcommands().map(Command::get_name).chain([option]) {
                let lines = help.lines().filter(|line| !line.starts_with("        "));
                let listed = lines.filter(|line| line.split_whitespace().next() == Some(name));
                assert_eq!(listed.count(), 1, "{name} in {help}");
            }
        }
    }

    #[test]
    fn every_example_is_shown_and_parses() {
        for (path, arguments) in EXAMPLES {
            let example = format!("{path} {arguments}");
            assert!(help(path).contains(&format!("godwit {example}")), "{example}");
            parse(&example).unwrap();
        }
    }

    #[test]
    fn a_commands_own_options_come_before_the_shared_ones() {
        let help = help("kv put");
        let (own, shared) = help.split_once("Shared options:").unwrap();
        assert!(own.contains("--previous") && !own.contains("--connect"), "{help}");
        assert!(
            shared.contains("--connect") && shared.contains("--entity"),
            "{help}"
        );
    }
}
