//! The memory that a message will take, found before it is decoded.
//!
//! An empty element of a list has two bytes on the wire and hundreds in memory, so elements are counted and
//! limited. A message that passes costs at most 32 MiB and ten times its size.

mod protobuf;
mod scanner;

pub use protobuf::{Schema, Shape};
pub(crate) use scanner::Scanner;
use tonic::Status;

/// The largest decoded element, in a vector that has just doubled.
const ELEMENT_BYTES: usize = 512;
/// A message is held as it was received, and as it is passed on.
const COPIES: usize = 2;
const ELEMENTS_MAX: usize = 1 << 16;
/// A message may have a further element for this many bytes.
const BYTES_PER_ELEMENT: usize = 64;

/// The size of a message.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Cost {
    /// Encoded bytes.
    pub bytes: usize,
    /// Elements of lists, at any depth.
    pub elements: usize,
}

/// A request would take too much memory for its size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the request is malformed, or its lists have more than {ELEMENTS_MAX} elements")]
pub struct TooManyElements;

impl From<TooManyElements> for Status {
    fn from(error: TooManyElements) -> Self {
        Self::invalid_argument(error.to_string())
    }
}

impl Cost {
    /// What to reserve for it.
    pub fn memory_bytes(self) -> usize {
        COPIES * self.bytes + ELEMENT_BYTES * self.elements
    }

    /// Applies the limit for requests.
    pub fn check(self) -> Result<Self, TooManyElements> {
        let is_allowed = self.elements <= ELEMENTS_MAX + self.bytes / BYTES_PER_ELEMENT;
        is_allowed.then_some(self).ok_or(TooManyElements)
    }
}
