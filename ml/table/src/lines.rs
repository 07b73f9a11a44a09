//! Numbered lines of bounded length, ended by LF, CR LF or CR.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use crate::input::{Stream, decode};
use crate::{Error, Problem};

pub(crate) const LINE_BYTES_MAX: usize = 1 << 20;
const BUFFER_BYTES: usize = 64 << 10;
const BOM: &[u8] = "\u{feff}".as_bytes();

pub(crate) struct Lines {
    stream: BufReader<Stream>,
    read_bytes: u64,
    bytes_max: u64,
    cuts_long_lines: bool,
    /// The current line, without its end.
    pub(crate) text: Vec<u8>,
    /// Empty if the file ends within the line.
    pub(crate) end: &'static [u8],
    pub(crate) number: u64,
    /// The text is a piece of over [`LINE_BYTES_MAX`] bytes, and the next continues its line.
    pub(crate) is_cut: bool,
    /// The bytes of the line in earlier pieces.
    pub(crate) offset: usize,
}

impl Lines {
    pub(crate) fn new(stream: Stream, bytes_max: u64) -> Result<Self, Error> {
        let stream = BufReader::with_capacity(BUFFER_BYTES, decode(stream).map_err(|problem| problem.at(1))?);
        Ok(Self {
            stream,
            read_bytes: 0,
            bytes_max,
            cuts_long_lines: false,
            text: Vec::new(),
            end: b"",
            number: 0,
            is_cut: false,
            offset: 0,
        })
    }

    /// Yields a long line in pieces, instead of refusing it.
    pub(crate) fn in_pieces(self) -> Self {
        Self {
            cuts_long_lines: true,
            ..self
        }
    }

    /// The current line and up to `bytes_max` after it, which will be read again.
    pub(crate) fn look_ahead(&mut self, bytes_max: u64) -> Result<Vec<u8>, Error> {
        let (mut ahead, empty) = (Vec::new(), BufReader::new(Box::new(io::empty()) as Stream));
        let read = self.stream.by_ref().take(bytes_max).read_to_end(&mut ahead);
        read.map_err(|error| Problem::Io(error).at(self.number))?;
        let seen = [&self.text[..], self.end, &ahead].concat();
        let rest = std::mem::replace(&mut self.stream, empty);
        self.stream = BufReader::with_capacity(BUFFER_BYTES, Box::new(Cursor::new(ahead).chain(rest)));
        Ok(seen)
    }

    /// Moves to the next line, and returns whether there is one.
    pub(crate) fn advance(&mut self) -> Result<bool, Error> {
        match std::mem::take(&mut self.is_cut) {
            true => self.offset += self.text.len(),
            false => (self.number, self.offset) = (self.number + 1, 0),
        }
        self.read().map_err(|problem| problem.at(self.number))?;
        Ok(!self.text.is_empty() || !self.end.is_empty())
    }

    /// Moves to the next line that is neither blank nor a Markdown code fence.
    pub(crate) fn advance_to_content(&mut self) -> Result<bool, Error> {
        while self.advance()? {
            // Files joined with `cat` have byte order marks on later lines too.
            if self.text.starts_with(BOM) {
                self.text.drain(..BOM.len());
            }
            let text = self.text.trim_ascii();
            let fence = text
                .strip_prefix(b"```")
                .is_some_and(|rest| rest.iter().all(u8::is_ascii_lowercase));
            if !text.is_empty() && !fence {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read(&mut self) -> Result<(), Problem> {
        self.text.clear();
        self.end = b"";
        while self.end.is_empty() && !self.is_cut {
            let buffer = self.stream.fill_buf()?;
            if buffer.is_empty() {
                break;
            }
            let length = memchr::memchr2(b'\n', b'\r', buffer).unwrap_or(buffer.len());
            self.text.extend_from_slice(&buffer[..length]);
            self.end = match buffer.get(length) {
                Some(b'\n') => b"\n",
                Some(_) => b"\r",
                None => b"",
            };
            self.stream.consume(length + self.end.len());
            if self.text.len() > LINE_BYTES_MAX {
                if !self.cuts_long_lines {
                    return Err(Problem::LongLine);
                }
                self.is_cut = self.end.is_empty();
            }
        }
        if self.end == b"\r" && self.stream.fill_buf()?.starts_with(b"\n") {
            self.stream.consume(1);
            self.end = b"\r\n";
        }
        self.read_bytes += (self.text.len() + self.end.len()) as u64;
        match self.read_bytes > self.bytes_max {
            true => Err(Problem::Limit {
                limit: self.bytes_max,
                what: "bytes in this file",
            }),
            false => Ok(()),
        }
    }
}
