//! The objects of a JSON array, one at a time, so that only the length of a line is limited.
//!
//! This finds where each object ends. Its caller validates the text.

use crate::lines::Lines;
use crate::{Error, Problem};

/// The position in an array, whose opening bracket is in the current line.
pub(super) struct Array {
    /// The next byte of that line.
    at: usize,
    expected: Expected,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Opening,
    FirstObject,
    Object,
    Comma,
    End,
}

impl Array {
    pub(super) fn new() -> Self {
        Self {
            at: 0,
            expected: Expected::Opening,
        }
    }

    /// The first line of the next object, and its text without line breaks and indentation.
    pub(super) fn next(
        &mut self,
        lines: &mut Lines,
        bytes_max: usize,
    ) -> Result<Option<(u64, Vec<u8>)>, Error> {
        while let Some(byte) = self.peek(lines)? {
            self.expected = match (self.expected, byte) {
                (Expected::Opening, b'[') => Expected::FirstObject,
                (Expected::FirstObject | Expected::Object, b'{') => {
                    self.expected = Expected::Comma;
                    return Ok(Some((lines.number, self.object(lines, bytes_max)?)));
                }
                (Expected::Comma, b',') => Expected::Object,
                (Expected::FirstObject | Expected::Comma, b']') => Expected::End,
                (Expected::Comma, _) => return Err(self.invalid(lines, "expected `,` or `]`")),
                (Expected::End, _) => return Err(self.invalid(lines, "text follows the array")),
                _ => return Err(self.invalid(lines, "expected an object")),
            };
            self.at += 1;
        }
        match self.expected {
            Expected::End => Ok(None),
            _ => Err(self.invalid(lines, "the array is never closed")),
        }
    }

    fn object(&mut self, lines: &mut Lines, bytes_max: usize) -> Result<Vec<u8>, Error> {
        let (mut text, mut depth) = (Vec::new(), 0_usize);
        while self.peek(lines)?.is_some() {
            let rest = lines.text[self.at..].trim_ascii_end();
            let (mut is_quoted, mut is_escaped) = (false, false);
            let end = rest.iter().position(|byte| {
                match (is_quoted, std::mem::take(&mut is_escaped), byte) {
                    (true, false, b'\\') => is_escaped = true,
                    (_, false, b'"') => is_quoted = !is_quoted,
                    (false, _, b'{') => depth += 1,
                    (false, _, b'}') => depth -= 1,
                    _ => {}
                }
                depth == 0
            });
            let taken = &rest[..end.map_or(rest.len(), |end| end + 1)];
            // Joined lines must not turn two numbers into one.
            if text.last().is_some_and(u8::is_ascii_alphanumeric) && taken[0] != b'}' {
                text.push(b' ');
            }
            text.extend_from_slice(taken);
            self.at += taken.len();
            if end.is_some() {
                return Ok(text);
            } else if is_quoted {
                return Err(self.invalid(lines, "a string is not closed within its line"));
            } else if text.len() > bytes_max {
                return Err(Problem::limit(bytes_max, "bytes in one object").at(lines.number));
            }
        }
        Err(self.invalid(lines, "the object is never closed"))
    }

    /// Skips white space and line ends.
    fn peek(&mut self, lines: &mut Lines) -> Result<Option<u8>, Error> {
        loop {
            let rest = lines.text[self.at..].trim_ascii_start();
            self.at = lines.text.len() - rest.len();
            if let Some(byte) = rest.first() {
                return Ok(Some(*byte));
            }
            self.at = 0;
            if !lines.advance_to_content()? {
                return Ok(None);
            }
        }
    }

    fn invalid(&self, lines: &Lines, cause: &str) -> Error {
        let (column, cause) = (self.at + 1, cause.to_owned());
        Problem::Json { column, cause }.at(lines.number)
    }
}
