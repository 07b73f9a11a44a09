//! Units in every flag whose value is named after one, such as `MS` or `BYTES`.
//!
//! The text becomes a plain number before the flag's own parser sees it, so ranges and defaults stay with the flag.

use std::any::TypeId;
use std::error::Error;
use std::ffi::OsString;
use std::time::Duration;

use clap::error::ErrorKind;
use clap::{Arg, Command, Parser};

use godwit_node::config::Unit;

/// The flags that may omit `-ms`.
const SHORTENED: [&str; 5] = ["ttl", "deadline", "staleness", "retention", "piece"];

/// Durations after which something is deleted or given up, each with the least bare number that is taken for
/// milliseconds. A lower one was more likely meant as seconds or days.
const DESTRUCTIVE: [(&str, u64); 3] = [
    ("history-age", 86_400_000),
    ("dead-after", 100_000),
    ("retention-ms", 10_000),
];

/// A number that needs its unit.
#[derive(Debug, thiserror::Error)]
#[error("this would be only {0} milliseconds; add a unit, as in {0}ms, {0}s or {0}d")]
pub(crate) struct BareNumber(u64);

/// Refuses a bare number if a wrong guess at its unit would delete something. `name` is a flag's or a limit's.
pub(crate) fn check_bare(name: &str, text: &str) -> Result<(), BareNumber> {
    let listed = DESTRUCTIVE
        .iter()
        .find(|(flag, _)| *flag == name.replace('_', "-"));
    match (listed, text.trim().parse()) {
        (Some((_, least)), Ok(ms)) if (1..*least).contains(&ms) => Err(BareNumber(ms)),
        _ => Ok(()),
    }
}

/// As [`Parser::parse_from`], with units. For the workspace's other programs.
pub fn parse_with_units<P: Parser>(arguments: impl IntoIterator<Item = impl Into<OsString> + Clone>) -> P {
    let arguments = Vec::from_iter(arguments.into_iter().map(Into::into));
    require_units(&arguments).unwrap_or_else(|error| error.exit());
    let matches = with_units(P::command()).get_matches_from(arguments);
    P::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
}

/// Makes the command and all below it accept units.
pub(crate) fn with_units(command: Command) -> Command {
    command.mut_args(accept).mut_subcommands(with_units)
}

/// Refuses `--ttl 30`, which would mean milliseconds. A value parser cannot see which of a flag's names was used.
pub(crate) fn require_units(arguments: &[OsString]) -> Result<(), clap::Error> {
    let words = arguments.iter().filter_map(|word| word.to_str());
    let words = words.take_while(|word| *word != "--");
    let words = Vec::from_iter(words.flat_map(|word| word.splitn(2, '=')));
    let is_shortened = |flag: &str| {
        flag.strip_prefix("--")
            .is_some_and(|name| SHORTENED.contains(&name))
    };
    let is_bare = |value: &str| value.parse::<u64>().is_ok_and(|number| number > 0);
    match words
        .windows(2)
        .find(|pair| is_shortened(pair[0]) && is_bare(pair[1]))
    {
        Some([flag, value]) => Err(clap::Error::raw(
            ErrorKind::ValueValidation,
            format!("{flag} expects a duration with a unit, such as {value}s or {value}ms\n"),
        )),
        _ => Ok(()),
    }
}

fn accept(mut arg: Arg) -> Arg {
    let stem = arg.get_long().and_then(|name| name.strip_suffix("-ms"));
    if let Some(alias) = SHORTENED.into_iter().find(|name| Some(*name) == stem) {
        arg = arg.visible_alias(alias);
    }
    let name = arg.get_value_names().and_then(<[_]>::first);
    let (unit, example) = match name.map(|name| name.as_str()) {
        Some("BYTES") => (Unit::Bytes, "8MiB"),
        Some("US") => (Unit::Time(Duration::from_micros(1)), "2ms"),
        Some("MS") => (Unit::MILLIS, "30s"),
        Some("SECONDS") => (Unit::SECONDS, "5m"),
        Some("MIN") => (Unit::Time(Duration::from_secs(60)), "1h"),
        Some("DAYS") => (Unit::Time(Duration::from_secs(86_400)), "2w"),
        _ => return arg,
    };
    let arg = match arg.get_value_parser().type_id() {
        id if id == TypeId::of::<u64>() => convert::<u64>(arg, unit),
        id if id == TypeId::of::<u32>() => convert::<u32>(arg, unit),
        id if id == TypeId::of::<usize>() => convert::<usize>(arg, unit),
        id if id == TypeId::of::<f64>() && unit == Unit::SECONDS => arg.value_parser(parse_seconds),
        // Rates and settings read their units themselves.
        _ if unit == Unit::Bytes => arg,
        _ => return arg,
    };
    let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
    arg.help(format!("{help} [takes a unit, as in {example}]"))
}

/// Seconds that may have a fraction. This replaces the flag's own parser.
fn parse_seconds(text: &str) -> Result<f64, Box<dyn Error + Send + Sync>> {
    text.parse()
        .or_else(|_| Ok(Unit::MILLIS.parse(text)? as f64 / 1e3))
}

fn convert<T: Clone + Send + Sync + 'static>(arg: Arg, unit: Unit) -> Arg {
    let number = Arg::new("number").value_parser(arg.get_value_parser().clone());
    let name = arg
        .get_long()
        .map_or_else(|| arg.get_id().to_string(), str::to_owned);
    arg.value_parser(move |text: &str| -> Result<T, Box<dyn Error + Send + Sync>> {
        check_bare(&name, text)?;
        // clap runs a type-erased parser only as a part of a command.
        let command = Command::new("").no_binary_name(true).arg(number.clone());
        match command.try_get_matches_from([unit.parse(text)?.to_string()]) {
            Ok(mut matches) => Ok(matches.remove_one("number").ok_or("expected a number")?),
            Err(error) => Err(error.source().unwrap_or(&error).to_string().into()),
        }
    })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};

    use super::*;
    use crate::cli::Cli;

    fn parse(line: &str) -> Result<String, clap::Error> {
        let words = Vec::from_iter(["godwit"].into_iter().chain(line.split(' ')).map(OsString::from));
        require_units(&words)?;
        let matches = with_units(Cli::command()).try_get_matches_from(words)?;
        Ok(format!("{:?}", Cli::from_arg_matches(&matches)?))
    }

    #[test]
    fn a_flag_without_its_suffix_needs_a_unit() {
        for flag in [
            "lock l --ttl",
            "kv lease grant k --ttl",
            "kv get k --deadline",
            "kv get k --staleness",
            "keyspace create a --retention",
            "backup create b --piece",
        ] {
            let command = if flag.starts_with("lock") {
                " -- sleep --ttl 1"
            } else {
                ""
            };
            let parse = |rest| parse(&format!("{flag}{rest}{command}"));
            assert_eq!(parse(" 30s").unwrap(), parse("-ms 30000").unwrap());
            for bare in [" 3000", "=3000"] {
                assert!(parse(bare).unwrap_err().to_string().contains("such as 3000s"));
            }
        }
    }

    #[test]
    fn a_brief_duration_that_deletes_needs_a_unit() {
        for (flag, bare) in [
            ("admin limits --history-age ", 30),
            ("admin limits --history-age ", 2_592_000),
            ("admin limits --dead-after ", 86_400),
            ("admin limits --set retention_ms=", 3_600),
            ("admin limits --set limits.retention_ms=", 3_600),
            ("keyspace create a --retention-ms ", 3_600),
            ("keyspace update a --retention-ms=", 30),
        ] {
            let error = parse(&format!("{flag}{bare}")).unwrap_err().to_string();
            assert!(error.contains(&format!("as in {bare}ms, {bare}s")), "{error}");
            for value in [&format!("{bare}ms"), "0", "86400000"] {
                parse(&format!("{flag}{value}")).unwrap();
            }
        }
    }

    #[test]
    fn a_value_with_a_unit_equals_its_bare_number_and_keeps_its_range() {
        for (flag, text, number) in [
            ("admin limits --dead-after", "5m", 300_000),
            ("admin limits --move-rate", "8MiB/s", 8 << 20),
            ("admin drain 1 --wait --timeout", "1h", 3_600),
            ("keyspace create a --quota-bytes", "1GiB", 1 << 30),
            ("kv get k --staleness-ms", "1.5s", 1_500),
            ("cert create-ca --days", "2w", 14),
        ] {
            assert_eq!(
                parse(&format!("{flag} {text}")).unwrap(),
                parse(&format!("{flag} {number}")).unwrap()
            );
        }
        let error = parse("kv get k --deadline-ms 1h").unwrap_err().to_string();
        assert!(
            error.contains("--deadline-ms") && error.contains("1..=600000"),
            "{error}"
        );
    }
}
