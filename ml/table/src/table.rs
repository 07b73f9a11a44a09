//! The table reader: finds the header, then yields the rows that hold data.
//!
//! The header is the first line that names all required fields under some separator, so the separator is
//! never guessed from data. A later header replaces it, as in files joined with `cat`.

use crate::columns::{Column, Mismatch, Position, Positions, fold, is_used, list, locate};
use crate::input::{Context, FILE_BYTES_MAX};
use crate::lines::Lines;
use crate::record::{Dialect, Record};
use crate::row::Row;
use crate::{Error, Input, Problem, excerpt};

pub(crate) const TITLE_LINES_MAX: usize = 100;
pub(crate) const COLUMNS_MAX: usize = 2_048;

#[derive(Clone, Copy)]
pub(crate) enum Kind {
    /// Of any length, and possibly cut off while it was written. Its first field is the time.
    Log,
    /// Small, with a header.
    List,
    /// Small, and read by position if it has no known header. The function recognizes a row of data.
    Positional(fn(&[String]) -> bool),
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
    /// `None` for JSON Lines.
    dialect: Option<Dialect>,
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
            dialect: None,
            pending: false,
        };
        for (line, text) in table.find_start()? {
            let values = table.dialect.and_then(|dialect| split_line(&text, dialect));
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
            let is_data = match self.dialect {
                _ if self.skip_comment() => Ok(false),
                Some(dialect) => self.read_delimited(dialect),
                None => self.read_json().map(|()| true),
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
                [b'{', ..] => {
                    self.pending = true;
                    return Ok(titles);
                }
                _ => {}
            }
            let Err(mismatch) = self.take_header() else {
                return Ok(titles);
            };
            if self.start_by_position(&mut titles) {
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
        Err(nearest.map_or(Problem::Empty.at(1), |(line, mismatch)| mismatch.problem.at(line)))
    }

    /// Makes the current line the header, if it is one.
    fn take_header(&mut self) -> Result<(), Mismatch> {
        let text = self
            .lines
            .text
            .strip_prefix(b"#")
            .unwrap_or(&self.lines.text)
            .to_vec();
        let mut nearest: Option<Mismatch> = None;
        for dialect in Dialect::candidates(&text) {
            let Some(names) = split_line(&text, dialect) else {
                continue;
            };
            let Err(mismatch) = self.take_names(names) else {
                self.dialect = Some(dialect);
                return Ok(());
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
            Some(Position {
                index,
                unit: names.get(index).and_then(|name| column.unit_in(name)),
            })
        };
        self.positions = self.columns.iter().enumerate().map(position).collect();
        (self.dialect, self.pending) = (Some(dialect), true);
        true
    }

    /// In a log, a full row that starts with `#` is data, unless the time is first: a key may be `#tag`.
    fn skip_comment(&self) -> bool {
        let text = &self.lines.text;
        if !text.trim_ascii_start().starts_with(b"#") {
            return false;
        }
        let values = self.dialect.and_then(|dialect| split_line(text, dialect));
        if values.is_some_and(|values| values.len() == self.header.len()) {
            if matches!(self.kind, Kind::Log) && self.positions[0].is_some_and(|time| time.index > 0) {
                return false;
            }
            self.context
                .tally(self.lines.number, "skipped a row that is commented out", text);
        }
        true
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

pub(crate) fn split_line(text: &[u8], dialect: Dialect) -> Option<Record> {
    let mut record = Record::default();
    record.split(text, b"", 0, dialect).ok()?.then_some(record)
}
