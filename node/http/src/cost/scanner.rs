//! Finds the messages of a request's body, and their cost, without buffering them.

use super::protobuf::Counter;
use super::{Cost, Shape, TooManyElements};

/// A flag for compression, and the length.
const GRPC_PREFIX_BYTES: usize = 5;

pub(crate) struct Scanner {
    format: Format,
    /// Of the message that is incomplete.
    partial: Cost,
    longest_bytes: usize,
}

enum Format {
    Grpc(Grpc),
    Json(Json),
}

#[derive(Default)]
struct Grpc {
    shape: Option<Shape>,
    prefix: [u8; GRPC_PREFIX_BYTES],
    left_bytes: usize,
    counter: Option<Counter>,
}

#[derive(Default)]
struct Json {
    depth: usize,
    is_in_string: bool,
    is_escaped: bool,
}

impl Scanner {
    /// Messages without a shape must have no lists.
    pub(crate) fn grpc(shape: Option<Shape>) -> Self {
        Self::new(Format::Grpc(Grpc {
            shape,
            ..Grpc::default()
        }))
    }

    pub(crate) fn json() -> Self {
        Self::new(Format::Json(Json::default()))
    }

    fn new(format: Format) -> Self {
        Self {
            format,
            partial: Cost::default(),
            longest_bytes: 0,
        }
    }

    /// Returns the memory that `piece` adds.
    pub(crate) fn feed(&mut self, mut piece: &[u8]) -> Result<usize, TooManyElements> {
        let mut added = 0;
        while !piece.is_empty() {
            let (cost, is_complete) = match &mut self.format {
                Format::Grpc(grpc) => grpc.scan(piece, self.partial.bytes),
                Format::Json(json) => json.scan(piece),
            };
            piece = &piece[cost.bytes..];
            added += cost.memory_bytes();
            self.partial.bytes += cost.bytes;
            self.partial.elements += cost.elements;
            self.partial.check()?;
            if is_complete {
                self.longest_bytes = self.longest_bytes.max(std::mem::take(&mut self.partial).bytes);
            }
        }
        Ok(added)
    }

    pub(crate) fn is_within_message(&self) -> bool {
        self.partial.bytes > 0
    }

    /// What a stream holds once its complete messages are served. A decoder's buffer never shrinks.
    pub(crate) fn retained_bytes(&self) -> usize {
        self.longest_bytes + self.partial.memory_bytes()
    }
}

impl Grpc {
    /// Reads on from `offset` in a message. Returns the cost of what was read, and whether the message ends there.
    fn scan(&mut self, piece: &[u8], offset: usize) -> (Cost, bool) {
        if offset >= GRPC_PREFIX_BYTES {
            let bytes = piece.len().min(self.left_bytes);
            self.left_bytes -= bytes;
            let elements = self
                .counter
                .as_mut()
                .map_or(0, |counter| counter.feed(&piece[..bytes]));
            return (Cost { bytes, elements }, self.left_bytes == 0);
        }
        let bytes = piece.len().min(GRPC_PREFIX_BYTES - offset);
        self.prefix[offset..][..bytes].copy_from_slice(&piece[..bytes]);
        let [compressed, length @ ..] = self.prefix;
        self.left_bytes = u32::from_be_bytes(length) as usize;
        self.counter = self
            .shape
            .filter(|_| compressed == 0)
            .map(|shape| Counter::new(shape, self.left_bytes));
        (
            Cost { bytes, elements: 0 },
            offset + bytes == GRPC_PREFIX_BYTES && self.left_bytes == 0,
        )
    }
}

impl Json {
    /// As [`Grpc::scan`]. An object counts as two elements, since it is parsed into a B-tree.
    fn scan(&mut self, piece: &[u8]) -> (Cost, bool) {
        let mut elements = 0;
        for (byte, bytes) in piece.iter().zip(1..) {
            match byte {
                _ if self.is_escaped => self.is_escaped = false,
                b'"' => self.is_in_string = !self.is_in_string,
                _ if self.is_in_string => self.is_escaped = *byte == b'\\',
                b'{' | b'[' => (self.depth, elements) = (self.depth + 1, elements + 2),
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                b',' => elements += 1,
                _ => {}
            }
            if self.depth == 0 && !self.is_in_string {
                return (Cost { bytes, elements }, true);
            }
        }
        (
            Cost {
                bytes: piece.len(),
                elements,
            },
            false,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_however_the_body_is_cut() {
        let (json, grpc) = (
            br#"{"a":"{,\"\\","b":[1,2]} {}"#,
            b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x01z",
        );
        for size in 1..30 {
            for (mut scanner, body, elements, longest) in [
                (Scanner::json(), &json[..], 8, 24),
                (Scanner::grpc(None), &grpc[..], 0, 8),
            ] {
                let added: usize = body.chunks(size).map(|piece| scanner.feed(piece).unwrap()).sum();
                assert_eq!(
                    added,
                    Cost {
                        bytes: body.len(),
                        elements
                    }
                    .memory_bytes()
                );
                assert_eq!(scanner.retained_bytes(), longest);
            }
        }
    }
}
