//! Round-trip times between zones: a list of pairs, a square matrix, or JSON `{"from": {"to": micros}}`.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Cursor;

use serde_json::Value;

use crate::columns::{Column, Position};
use crate::input::{decode, read_whole};
use crate::number::{Decimal, NANOSECONDS, Quantity, is_missing};
use crate::row::{Cell, Row};
use crate::table::{Kind, Table};
use crate::{Error, Input, Problem, excerpt};

/// The most zones of a matrix, which takes memory for each pair.
pub const ZONES_MAX: usize = 1_024;
/// If all times without a unit are below this, they may as well be milliseconds.
const CLEARLY_MICROS: u32 = 1_000;

const TIME: Column = Column::new(
    "micros",
    "micros rtt roundtrip roundtriptime",
    "latency ping time avg avgrtt mean median p50 microseconds milliseconds millis ms",
)
.with_units(NANOSECONDS);
pub(crate) const COLUMNS: [Column; 3] = [
    Column::new(
        "from",
        "from fromzone fromregion src srczone source sourcezone",
        "zone region origin",
    ),
    Column::new(
        "to",
        "to tozone toregion dst dstzone dest destination target targetzone",
        "zone region",
    ),
    TIME,
];
const MICROS: Quantity = Quantity {
    units: NANOSECONDS,
    base: 1_000,
    max: 60_000_000,
    expected: "a round-trip time from 0 to 60 s, such as 9000 or 9ms",
};

/// The times of a file.
#[derive(Debug, Default)]
pub struct RoundTrips {
    zones: BTreeSet<String>,
    /// Microseconds and line.
    given: BTreeMap<(String, String), (u32, u64)>,
    /// The largest time without a unit, and its line.
    unitless_max: Option<(u32, u64)>,
}

impl RoundTrips {
    /// All zones that the file names, sorted.
    pub fn zones(&self) -> impl Iterator<Item = &str> {
        self.zones.iter().map(String::as_str)
    }

    /// The time in this direction, or else in the other. Within a zone it is 0 unless given.
    pub fn micros(&self, from: &str, to: &str) -> Option<u32> {
        let given = |from: &str, to: &str| Some(self.given.get(&(from.to_owned(), to.to_owned()))?.0);
        given(from, to)
            .or_else(|| given(to, from))
            .or((from == to).then_some(0))
    }

    fn insert(
        &mut self,
        [from, to]: [&str; 2],
        text: &str,
        unit: Option<u64>,
        line: u64,
    ) -> Result<(), Problem> {
        let micros = MICROS.parse(text, unit)? as u32;
        if unit.is_none() && micros > 0 && !text.ends_with(char::is_alphabetic) {
            self.unitless_max = self.unitless_max.max(Some((micros, line)));
        }
        // A number such as 0.009 would become no distance at all.
        if micros == 0 && text.contains(|c| ('1'..='9').contains(&c)) {
            return Err(Problem::value(
                text,
                "at least 1 microsecond; give its unit, as in 0.5ms",
            ));
        }
        if let Some(name) = [from, to]
            .iter()
            .find(|name| !(1..=255).contains(&name.len()) || name.contains(char::is_control))
        {
            return Err(Problem::Value {
                value: excerpt(name),
                expected: "a zone name of 1 to 255 printable bytes",
            });
        }
        self.zones.extend([from, to].map(str::to_owned));
        if self.zones.len() > ZONES_MAX {
            return Err(Problem::limit(ZONES_MAX, "zones"));
        }
        match *self
            .given
            .entry((from.to_owned(), to.to_owned()))
            .or_insert((micros, line))
        {
            (before, _) if before == micros => Ok(()),
            (before, first) => Err(Problem::Duplicate {
                what: format!("{from} to {to} ({before} and {micros} microseconds)"),
                first,
            }),
        }
    }

    fn insert_cell(&mut self, pair: [&str; 2], time: Cell<'_>, line: u64) -> Result<(), Error> {
        time.parse(|text| self.insert(pair, text, time.unit(), line))
    }

    /// The unit of a square matrix is in its corner.
    fn insert_matrix_row(&mut self, row: Row<'_>, header: &[String]) -> Result<(), Error> {
        let unit = TIME.unit_in(&header[0]);
        let from = row.at(Position::new(0, unit)).name()?;
        for (index, to) in header.iter().enumerate().skip(1) {
            let time = row.at(Position::new(index, unit));
            if !is_missing(time.text()?) {
                self.insert_cell([from, to], time, row.line)?;
            }
        }
        Ok(())
    }
}

/// Reads at least one round trip. The caller checks that it has all that it needs.
pub fn read_round_trips(input: Input) -> Result<RoundTrips, Error> {
    let bytes = decode(input.stream)
        .and_then(read_whole)
        .map_err(|problem| problem.at(1))?;
    let text = bytes.as_slice();
    let is_object = |text: &[u8]| text.trim_ascii_start().starts_with(b"{");
    let trips = match is_object(text) && text.split(|byte| *byte == b':').nth(1).is_none_or(is_object) {
        true => read_json(text)?,
        false => read_table(Input {
            stream: Box::new(Cursor::new(bytes)),
            context: input.context,
        })?,
    };
    if trips.given.is_empty() {
        Err(Problem::Empty.at(1))
    } else {
        Ok(trips)
    }
}

fn read_table(input: Input) -> Result<RoundTrips, Error> {
    let mut table = Table::open(input, &COLUMNS, Kind::Positional(is_data))?;
    let header = table.header.texts();
    let (mut trips, mut is_matrix) = (RoundTrips::default(), None);
    while let Some(row) = table.next_row()? {
        let [from, to, time] = row.fields();
        let from = from.name()?;
        match is_matrix.get_or_insert_with(|| header.iter().skip(1).any(|name| name == from)) {
            true => trips.insert_matrix_row(row, &header)?,
            false => trips.insert_cell([from, to.name()?], time, row.line)?,
        }
    }
    match (trips.unitless_max, table.header.len()) {
        (None, _) | (Some((CLEARLY_MICROS.., _)), 0) => {}
        (Some((..CLEARLY_MICROS, line)), 1..) => return Err(Problem::NoRttUnit.at(line)),
        (Some((micros, line)), _) => {
            table.context.warn(
                line,
                format_args!("times without a unit, such as {micros}, are read as microseconds"),
            );
        }
    }
    Ok(trips)
}

/// A pair with its time, or the first row of a matrix, which may have nothing but its diagonal.
fn is_data(values: &[String]) -> bool {
    let is_number = |text: &String| {
        Decimal::parse(
            text.trim_end_matches(char::is_alphabetic)
                .trim_matches(['-', ' ']),
        )
        .is_some()
    };
    values.len() > 2 && (values[2..].iter().any(is_number) || values[1] == "0" || values[1] == "-")
}

/// Checked while it is parsed, so that an error has its line.
#[derive(serde::Deserialize)]
#[serde(try_from = "Value")]
struct JsonMicros(u64);

impl TryFrom<Value> for JsonMicros {
    type Error = Problem;

    fn try_from(value: Value) -> Result<Self, Problem> {
        match value {
            Value::String(text) => MICROS.parse(text.trim(), None).map(Self),
            _ if value.as_f64().is_some_and(|number| number.fract() != 0.0) => Err(Problem::value(
                &value.to_string(),
                "whole microseconds; give its unit, as in \"9.5ms\"",
            )),
            _ => MICROS.parse(&value.to_string(), None).map(Self),
        }
    }
}

fn read_json(text: &[u8]) -> Result<RoundTrips, Error> {
    let rows: BTreeMap<String, BTreeMap<String, JsonMicros>> =
        serde_json::from_slice(text).map_err(|error| Problem::json(&error).at(error.line() as u64))?;
    let mut trips = RoundTrips::default();
    for (from, row) in &rows {
        for (to, JsonMicros(micros)) in row {
            trips
                .insert([from.trim(), to.trim()], &micros.to_string(), None, 1)
                .map_err(|problem| problem.at(1))?;
        }
    }
    Ok(trips)
}
