//! The keys that a request selects.

use bytes::Bytes;
use client::{KeyRange, TokenError};

use crate::error::InvalidRequest;

/// Rejects the empty key.
pub(crate) fn key(key: &Bytes) -> Result<Bytes, InvalidRequest> {
    match key.is_empty() {
        true => Err(InvalidRequest::Missing("key")),
        false => Ok(key.clone()),
    }
}

/// The keys that begin with `prefix` and lie in `[start, end)`. An empty argument restricts nothing.
pub(crate) fn select(prefix: &Bytes, start: &Bytes, end: &Bytes) -> Result<KeyRange, InvalidRequest> {
    if !end.is_empty() && start > end {
        return Err(InvalidRequest::ReversedRange);
    }
    let mut range = KeyRange::prefix(prefix.clone());
    range.start = range.start.max(start.clone());
    if range.end.is_empty() || !end.is_empty() && *end < range.end {
        range.end = end.clone();
    }
    match range.contains(&range.start) {
        true => Ok(range),
        false => Err(InvalidRequest::EmptyRange),
    }
}

/// Like [`select`], but it may select no key. The empty range lies at the caller's keys, so it involves no other shard.
pub(crate) fn select_or_empty(
    prefix: &Bytes,
    start: &Bytes,
    end: &Bytes,
) -> Result<KeyRange, InvalidRequest> {
    let at = if prefix.is_empty() { start } else { prefix };
    match select(prefix, start, end) {
        Err(InvalidRequest::EmptyRange) => Ok(KeyRange::of(at.clone()..at.clone())),
        selected => selected,
    }
}

/// Like [`select`], but it may select no key, and `whole` supplies the bounds that the arguments leave open.
pub(crate) fn select_within(
    whole: KeyRange,
    prefix: &Bytes,
    start: &Bytes,
    end: &Bytes,
) -> Result<KeyRange, InvalidRequest> {
    let mut range = match select(prefix, start, end) {
        Err(InvalidRequest::EmptyRange) => return Ok(KeyRange::of("\0".."\0")),
        selected => selected?,
    };
    if range.start.is_empty() {
        range.start = whole.start;
    }
    if prefix.is_empty() && end.is_empty() {
        range.end = whole.end;
    }
    if !range.end.is_empty() && range.start > range.end {
        return Err(TokenError::OutOfRange.into());
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(prop::sample::select(vec![0_u8, 1, 255]), 0..3).prop_map(Bytes::from)
    }

    #[test]
    fn open_bounds_default_and_a_selection_may_be_empty() {
        for (arguments, expected) in [
            (["", "", ""], Ok("c".."f")),
            (["", "d", ""], Ok("d".."f")),
            (["", "", "e"], Ok("c".."e")),
            (["d", "", ""], Ok("d".."e")),
            (["a", "b", ""], Ok("\0".."\0")),
            (
                ["", "g", ""],
                Err(InvalidRequest::Snapshot(TokenError::OutOfRange)),
            ),
            (["", "e", "d"], Err(InvalidRequest::ReversedRange)),
        ] {
            let [prefix, start, end] = arguments.map(Bytes::from);
            let selected = select_within(KeyRange::of("c".."f"), &prefix, &start, &end);
            assert_eq!(selected, expected.map(KeyRange::of), "{arguments:?}");
        }
    }

    proptest! {
        #[test]
        fn all_three_conditions_apply(prefix in bytes(), start in bytes(), end in bytes(), key in bytes()) {
            let expected = key.starts_with(&prefix) && key >= start && (end.is_empty() || key < end);
            let selected = select(&prefix, &start, &end).is_ok_and(|range| range.contains(&key));
            prop_assert_eq!(selected, expected);
        }
    }
}
