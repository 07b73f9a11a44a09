//! A row's values by field, with errors that name line and column.

use crate::columns::{Position, Second};
use crate::table::Table;
use crate::text::without_apostrophe;
use crate::{Error, Problem, excerpt};

const NAME_BYTES_MAX: usize = 1_024;

#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    pub(crate) table: &'a Table,
    pub(crate) line: u64,
}

/// One value. That of an absent column is empty.
#[derive(Clone, Copy)]
pub(crate) struct Cell<'a> {
    row: Row<'a>,
    position: Option<Position>,
}

impl<'a> Row<'a> {
    /// The values in the order of the format's columns.
    pub(crate) fn fields<const N: usize>(self) -> [Cell<'a>; N] {
        std::array::from_fn(|field| Cell {
            row: self,
            position: self.table.positions.get(field).copied().flatten(),
        })
    }

    pub(crate) fn at(self, position: Position) -> Cell<'a> {
        Cell {
            row: self,
            position: Some(position),
        }
    }
}

impl<'a> Cell<'a> {
    pub(crate) fn is_present(self) -> bool {
        self.position.is_some()
    }

    /// The unit in the column's name.
    pub(crate) fn unit(self) -> Option<u64> {
        self.position?.unit
    }

    /// The field's [second](Second) column, and whether its name fits as well.
    pub(crate) fn second(self) -> Option<(Self, bool)> {
        let Second { index, is_tie } = self.position?.second?;
        Some((self.row.at(Position::new(index, None)), is_tie))
    }

    /// The error for two columns that fit the field equally well.
    pub(crate) fn ambiguous_with(self, other: Self, field: &'static str) -> Error {
        let [one, other] = [self, other].map(|cell| format!("\"{}\"", cell.column().unwrap_or_default()));
        Problem::AmbiguousColumn { field, one, other }.at(self.row.line)
    }

    /// The value, with any spaces that were inside quotes.
    pub(crate) fn text(self) -> Result<&'a str, Error> {
        let text = std::str::from_utf8(self.bytes()).map(without_apostrophe);
        text.map_err(|_| self.error(Problem::Encoding(excerpt(&String::from_utf8_lossy(self.bytes())))))
    }

    pub(crate) fn parse<T>(self, parse: impl FnOnce(&'a str) -> Result<T, Problem>) -> Result<T, Error> {
        let is_padding = |c: char| c.is_whitespace() || matches!(c, '\0' | '\u{200b}');
        parse(self.text()?.trim_matches(is_padding)).map_err(|problem| self.error(problem))
    }

    pub(crate) fn name_or_empty(self) -> Result<&'a str, Error> {
        self.parse(|name| match name.len() {
            ..=NAME_BYTES_MAX => Ok(name),
            _ => Err(Problem::limit(NAME_BYTES_MAX, "bytes in a name")),
        })
    }

    pub(crate) fn name(self) -> Result<&'a str, Error> {
        match self.name_or_empty()? {
            "" => Err(self.error(Problem::EmptyValue)),
            name if name.contains(char::is_control) => {
                Err(self.error(Problem::value(name, "a name: it contains control characters")))
            }
            name => Ok(name),
        }
    }

    /// Warns of this value, if the file has the column.
    pub(crate) fn warn(self, message: &'static str) {
        if self.is_present() {
            self.row.table.context.tally(self.row.line, message, self.bytes());
        }
    }

    /// Warns of something that this value shows about the whole file.
    pub(crate) fn warn_once(self, message: impl std::fmt::Display) {
        self.row.table.context.warn(self.row.line, message);
    }

    pub(crate) fn error(self, problem: Problem) -> Error {
        Error {
            line: self.row.line,
            column: self.column(),
            problem,
        }
    }

    fn column(self) -> Option<String> {
        self.position.map(
            |Position { index, .. }| match self.row.table.header.value(index) {
                [] => format!("column {}", index + 1),
                name => excerpt(&String::from_utf8_lossy(name))
                    .trim_matches('"')
                    .to_owned(),
            },
        )
    }

    fn bytes(self) -> &'a [u8] {
        self.position
            .map_or(&[], |position| self.row.table.record.value(position.index))
    }
}
