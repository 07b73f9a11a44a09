//! Why a file is refused. Text from the file is held as an [`excerpt`](crate::excerpt), safe to print.

use crate::lines::LINE_BYTES_MAX;
use crate::time::{TimeUnit, utc};

/// A problem and its position. The caller adds the file's name.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {}", self.reason())]
pub struct Error {
    /// The line, from 1.
    pub line: u64,
    /// The column's name, if one value is at fault.
    pub column: Option<String>,
    /// The cause.
    pub problem: Problem,
}

impl Error {
    /// The message without the line number.
    pub fn reason(&self) -> String {
        match &self.column {
            Some(column) => format!("{column}: {}", self.problem),
            None => self.problem.to_string(),
        }
    }
}

/// The cause of an [`Error`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Problem {
    #[error("cannot be read: {0}")]
    Io(#[from] std::io::Error),
    #[error("the file is {0}; use CSV or JSON Lines, plain or compressed with gzip or zstd")]
    Format(&'static str),
    #[error("the file is UTF-16 without a byte order mark; save it as UTF-8")]
    UnmarkedUtf16,
    #[error("the file is a JSON array; convert it to JSON Lines, for example with jq -c '.[]'")]
    JsonArray,
    #[error("the file is indented JSON; convert it to JSON Lines, for example with jq -c")]
    IndentedJson,
    #[error("the rows could be in several places; choose one with --key-field {0}")]
    SeveralPlaces(String),
    #[error(
        "the field {key} is both in this object and in the objects within it. To import those, use \
         --key-field {choice}; to import the outer one, convert the file to JSON Lines with jq -c"
    )]
    RowOrRows { key: String, choice: String },
    #[error(
        "missing field {key}, both in this object and in its rows at {places}; name the key's field with \
         --key-field{}",
        maps.as_deref().map(by_names).unwrap_or_default()
    )]
    NoKeyInRows {
        key: String,
        places: String,
        maps: Option<String>,
    },
    #[error("this JSON has no array or map of rows at {0}")]
    NoPlace(String),
    #[error("invalid JSON at character {column}: {cause}")]
    Json { column: usize, cause: String },
    #[error("the file is empty or has no data rows")]
    Empty,
    #[error("the line is longer than the limit of {LINE_BYTES_MAX} bytes")]
    LongLine,
    #[error("more than the limit of {limit} {what}")]
    Limit { limit: u64, what: &'static str },
    #[error("the quote that opens column {0} is never closed")]
    OpenQuote(usize),
    #[error(
        "stray quote: the quote that opens column {column} closes in the middle of a value on line {end}"
    )]
    StrayQuote { column: usize, end: u64 },
    #[error("missing column {missing}; found {found}. Rename a column, or map it with --column FIELD=NAME")]
    MissingColumns { missing: String, found: String },
    #[error(
        "the file has no header, and is in no known log format; add a first line that names its columns, \
         including {0}"
    )]
    NoHeader(String),
    #[error(
        "the log is {0}, and lacks the origin: the region or zone of its clients. Give that with \
         --origin NAME, or with --origin FILE=NAME for each site's log"
    )]
    NoOrigin(&'static str),
    #[error(
        "{0} is a time of day without a date; if another column has that, name both with \
         --column date=NAME,time=NAME"
    )]
    NoDate(String),
    #[error(
        "expected a header with {wanted}; found {found}. See --key-field, --value-field and --entity-field"
    )]
    MissingFields { wanted: String, found: String },
    #[error("two columns are named {0}")]
    RepeatedColumn(String),
    #[error(
        "both the header and this row have spaces around values, so these may be padding or data. Remove them \
         from the header to store them, or else from the whole file"
    )]
    Padded,
    #[error("this text precedes the JSON in line {0}; remove it, since JSON has no comments")]
    BeforeJson(u64),
    #[error("both {one} and {other} could be the column {field}; rename one, or use --column {field}=NAME")]
    AmbiguousColumn {
        field: &'static str,
        one: String,
        other: String,
    },
    #[error("this row of data comes before the header, which is on line {0}")]
    BeforeHeader(u64),
    #[error("{found} columns, not {expected}")]
    Width { found: usize, expected: usize },
    #[error("{0} is not valid UTF-8; save the file with the encoding UTF-8")]
    Encoding(String),
    #[error("the value is empty")]
    EmptyValue,
    #[error("{value} is not {expected}")]
    Value { value: String, expected: &'static str },
    #[error("{0} is ambiguous: it may have a decimal mark or a thousands separator; write 1234 or 1.2340")]
    AmbiguousNumber(String),
    #[error(
        "the unit of {0} is unknown: it is no Unix time from 1990 to 2100; use --time-unit or --time-format"
    )]
    NoTimeUnit(String),
    #[error("{value} looks like {found}, but the rows above are in {expected}")]
    MixedTimeUnits {
        value: String,
        found: TimeUnit,
        expected: TimeUnit,
    },
    #[error(
        "{} is out of order by more than {rows} rows (line {later_line} has {}); sort the file by time",
        utc(*at_ms), utc(*later_ms)
    )]
    Unsorted {
        at_ms: u64,
        later_ms: u64,
        later_line: u64,
        rows: usize,
    },
    #[error("the round trips have no unit; name their column rtt_ms or micros, or write values such as 9ms")]
    NoRttUnit,
    #[error("{what} is listed twice, first on line {first}")]
    Duplicate { what: String, first: u64 },
}

fn by_names(maps: &str) -> String {
    format!(". If the rows' names are the keys, use --key-field {maps}")
}

impl Problem {
    pub(crate) fn at(self, line: u64) -> Error {
        Error {
            line,
            column: None,
            problem: self,
        }
    }

    pub(crate) fn value(value: &str, expected: &'static str) -> Self {
        match value {
            "" => Self::EmptyValue,
            _ => Self::Value {
                value: crate::excerpt(value),
                expected,
            },
        }
    }

    pub(crate) fn limit(limit: usize, what: &'static str) -> Self {
        Self::Limit {
            limit: limit as u64,
            what,
        }
    }

    pub(crate) fn json(error: &serde_json::Error) -> Self {
        let message = error.to_string();
        let cause = message
            .rsplit_once(" at line ")
            .map_or(&*message, |(cause, _)| cause);
        Self::Json {
            column: error.column(),
            cause: cause.chars().take(200).collect(),
        }
    }
}
