//! etcd's encoding of key ranges.

use std::borrow::Cow;

/// A half-open interval of keys.
#[derive(Debug, Clone)]
pub struct Interval<'a> {
    /// The first key.
    pub start: &'a [u8],
    end: Option<Cow<'a, [u8]>>,
}

impl<'a> Interval<'a> {
    /// The keys that a request's `key` and `range_end` select.
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        let end = match range_end {
            [] => Some([key, &[0]].concat().into()),
            [0] => None,
            end => Some(end.into()),
        };
        Self { start: key, end }
    }

    /// The first key beyond, if there is one.
    pub fn end(&self) -> Option<&[u8]> {
        self.end.as_deref()
    }

    /// Whether `key` comes before the end.
    pub fn ends_after(&self, key: &[u8]) -> bool {
        self.end().is_none_or(|end| key < end)
    }
}
