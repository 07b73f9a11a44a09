//! Timestamps: dates through `jiff`, and Unix times in any usual unit.
//!
//! The years 1990 to 2100 span less than a factor of 1,000, so at most one unit puts a number among them.
//! The first row decides for the file. Deciding row by row would misread a log that counts from zero.
//!
//! A date and a time of day in two columns are joined with a space, and read as one value.

use std::fmt;

use jiff::Timestamp;
use jiff::fmt::{rfc2822, strtime, temporal::Pieces};
use jiff::tz::Offset;

use crate::number::Decimal;
use crate::row::Cell;
use crate::{Error, Options, Problem, excerpt};

const PLAUSIBLE_MS: std::ops::Range<u64> = 631_152_000_000..4_102_444_800_000;
const YEAR_9999_MS: u64 = 253_370_764_800_000;
/// Far beyond any workload clock, and far from overflow.
const WORKLOAD_MS_MAX: u64 = 1 << 60;
const FORMATS: [&str; 8] = [
    "%Y-%m-%d %H:%M:%S%.f %z",
    "%Y-%m-%d %H:%M:%S%.f %:z",
    "%Y/%m/%d %H:%M:%S%.f",
    "%Y/%m/%d %H:%M",
    "%d/%b/%Y:%H:%M:%S %z",
    "%d/%b/%Y:%H:%M:%S%.f",
    "%Y-%m-%d %I:%M:%S %p",
    "%Y-%m-%d %I:%M %p",
];
/// How spreadsheets and data frames end a value that is only a date.
const MIDNIGHTS: [&str; 5] = [
    " 00:00:00",
    "T00:00:00",
    "T00:00:00Z",
    "T00:00:00.000",
    "T00:00:00.000Z",
];
const BARE_DATE: &str = "a date without a time of day counts as midnight UTC, which hides daily patterns \
                         (--column date=NAME,time=NAME joins two columns)";

const UTC_NAMES: [&str; 5] = ["UTC", "UT", "GMT", "Z", "Etc/UTC"];
/// The other names that RFC 2822 defines. Its parser reads any unknown name as UTC.
const RFC_2822_ZONES: [&str; 8] = ["EST", "EDT", "CST", "CDT", "MST", "MDT", "PST", "PDT"];

/// The unit of a Unix time. The discriminant is its length in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[allow(missing_docs, reason = "clap would repeat the names in the help")]
pub enum TimeUnit {
    #[value(name = "s", alias = "seconds")]
    Seconds = 1_000_000_000,
    #[value(name = "ms", alias = "milliseconds")]
    Milliseconds = 1_000_000,
    #[value(name = "us", alias = "microseconds")]
    Microseconds = 1_000,
    #[value(name = "ns", alias = "nanoseconds")]
    Nanoseconds = 1,
}

/// How the unit of numeric timestamps is chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Epoch {
    /// By the column's name, or else by the first value.
    #[default]
    Header,
    /// By the first value, or else by the column's name.
    Detect,
    /// By the caller.
    Unit(TimeUnit),
    /// Milliseconds of a cluster's workload clock, which a high speed takes beyond the calendar.
    Workload,
}

impl TimeUnit {
    const ALL: [Self; 4] = [
        Self::Milliseconds,
        Self::Seconds,
        Self::Microseconds,
        Self::Nanoseconds,
    ];

    fn to_ms(self, number: Decimal) -> Option<u64> {
        u64::try_from(number.times(self as u64)? / Self::Milliseconds as u128).ok()
    }

    fn detect(number: Decimal) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|unit| unit.to_ms(number).is_some_and(|ms| PLAUSIBLE_MS.contains(&ms)))
    }
}

impl fmt::Display for TimeUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

/// Milliseconds since 1970 in ISO 8601.
pub fn utc(at_ms: u64) -> String {
    let time = i64::try_from(at_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(|| format!("{at_ms} ms"), |time| time.to_string())
}

/// Parses the timestamps of one file.
#[derive(Default)]
pub(crate) struct TimeParser {
    choice: Option<Choice>,
    /// The latest value that was joined from two columns.
    joined: String,
}

#[derive(Clone, Copy)]
struct Choice {
    unit: TimeUnit,
    /// A later header with another unit starts afresh.
    header_unit: Option<u64>,
    /// The first value was a plausible date, rather than an offset from the log's start.
    is_date: bool,
}

/// A time that was written as text.
struct Date {
    at: Timestamp,
    has_time: bool,
}

impl TimeParser {
    /// Milliseconds since 1970.
    pub(crate) fn parse(&mut self, cell: Cell<'_>, options: &Options) -> Result<u64, Error> {
        let Some((second, is_tie)) = cell.second() else {
            return cell.parse(|text| self.read(text, cell, options));
        };
        let (one, other) = (cell.parse(Ok)?, second.parse(Ok).unwrap_or_default());
        let (day, time) = match is_time_of_day(one) {
            true => (without_midnight(other), one),
            false if is_tie => (without_midnight(one), other),
            false => (one, other),
        };
        if is_day(day) && is_time_of_day(time) {
            let mut joined = std::mem::take(&mut self.joined);
            joined.clear();
            joined.extend([day, if time.as_bytes()[1] == b':' { " 0" } else { " " }, time]);
            let at_ms = self.read(&joined, cell, options);
            self.joined = joined;
            return at_ms.map_err(|problem| cell.error(problem));
        }
        match (is_tie, self.joined.is_empty()) {
            (false, _) => cell.parse(|text| self.read(text, cell, options)),
            (true, true) => Err(cell.ambiguous_with(second, "timestamp_ms")),
            (true, false) => Err(cell.error(Problem::value(
                &format!("{day} {time}"),
                "a date and a time of day",
            ))),
        }
    }

    fn read(&mut self, text: &str, cell: Cell<'_>, options: &Options) -> Result<u64, Problem> {
        let since_1970 = |date: Date| {
            if !date.has_time {
                cell.warn(BARE_DATE);
            }
            u64::try_from(date.at.as_millisecond()).ok()
        };
        let at_ms = match (&options.time_format, Decimal::parse(text)) {
            (None, Some(number)) => self.unit(number, text, cell, options.epoch)?.to_ms(number),
            (Some(format), _) => since_1970(formatted(format, text)?),
            (None, None) if is_time_of_day(text) => return Err(Problem::NoDate(excerpt(text))),
            (None, None) => since_1970(date(text)?),
        };
        let end_ms = match options.epoch {
            Epoch::Workload => WORKLOAD_MS_MAX,
            _ => YEAR_9999_MS,
        };
        at_ms
            .filter(|ms| *ms < end_ms)
            .ok_or_else(|| Problem::value(text, "a time from 1970 to 9998"))
    }

    fn unit(
        &mut self,
        number: Decimal,
        text: &str,
        cell: Cell<'_>,
        epoch: Epoch,
    ) -> Result<TimeUnit, Problem> {
        if number.exponent > 0 && number.digits < 1_000_000 {
            cell.warn("a time has at most 6 digits, and may have been rounded by a spreadsheet");
        }
        let detected = TimeUnit::detect(number);
        if let Some(choice) = self.choice.filter(|choice| choice.header_unit == cell.unit()) {
            return match detected {
                Some(found) if choice.is_date && found != choice.unit && epoch == Epoch::Detect => {
                    Err(Problem::MixedTimeUnits {
                        value: excerpt(text),
                        found,
                        expected: choice.unit,
                    })
                }
                _ => Ok(choice.unit),
            };
        }
        let named = TimeUnit::ALL
            .into_iter()
            .find(|unit| Some(*unit as u64) == cell.unit());
        let unit = match epoch {
            Epoch::Unit(unit) => return Ok(unit),
            Epoch::Workload => return Ok(TimeUnit::Milliseconds),
            Epoch::Header => named.or(detected),
            Epoch::Detect => detected.or(named),
        };
        let unit = unit.ok_or_else(|| Problem::NoTimeUnit(excerpt(text)))?;
        if let Some((named, detected)) = named.zip(detected).filter(|(named, detected)| named != detected) {
            cell.warn_once(format_args!(
                "the header says {named}, but {text} looks like {detected}; reading {unit} (see --time-unit)"
            ));
        }
        self.choice = Some(Choice {
            unit,
            header_unit: cell.unit(),
            is_date: detected == Some(unit),
        });
        Ok(unit)
    }
}

fn is_time_of_day(text: &str) -> bool {
    let starts_so = matches!(
        text.as_bytes(),
        [b'0'..=b'9', b':', ..] | [b'0'..=b'9', b'0'..=b'9', b':', ..]
    );
    starts_so && !text.contains('/')
}

/// Whether `text` may be a date without a time. Of numbers, only those like 20260310 may.
fn is_day(text: &str) -> bool {
    !text.is_empty() && !text.contains(':') && (text.len() == 8 || Decimal::parse(text).is_none())
}

fn without_midnight(day: &str) -> &str {
    MIDNIGHTS
        .iter()
        .find_map(|midnight| day.strip_suffix(midnight))
        .unwrap_or(day)
}

fn date(text: &str) -> Result<Date, Problem> {
    let invalid = || {
        Problem::value(
            text,
            "an ISO 8601 date or a Unix time; for other dates use --time-format",
        )
    };
    let bare = text
        .strip_suffix(" UTC")
        .or(text.strip_suffix(" GMT"))
        .unwrap_or(text);
    if let Ok(pieces) = Pieces::parse(bare) {
        let zone = bare
            .split(['[', ']'])
            .nth(1)
            .filter(|_| pieces.time_zone_annotation().is_some());
        let offset = pieces
            .to_numeric_offset()
            .map_or_else(|| offset_of(zone, text), Ok)?;
        let civil = pieces.date().to_datetime(pieces.time().unwrap_or_default());
        let (at, has_time) = (
            offset.to_timestamp(civil).map_err(|_| invalid())?,
            pieces.time().is_some(),
        );
        return Ok(Date { at, has_time });
    }
    let mut known = FORMATS
        .iter()
        .filter_map(|format| formatted(format, bare.trim_matches(['[', ']'])).ok());
    // `%Y` would take the 01 of 01/02/26 for a year.
    if let Some(date) = known.find(|date| date.at >= Timestamp::UNIX_EPOCH) {
        return Ok(date);
    }
    let at = rfc2822::DateTimeParser::new()
        .parse_timestamp(text)
        .map_err(|_| invalid())?;
    let zone = text
        .split('(')
        .next()
        .and_then(|date| date.split_whitespace().next_back());
    let unknown = zone.filter(|zone| !zone.starts_with(['+', '-']) && !is_among(zone, &RFC_2822_ZONES));
    offset_of(unknown, text).map(|_| Date { at, has_time: true })
}

fn formatted(format: &str, text: &str) -> Result<Date, Problem> {
    let invalid = |_| Problem::value(text, "a date in the format of --time-format");
    let parsed = strtime::parse(format, text).map_err(invalid)?;
    let at = parsed.to_timestamp().or_else(|_| {
        let civil = parsed.to_datetime().map_err(invalid)?;
        offset_of(parsed.iana_time_zone(), text)?
            .to_timestamp(civil)
            .map_err(invalid)
    })?;
    let has_time = parsed.hour().is_some() || parsed.timestamp().is_some();
    Ok(Date { at, has_time })
}

/// The offset of a date that states none. Without a zone it is UTC, and other zones are refused: a file must
/// give the same result on every machine, and a local time is ambiguous when the clocks go back.
fn offset_of(zone: Option<&str>, text: &str) -> Result<Offset, Problem> {
    match zone {
        Some(zone) if !is_among(zone, &UTC_NAMES) => Err(Problem::value(
            text,
            "a time in UTC or with an offset; replace the time zone's name with an offset such as +0100",
        )),
        _ => Ok(Offset::UTC),
    }
}

fn is_among(zone: &str, names: &[&str]) -> bool {
    names.iter().any(|name| name.eq_ignore_ascii_case(zone))
}
