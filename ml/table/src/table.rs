//! The table reader: finds the header, then yields the rows that hold data.
//!
//! The header is the first line that names all required fields under some separator, so the separator is
//! never guessed from data. A later header replaces it, as in files joined with `cat`. A log may also have
//! the header of the W3C's extended format, or be a [web server's](crate::web_log), whose header is implied.

use crate::columns::{Column, Mismatch, Position, Positions, fold, is_used, list, locate};
use crate::input::{Context, FILE_BYTES_MAX};
use crate::lines::Lines;
use crate::record::{Dialect, Record};
use crate::row::Row;
use crate::web_log::{self, Request};
use crate::{Error, Input, Problem, excerpt};

pub(crate) const TITLE_LINES_MAX: usize = 100;
pub(crate) const COLUMNS_MAX: usize = 2_048;

const W3C_HEADER: &[u8] = b"#Fields:";

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// Of any length, and possibly cut off while it was written. Its first field is the time.
    Log,
    /// Small, with a header.
    List,
    /// Small, and read by position if it has no known header. The function recognizes a row of data.
    Positional(fn(&[String]) -> bool),
}

/// How a line is split into values.
#[derive(Clone, Copy)]
enum Syntax {
    Json,
    Delimited(Dialect),
    /// The dialect is the header's. CloudFront separates names with spaces, but values with tabs.
    W3c(Dialect),
    WebServer,
}

pub(crate) struct Table {
    pub(crate) context: Context,
    pub(crate) columns: Vec<Column>,
    pub(crate) positions: Positions,
    /// Empty if the file has none.
    pub(crate) header: Record,
    pub(crate) record: Record,
    kind: Kind,
    lines: Lines,
    syntax: Syntax,
    /// The current line is data that has not been returned.
    pending: bool,
}

/// A line above the header, and its number.
type Title = (u64, Vec<u8>);

impl Table {
    pub(crate) fn open(input: Input, columns: &[Column], kind: Kind) -> Result<Self, Error> {
        let bytes_max = if matches!(kind, Kind::Log) {
            u64::MAX
        } else {
            FILE_BYTES_MAX
        };
        let mut table = Self {
            context: input.context,
            columns: columns.to_vec(),
            positions: Vec::new(),
            header: Record::default(),
            record: Record::default(),
            kind,
            lines: Lines::new(input.stream, bytes_max)?,
            syntax: Syntax::Json,
            pending: false,
        };
        for (line, text) in table.find_start()? {
            if matches!(table.syntax, Syntax::W3c(_)) && text.starts_with(b"#") {
                continue;
            }
            let values = table.values_of(&text);
            if values.is_some_and(|values| values.has_number() && values.filled() == table.header.filled())
                && !text.starts_with(b"#")
                && !table.pending
            {
                return Err(Problem::BeforeHeader(table.lines.number).at(line));
            }
            table.context.tally(line, "skipped text above the table", text);
        }
        Ok(table)
    }

    pub(crate) fn next_row(&mut self) -> Result<Option<Row<'_>>, Error> {
        while std::mem::take(&mut self.pending) || self.lines.advance_to_content()? {
            let line = self.lines.number;
            self.record.clear();
            let is_data = match self.syntax {
                Syntax::W3c(_) if self.is_at_w3c_header() => self
                    .take_header()
                    .map(|()| false)
                    .map_err(|mismatch| mismatch.problem),
                _ if self.skip_comment() => Ok(false),
                Syntax::Delimited(dialect) => self.read_delimited(dialect),
                Syntax::W3c(dialect) => self.read_w3c(dialect),
                Syntax::WebServer => Ok(self.read_request()),
                Syntax::Json => self.read_json().map(|()| true),
            };
            match is_data {
                Ok(true) => return Ok(Some(Row { table: self, line })),
                Ok(false) => {}
                Err(problem) if self.is_torn(line, &problem) => {
                    self.context
                        .tally(line, "skipped the incomplete last line", &self.lines.text);
                }
                Err(problem) => return Err(problem.at(line)),
            }
        }
        self.context.finish();
        Ok(None)
    }

    /// Reads up to the header or the first row. If there is none, blames the line most like a header.
    fn find_start(&mut self) -> Result<Vec<Title>, Error> {
        let mut titles = Vec::new();
        let mut nearest: Option<(u64, Mismatch)> = None;
        while titles.len() < TITLE_LINES_MAX && self.lines.advance_to_content()? {
            match self.lines.text.trim_ascii() {
                [b'#', ..] if matches!(self.kind, Kind::Positional(_)) => continue,
                [b'['] | [b'[', b'{', ..] => return Err(Problem::JsonArray.at(self.lines.number)),
                [b'{'] => return Err(Problem::IndentedJson.at(self.lines.number)),
                [b'{', ..] => {
                    self.pending = true;
                    return Ok(titles);
                }
                _ => {}
            }
            let Err(mismatch) = self.take_header() else {
                return Ok(titles);
            };
            if self.start_by_position(&mut titles) || self.start_at_request()? {
                return Ok(titles);
            }
            if nearest
                .as_ref()
                .is_none_or(|(_, best)| mismatch.fields_found > best.fields_found)
            {
                nearest = Some((self.lines.number, mismatch));
            }
            titles.push((self.lines.number, self.lines.text.clone()));
        }
        Err(nearest.map_or(Problem::Empty.at(1), |(line, mismatch)| {
            self.blame(line, mismatch, &titles)
        }))
    }

    /// Offers no values as names of columns. Each row of a log has a time, and hardly a header has a number.
    fn blame(&self, line: u64, mismatch: Mismatch, titles: &[Title]) -> Error {
        let has_number = |text: &[u8]| {
            text.array_windows()
                .any(|pair: &[u8; 2]| pair.iter().all(u8::is_ascii_digit))
        };
        let is_headless = mismatch.fields_found < 2 && titles.iter().all(|(_, text)| has_number(text));
        if !(is_headless && matches!(self.kind, Kind::Log)) {
            return mismatch.problem.at(line);
        }
        let required = self.columns.iter().filter(|column| column.default.is_none());
        Problem::NoHeader(Vec::from_iter(required.map(|column| column.field)).join(", ")).at(1)
    }

    fn is_at_w3c_header(&self) -> bool {
        matches!(self.kind, Kind::Log) && self.lines.text.starts_with(W3C_HEADER)
    }

    /// Starts at the current line if it is a request in a web server's log.
    fn start_at_request(&mut self) -> Result<bool, Error> {
        let form = Request::parse(&String::from_utf8_lossy(&self.lines.text)).map(|request| request.form);
        let (Kind::Log, Some(form)) = (self.kind, form) else {
            return Ok(false);
        };
        let mut names = Record::default();
        for name in web_log::HEADER {
            names.push(name);
        }
        let taken = self.take_names(names);
        taken.map_err(|mismatch| in_form(form, mismatch).problem.at(self.lines.number))?;
        (self.syntax, self.pending) = (Syntax::WebServer, true);
        Ok(true)
    }

    /// Makes the current line the header, if it is one.
    fn take_header(&mut self) -> Result<(), Mismatch> {
        let is_w3c = self.is_at_w3c_header();
        let (text, mark) = (&self.lines.text, if is_w3c { W3C_HEADER } else { b"#" });
        let text = text.strip_prefix(mark).unwrap_or(text).to_vec();
        let mut nearest: Option<Mismatch> = None;
        for dialect in Dialect::candidates(&text) {
            let Some(names) = split_line(&text, dialect) else {
                continue;
            };
            let Err(mismatch) = self.take_names(names) else {
                self.syntax = if is_w3c {
                    Syntax::W3c(dialect)
                } else {
                    Syntax::Delimited(dialect)
                };
                return Ok(());
            };
            let mismatch = match is_w3c {
                true => in_form("in the W3C extended format, as of IIS or CloudFront", mismatch),
                false => mismatch,
            };
            // Names in `a, b` must not get a second chance as `a,` and `b`.
            let is_settled = mismatch.fields_found > 1;
            if nearest
                .as_ref()
                .is_none_or(|best| mismatch.fields_found > best.fields_found)
            {
                nearest = Some(mismatch);
            }
            if is_settled {
                break;
            }
        }
        Err(nearest.unwrap_or(Mismatch {
            fields_found: 0,
            problem: Problem::OpenQuote(1),
        }))
    }

    fn take_names(&mut self, header: Record) -> Result<(), Mismatch> {
        if header.len() > COLUMNS_MAX {
            return Err(Mismatch {
                fields_found: 0,
                problem: Problem::limit(COLUMNS_MAX, "columns"),
            });
        }
        let names = header.texts();
        self.positions = locate(&self.columns, &names, &self.context.options.columns)?;
        if std::mem::replace(&mut self.header, header).len() == 0 {
            self.warn_of_absent_columns(&names);
        }
        Ok(())
    }

    /// An optional field may be in the file under a name that is not known.
    fn warn_of_absent_columns(&self, names: &[String]) {
        let unused = names
            .iter()
            .enumerate()
            .filter(|(at, name)| !name.is_empty() && !is_used(&self.positions, *at));
        let unused = list(unused.map(|(_, name)| name));
        let warn = |message| self.context.warn(self.lines.number, message);
        for (Column { field, default, .. }, position) in self.columns.iter().zip(&self.positions) {
            if let (None, Some(default), false) = (position, default, unused.is_empty()) {
                warn(format!(
                    "no column {field}, so {default}; --column {field}=NAME reads it from one of {unused}"
                ));
            }
            for (_, wanted) in self.context.options.columns.iter().filter(|(to, _)| to == field) {
                // Zone files have an origin too, but a mapping for it is usually meant for the log.
                let applies = matches!(self.kind, Kind::Log) || *field != "origin";
                if applies && !names.iter().any(|name| fold(name) == fold(wanted)) {
                    warn(format!(
                        "--column names {}, which this file does not have",
                        excerpt(wanted)
                    ));
                }
            }
        }
    }

    /// Starts at the current line if it is data. A line of equal width above it is a header of unknown names.
    fn start_by_position(&mut self, titles: &mut Vec<Title>) -> bool {
        let Kind::Positional(is_data) = self.kind else {
            return false;
        };
        // With spaces as separators, many a title would pass for data.
        let mut dialects = Dialect::candidates(&self.lines.text)
            .into_iter()
            .filter(|d| d.separator != b' ');
        let Some((dialect, row)) = dialects.find_map(|dialect| {
            Some((
                dialect,
                split_line(&self.lines.text, dialect).filter(|row| is_data(&row.texts()))?,
            ))
        }) else {
            return false;
        };
        let above = titles.last().and_then(|(_, text)| split_line(text, dialect));
        if let Some(header) = above.filter(|above| above.filled() >= row.filled()) {
            self.header = header;
            if let Some((line, text)) = titles.pop() {
                self.context
                    .tally(line, "columns are read by position under this header", text);
            }
        }
        let names = self.header.texts();
        let position = |(index, column): (usize, &Column)| {
            Some(Position::new(
                index,
                names.get(index).and_then(|name| column.unit_in(name)),
            ))
        };
        self.positions = self.columns.iter().enumerate().map(position).collect();
        (self.syntax, self.pending) = (Syntax::Delimited(dialect), true);
        true
    }

    /// In a log, a full row that starts with `#` is data, unless the time is first: a key may be `#tag`.
    fn skip_comment(&self) -> bool {
        let text = &self.lines.text;
        if !text.trim_ascii_start().starts_with(b"#") {
            return false;
        }
        if self
            .values_of(text)
            .is_some_and(|values| values.len() == self.header.len())
        {
            if matches!(self.kind, Kind::Log) && self.positions[0].is_some_and(|time| time.index > 0) {
                return false;
            }
            self.context
                .tally(self.lines.number, "skipped a row that is commented out", text);
        }
        true
    }

    /// The values of a line of a delimited table.
    fn values_of(&self, text: &[u8]) -> Option<Record> {
        match self.syntax {
            Syntax::Delimited(dialect) => split_line(text, dialect),
            _ => None,
        }
    }

    fn read_request(&mut self) -> bool {
        let line = String::from_utf8_lossy(&self.lines.text);
        let Some(request) = Request::parse(&line) else {
            self.context.tally(
                self.lines.number,
                "skipped a line without an HTTP request",
                &self.lines.text,
            );
            return false;
        };
        request.write_to(&mut self.record);
        true
    }

    /// The format has quoted strings, but IIS writes a client's quotes as they come. No value spans lines.
    fn read_w3c(&mut self, dialect: Dialect) -> Result<bool, Problem> {
        let (text, line) = (&self.lines.text, self.lines.number);
        let dialect = if text.contains(&b'\t') {
            dialect.with_separator(b'\t')
        } else {
            dialect
        };
        let is_complete = matches!(self.record.split(text, b"", line, dialect), Ok(true));
        if !is_complete || self.record.len() < self.header.filled() {
            self.record.clear();
            self.record.split(text, b"", line, dialect.without_quotes())?;
        }
        self.holds_data()
    }

    fn read_json(&mut self) -> Result<(), Problem> {
        match self.record.split_json(&self.lines.text)? {
            names if names == self.header && names.len() > 0 => Ok(()),
            names => self.take_names(names).map_err(|mismatch| mismatch.problem),
        }
    }

    /// Returns whether the row holds data.
    fn read_delimited(&mut self, dialect: Dialect) -> Result<bool, Problem> {
        let first = self.lines.number;
        self.record.read(&mut self.lines, dialect)?;
        if self.lines.number > first {
            self.context.tally(
                first,
                "a quoted value spans several lines, which count as one row",
                "",
            );
        }
        self.holds_data()
    }

    /// Checks the width of the current row, unless it is empty or a header.
    fn holds_data(&mut self) -> Result<bool, Problem> {
        let filled = self.record.filled();
        if filled == 0 || self.record == self.header || self.may_be_header() && self.take_header().is_ok() {
            return Ok(false);
        }
        let expected = if self.header.len() == 0 {
            self.columns.len()
        } else {
            self.header.filled()
        };
        match self.record.len() < expected || filled > expected.max(self.header.len()) {
            true => Err(Problem::Width {
                found: self.record.len(),
                expected,
            }),
            false => Ok(true),
        }
    }

    /// A cheap test that nearly all rows of data fail.
    fn may_be_header(&self) -> bool {
        let first_field = self.positions[0].map_or(&[][..], |position| self.record.value(position.index));
        !first_field.iter().any(u8::is_ascii_digit) && !self.record.has_number()
    }

    fn is_torn(&self, line: u64, problem: &Problem) -> bool {
        let is_short = match problem {
            Problem::Width { found, expected } => found < expected,
            other => matches!(other, Problem::OpenQuote(_) | Problem::Json { .. }),
        };
        is_short && matches!(self.kind, Kind::Log) && self.lines.number == line && self.lines.end.is_empty()
    }
}

/// Names the form of a log that lacks only the origin, since none of its columns could be mapped to that.
fn in_form(form: &'static str, mut mismatch: Mismatch) -> Mismatch {
    if matches!(&mismatch.problem, Problem::MissingColumns { missing, .. } if missing == "origin") {
        mismatch.problem = Problem::NoOrigin(form);
    }
    mismatch
}

pub(crate) fn split_line(text: &[u8], dialect: Dialect) -> Option<Record> {
    let mut record = Record::default();
    record.split(text, b"", 0, dialect).ok()?.then_some(record)
}
