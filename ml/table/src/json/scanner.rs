//! A streaming JSON scanner, which finds where values end without parsing them.
//!
//! It holds one piece of a line. The caller validates the values that it copies; skipped ones need only be
//! balanced.

use crate::lines::Lines;
use crate::{Error, Problem};

/// Fits the largest value of any cluster, with every byte written as `\u0000`.
const VALUE_BYTES_MAX: usize = 288 << 20;

/// A position in the current line and those after it.
pub(super) struct Scanner {
    lines: Lines,
    /// The next byte of the current piece.
    at: usize,
}

/// An object or array that the scanner is in.
pub(super) struct Container {
    is_object: bool,
    is_at_start: bool,
}

/// What is open within a value.
#[derive(Default)]
struct Nesting {
    depth: usize,
    is_quoted: bool,
    is_escaped: bool,
}

impl Scanner {
    pub(super) fn new(lines: Lines) -> Self {
        Self { lines, at: 0 }
    }

    pub(super) fn line(&self) -> u64 {
        self.lines.number
    }

    /// The next byte after white space and line ends.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, Error> {
        loop {
            let rest = self.lines.text[self.at..].trim_ascii_start();
            self.at = self.lines.text.len() - rest.len();
            if let Some(byte) = rest.first() {
                return Ok(Some(*byte));
            }
            self.at = 0;
            if !self.lines.advance_to_content()? {
                return Ok(None);
            }
        }
    }

    /// Enters the next value if it is an object or an array.
    pub(super) fn enter(&mut self) -> Result<Option<Container>, Error> {
        let Some(opening @ (b'{' | b'[')) = self.peek()? else {
            return Ok(None);
        };
        self.at += 1;
        Ok(Some(Container {
            is_object: opening == b'{',
            is_at_start: true,
        }))
    }

    /// Moves to the next value of `container`, or leaves it and returns false. In an object, it sets `name`.
    pub(super) fn next_in(&mut self, container: &mut Container, name: &mut String) -> Result<bool, Error> {
        let (closing, expected, unclosed) = match container.is_object {
            true => (b'}', "expected `,` or `}`", "the object is never closed"),
            false => (b']', "expected `,` or `]`", "the array is never closed"),
        };
        match (self.peek()?, std::mem::take(&mut container.is_at_start)) {
            (None, _) => return Err(self.invalid(unclosed)),
            (Some(byte), _) if byte == closing => {
                self.at += 1;
                return Ok(false);
            }
            (_, true) => {}
            (Some(b','), false) => self.at += 1,
            (_, false) => return Err(self.invalid(expected)),
        }
        if container.is_object {
            *name = self.name()?;
        }
        Ok(true)
    }

    /// Replaces `text` with the next value, without line breaks and indentation.
    pub(super) fn copy(&mut self, text: &mut Vec<u8>) -> Result<(), Error> {
        text.clear();
        self.value(Some(text))
    }

    pub(super) fn skip(&mut self) -> Result<(), Error> {
        self.value(None)
    }

    pub(super) fn invalid(&self, cause: &str) -> Error {
        let (column, cause) = (self.lines.offset + self.at + 1, cause.to_owned());
        Problem::Json { column, cause }.at(self.line())
    }

    fn name(&mut self) -> Result<String, Error> {
        let mut quoted = Vec::new();
        if self.peek()? == Some(b'"') {
            self.copy(&mut quoted)?;
        }
        let name = serde_json::from_slice(&quoted).map_err(|_| self.invalid("expected a name in quotes"))?;
        if self.peek()? != Some(b':') {
            return Err(self.invalid("expected `:`"));
        }
        self.at += 1;
        Ok(name)
    }

    fn value(&mut self, mut copy: Option<&mut Vec<u8>>) -> Result<(), Error> {
        if matches!(self.peek()?, None | Some(b',' | b']' | b'}')) {
            return Err(self.invalid("expected a value"));
        }
        let (line, column) = (self.line(), self.lines.offset + self.at + 1);
        let mut nesting = Nesting::default();
        loop {
            let rest = match self.lines.is_cut {
                true => &self.lines.text[self.at..],
                false => self.lines.text[self.at..].trim_ascii_end(),
            };
            let end = nesting.end_in(rest);
            let taken = &rest[..end.unwrap_or(rest.len())];
            let last = taken.last().copied();
            if let Some(text) = &mut copy {
                text.extend_from_slice(taken);
                if text.len() > VALUE_BYTES_MAX {
                    return Err(Problem::limit(VALUE_BYTES_MAX, "bytes in one object").at(line));
                }
            }
            self.at += taken.len();
            if end.is_some() {
                return Ok(());
            } else if self.lines.is_cut {
                self.at = 0;
                self.lines.advance()?;
                continue;
            } else if nesting.is_quoted {
                return Err(self.invalid("a string is not closed within its line"));
            } else if nesting.depth == 0 {
                return Ok(());
            }
            match (last, self.peek()?, &mut copy) {
                (Some(b':' | b',' | b'[') | None, Some(_), _) => {}
                // A truncated row of JSON Lines must not swallow the rest of the file.
                (_, None | Some(b'{'), _) => {
                    let cause = "the object is never closed".to_owned();
                    return Err(Problem::Json { column, cause }.at(line));
                }
                // Joined lines must not turn two numbers into one.
                (Some(last), Some(next), Some(text)) if last.is_ascii_alphanumeric() && next != b'}' => {
                    text.push(b' ');
                }
                _ => {}
            }
        }
    }
}

impl Container {
    pub(super) fn is_object(&self) -> bool {
        self.is_object
    }
}

impl Nesting {
    /// Continues the value with `text`, and returns the length of its rest if it ends there.
    fn end_in(&mut self, text: &[u8]) -> Option<usize> {
        let mut at = 0;
        while at < text.len() {
            if std::mem::take(&mut self.is_escaped) {
                at += 1;
                continue;
            }
            if self.is_quoted {
                at += memchr::memchr2(b'"', b'\\', &text[at..])?;
            }
            let byte = text[at];
            match byte {
                b'\\' => self.is_escaped = self.is_quoted,
                b'"' => self.is_quoted = !self.is_quoted,
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' | b',' | b' ' | b'\t' if self.depth == 0 => return Some(at),
                b'}' | b']' => self.depth -= 1,
                _ => {}
            }
            at += 1;
            if self.depth == 0 && !self.is_quoted && matches!(byte, b'"' | b'}' | b']') {
                return Some(at);
            }
        }
        None
    }
}
