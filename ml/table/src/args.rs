//! The flags shared by all subcommands that read tables.

use std::path::PathBuf;

use crate::formats::{accesses, places, round_trips};
use crate::{Epoch, Options, Reporter, TimeUnit};

/// Flags that describe input files.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct InputArgs {
    /// Read FIELD from the column NAME, as in data_id=url or origin=pop; may be repeated
    #[arg(long, value_name = "FIELD=NAME", value_parser = parse_column, value_delimiter = ',')]
    pub column: Vec<(&'static str, String)>,
    /// Origin of all accesses, or of those in FILE, for logs without an origin column; may be repeated
    #[arg(long, value_name = "[FILE=]ORIGIN", value_parser = parse_origin)]
    pub origin: Vec<(PathBuf, String)>,
    /// Unit of numeric timestamps [default: detected from the first row]
    #[arg(long, value_name = "UNIT")]
    pub time_unit: Option<TimeUnit>,
    /// strptime format of timestamps that are neither ISO 8601 nor numbers, such as '%d/%m/%Y %H:%M'
    #[arg(long, value_name = "FORMAT", conflicts_with = "time_unit")]
    pub time_format: Option<String>,
}

impl InputArgs {
    /// Options that follow these flags and report to standard error.
    pub fn options(&self) -> Options {
        Options {
            columns: self.column.clone(),
            origins: self.origin.clone(),
            epoch: self.time_unit.map_or(Epoch::Detect, Epoch::Unit),
            time_format: self.time_format.clone(),
            reporter: Reporter::stderr(),
        }
    }
}

fn parse_column(text: &str) -> Result<(&'static str, String), String> {
    let columns = [&accesses::COLUMNS[..], &places::HOSTS, &round_trips::COLUMNS].concat();
    let mapping = text.split_once('=').filter(|(_, name)| !name.is_empty());
    let mapping = mapping.and_then(|(field, name)| {
        let ranked = columns
            .iter()
            .filter_map(|column| Some((column.rank(field)?.0, column.field)));
        Some((ranked.min_by_key(|(rank, _)| *rank)?.1, name.to_owned()))
    });
    mapping.ok_or_else(|| {
        let fields: Vec<_> = columns.iter().map(|column| column.field).collect();
        format!("expected FIELD=NAME, where FIELD is one of {}", fields.join(", "))
    })
}

fn parse_origin(text: &str) -> Result<(PathBuf, String), &'static str> {
    match text.rsplit_once('=').unwrap_or(("", text)) {
        (_, "") => Err("the origin is empty"),
        (file, origin) => Ok((file.into(), origin.to_owned())),
    }
}
