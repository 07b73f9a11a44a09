//! The zone of each address, for the emulated network.

use crate::columns::Column;
use crate::table::{Kind, Table};
use crate::{Error, Input, Problem};

const COLUMNS: [Column; 2] = [
    Column::new("address", "address addr endpoint", "host"),
    super::places::ZONE,
];

/// A row of an address file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressRow {
    /// Its line.
    pub line: u64,
    /// `host:port`.
    pub address: String,
    /// The address's zone.
    pub zone: String,
}

/// Reads `address,zone`, with or without a header. The file may be empty.
pub fn read_addresses(input: Input) -> Result<Vec<AddressRow>, Error> {
    let is_data = |values: &[String]| values.len() > 1 && values[0].trim_end_matches(':').contains(':');
    let mut table = match Table::open(input, &COLUMNS, Kind::Positional(is_data)) {
        Err(Error {
            problem: Problem::Empty,
            ..
        }) => return Ok(Vec::new()),
        table => table?,
    };
    let mut rows = Vec::new();
    while let Some(row) = table.next_row()? {
        let [address, zone] = row.fields();
        rows.push(AddressRow {
            line: row.line,
            address: address.name()?.to_owned(),
            zone: zone.name()?.to_owned(),
        });
    }
    Ok(rows)
}
