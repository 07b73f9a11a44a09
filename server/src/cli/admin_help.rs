//! `admin --help`, with its commands grouped by task. clap has headings only for options.

use clap::Command;

const TASKS: [(&str, &str); 5] = [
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

pub(crate) fn grouped_by_task(admin: Command) -> Command {
    let styles = admin.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = admin
        .get_subcommands()
        .map(|verb| verb.get_name().len())
        .max()
        .unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (task, names) in TASKS {
        template += &format!("\n{header}{task}:{header:#}\n");
        for verb in names.split(' ').filter_map(|name| admin.find_subcommand(name)) {
            let about = verb.get_about().map(ToString::to_string).unwrap_or_default();
            template += &format!("  {literal}{:width$}{literal:#}  {about}\n", verb.get_name());
        }
    }
    template += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    admin.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_and_option_is_listed_once() {
        let admin = Cli::command().find_subcommand("admin").unwrap().clone();
        let help = grouped_by_task(admin.clone()).render_help().to_string();
        for name in admin.get_subcommands().map(Command::get_name).chain(["--json"]) {
            assert_eq!(help.matches(&format!("  {name} ")).count(), 1, "{name} in {help}");
        }
    }
}
