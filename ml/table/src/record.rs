//! Splits lines into values: delimited text with RFC 4180 quoting, or one JSON object.
//!
//! The `csv` crate is not used for reading because it accepts any quoting: two stray quotes merge all rows
//! between them without an error. Nor can it trim unquoted values alone. The tests read what it writes.

use serde_json::{Map, Value};

use crate::Problem;
use crate::lines::{LINE_BYTES_MAX, Lines};

#[derive(Clone, Copy)]
pub(crate) struct Dialect {
    /// A space stands for any run of spaces.
    pub(crate) separator: u8,
    quote: u8,
    /// Spaces around an unquoted value belong to it.
    keeps_spaces: bool,
}

impl Dialect {
    /// The dialects that a header may be in, likeliest first.
    pub(crate) fn candidates(line: &[u8]) -> [Self; 5] {
        let quote = if line.starts_with(b"'") { b'\'' } else { b'"' };
        b",\t;| ".map(|separator| Self {
            separator,
            quote,
            keeps_spaces: false,
        })
    }

    pub(crate) fn keeping_spaces(self) -> Self {
        Self {
            keeps_spaces: true,
            ..self
        }
    }

    pub(crate) fn with_separator(self, separator: u8) -> Self {
        Self { separator, ..self }
    }

    pub(crate) fn without_quotes(self) -> Self {
        // No line holds this byte.
        Self { quote: b'\n', ..self }
    }

    fn skip_blanks(self, mut text: &[u8]) -> &[u8] {
        while let [first, rest @ ..] = text
            && (*first == b' ' || *first == b'\t' && self.separator != b'\t')
        {
            text = rest;
        }
        text
    }
}

/// The values of a row, in buffers that the next row reuses.
#[derive(Default, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    bytes: Vec<u8>,
    ends: Vec<usize>,
    in_quotes: bool,
    /// Spaces around an unquoted value were kept.
    is_padded: bool,
}

impl Record {
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.in_quotes = false;
        self.is_padded = false;
    }

    pub(crate) fn is_padded(&self) -> bool {
        self.is_padded
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The number of values up to the last that is not empty.
    pub(crate) fn filled(&self) -> usize {
        (0..self.len())
            .rfind(|index| !self.value(*index).is_empty())
            .map_or(0, |last| last + 1)
    }

    /// Empty beyond the last value.
    pub(crate) fn value(&self, index: usize) -> &[u8] {
        match self.ends.get(index) {
            Some(&end) if index == 0 => &self.bytes[..end],
            Some(&end) => &self.bytes[self.ends[index - 1]..end],
            None => &[],
        }
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        (0..self.len())
            .map(|index| String::from_utf8_lossy(self.value(index)).trim().to_owned())
            .collect()
    }

    pub(crate) fn has_number(&self) -> bool {
        (0..self.len()).any(|index| self.value(index).first().is_some_and(u8::is_ascii_digit))
    }

    /// Reads the row that begins at the current line.
    pub(crate) fn read(&mut self, lines: &mut Lines, dialect: Dialect) -> Result<(), Problem> {
        while lines.text.len() <= LINE_BYTES_MAX {
            if self.split(&lines.text, lines.end, lines.number, dialect)? {
                return Ok(());
            }
            if lines.end.is_empty() || !lines.advance().map_err(|error| error.problem)? {
                return Err(Problem::OpenQuote(self.len() + 1));
            }
        }
        Err(Problem::LongLine)
    }

    /// Adds a line, and returns whether the row is complete. If not, a quoted value continues after `end`.
    pub(crate) fn split(
        &mut self,
        mut rest: &[u8],
        end: &[u8],
        line: u64,
        dialect: Dialect,
    ) -> Result<bool, Problem> {
        loop {
            if !self.in_quotes {
                let trimmed = dialect.skip_blanks(rest);
                let is_quoted = trimmed.first() == Some(&dialect.quote);
                if is_quoted || !dialect.keeps_spaces {
                    rest = trimmed;
                }
                if !is_quoted {
                    let length = memchr::memchr(dialect.separator, rest).unwrap_or(rest.len());
                    let value = &rest[..length];
                    self.is_padded |= dialect.keeps_spaces && value.trim_ascii().len() < length;
                    self.push(if dialect.keeps_spaces {
                        value
                    } else {
                        value.trim_ascii_end()
                    });
                    match rest.get(length + 1..) {
                        Some(next) => rest = next,
                        None => return Ok(true),
                    }
                    continue;
                }
                (self.in_quotes, rest) = (true, &rest[1..]);
            }
            if self.bytes.len() + self.len() > LINE_BYTES_MAX {
                return Err(Problem::OpenQuote(self.len() + 1));
            }
            let Some(after) = self.take_quoted(rest, dialect.quote) else {
                self.bytes.extend_from_slice(end);
                return Ok(false);
            };
            rest = match dialect.skip_blanks(after) {
                [] => return Ok(true),
                [first, next @ ..] if *first == dialect.separator => next,
                next if after[0] == dialect.separator => next,
                _ => {
                    return Err(Problem::StrayQuote {
                        column: self.len(),
                        end: line,
                    });
                }
            };
        }
    }

    /// Returns what follows the closing quote, if the line has one.
    fn take_quoted<'a>(&mut self, mut rest: &'a [u8], quote: u8) -> Option<&'a [u8]> {
        while let Some(at) = memchr::memchr(quote, rest) {
            if rest.get(at + 1) != Some(&quote) {
                self.push(&rest[..at]);
                self.in_quotes = false;
                return Some(&rest[at + 1..]);
            }
            self.bytes.extend_from_slice(&rest[..=at]);
            rest = &rest[at + 2..];
        }
        self.bytes.extend_from_slice(rest);
        None
    }

    /// Takes the values of a JSON object and returns their names. Nested names are joined with dots.
    pub(crate) fn split_json(&mut self, line: &[u8]) -> Result<Record, Problem> {
        let object = serde_json::from_slice(line).map_err(|error| Problem::json(&error))?;
        let mut names = Record::default();
        self.flatten("", &object, &mut names)?;
        Ok(names)
    }

    fn flatten(
        &mut self,
        prefix: &str,
        object: &Map<String, Value>,
        names: &mut Record,
    ) -> Result<(), Problem> {
        for (name, value) in object {
            match value {
                Value::Object(inner) if !inner.is_empty() => {
                    self.flatten(&format!("{prefix}{name}."), inner, names)?;
                    continue;
                }
                Value::Null => self.push(b""),
                Value::String(text) => self.push(text.as_bytes()),
                other => self.push(other.to_string().as_bytes()),
            }
            names.bytes.extend_from_slice(prefix.as_bytes());
            names.push(name.as_bytes());
            if names.bytes.len() > LINE_BYTES_MAX {
                return Err(Problem::limit(LINE_BYTES_MAX, "bytes of field names"));
            }
        }
        Ok(())
    }

    pub(crate) fn push(&mut self, value: &[u8]) {
        self.bytes.extend_from_slice(value);
        self.ends.push(self.bytes.len());
    }
}
