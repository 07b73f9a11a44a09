//! Users' text in messages, in spreadsheets and as names.

use std::borrow::Cow;

use crate::Problem;

const EXCERPT_CHARS: usize = 80;

/// The start of `text`, quoted and with control characters escaped.
pub fn excerpt(text: &str) -> String {
    match text.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{:?}...", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// An [`excerpt`] for a command line, in quotes only if it needs them.
pub fn as_argument(text: &str) -> String {
    let quoted = excerpt(text);
    let is_plain = |c: char| c.is_alphanumeric() || matches!(c, '.' | '_' | '-');
    match quoted.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) if inner.chars().all(is_plain) => inner.to_owned(),
        Some(inner) if !inner.contains('\'') => format!("'{inner}'"),
        _ => quoted,
    }
}

pub(crate) fn utf8(text: &[u8]) -> Result<&str, Problem> {
    str::from_utf8(text).map_err(|_| Problem::Encoding(excerpt(&String::from_utf8_lossy(text))))
}

/// `wanted` if it is among `names`, or else the only one that differs from it just in case.
pub fn find_name<'a>(names: impl Iterator<Item = &'a str> + Clone, wanted: &str) -> Option<&'a str> {
    names.clone().find(|name| *name == wanted).or_else(|| {
        let wanted = wanted.to_lowercase();
        let mut alike = names.filter(|name| name.to_lowercase() == wanted);
        alike.next().filter(|_| alike.next().is_none())
    })
}

/// Puts an apostrophe before a value that a spreadsheet would run as a formula. The reader removes it.
pub fn spreadsheet_text(value: &[u8]) -> Cow<'_, [u8]> {
    match is_formula(value) {
        true => [b"'", value].concat().into(),
        false => value.into(),
    }
}

/// The inverse of [`spreadsheet_text`].
pub(crate) fn without_apostrophe(value: &str) -> &str {
    value
        .strip_prefix('\'')
        .filter(|rest| is_formula(rest.as_bytes()))
        .unwrap_or(value)
}

/// Looks past apostrophes, so that a value that has its own keeps them on the way back.
fn is_formula(value: &[u8]) -> bool {
    let first = value
        .iter()
        .find(|byte| **byte != b'\'' && !byte.is_ascii_whitespace());
    matches!(first, Some(b'=' | b'+' | b'-' | b'@'))
}
