//! Split keys: one key per line, with the escapes that the program prints.
//!
//! Any bytes can be a key, so a line is not split or trimmed. What looks unintended gets a warning.

use crate::columns::fold;
use crate::input::{Context, FILE_BYTES_MAX};
use crate::lines::Lines;
use crate::{Error, Input, Problem};

/// Bounds memory. The caller applies the lower limit of a cluster.
const LINES_MAX: usize = 1_000_000;

/// The keys with their lines, in the file's order.
pub fn read_split_keys(input: Input) -> Result<Vec<(u64, Vec<u8>)>, Error> {
    let (mut lines, context) = (Lines::new(input.stream, FILE_BYTES_MAX)?, input.context);
    let mut keys = Vec::new();
    while lines.advance_to_content()? {
        if keys.len() == LINES_MAX {
            return Err(Problem::limit(LINES_MAX, "lines").at(lines.number));
        }
        keys.push((lines.number, lines.text.clone()));
    }
    // A first line `key` that is in order can be a key.
    if let [(line, first), (_, second), ..] = &keys[..] {
        match fold(&String::from_utf8_lossy(first)).as_str() {
            "key" | "keys" if first < second => context.tally(*line, "read as a key, not as a header", first),
            "key" | "keys" | "splitkey" | "splitkeys" | "splitat" | "firstkey" => {
                context.tally(*line, "skipped the header", first);
                keys.remove(0);
            }
            _ => {}
        }
    }
    for (line, text) in &mut keys {
        if text.trim_ascii() != &text[..] || matches!(text[0], b'"' | b'#') {
            context.tally(*line, "spaces, quotes and # are part of the key", &text);
        }
        *text = unescape(text, *line, &context);
    }
    context.finish();
    Ok(keys)
}

/// A key as a line, without its end, that [`read_split_keys`] reads back.
pub fn split_key_line(key: &[u8]) -> String {
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|byte| format!("\\x{byte:02x}"))
            .collect::<String>()
    };
    let name = fold(&String::from_utf8_lossy(key));
    let like_header = matches!(
        name.as_str(),
        "key" | "keys" | "splitkey" | "splitkeys" | "splitat" | "firstkey"
    );
    let mut line = String::new();
    for chunk in key.utf8_chunks() {
        for c in chunk.valid().chars() {
            let misleads =
                line.is_empty() && (like_header || matches!(c, ' ' | '"' | '#' | '`' | '\u{feff}'));
            match misleads || c == '\\' || c.is_control() {
                true => line += &hex(c.encode_utf8(&mut [0; 4]).as_bytes()),
                false => line.push(c),
            }
        }
        line += &hex(chunk.invalid());
    }
    match line.strip_suffix(' ') {
        Some(start) => format!("{start}\\x20"),
        None => line,
    }
}

fn unescape(text: &[u8], line: u64, context: &Context) -> Vec<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).unwrap_or(0) as u8;
    let (mut key, mut rest, mut doubtful) = (Vec::new(), text, false);
    while let Some(&first) = rest.first() {
        let (byte, length) = match *rest {
            [b'\\', b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (digit(high) * 16 + digit(low), 4)
            }
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b't', ..] => (b'\t', 2),
            _ => (first, 1),
        };
        doubtful |= first == b'\\' && length < 4;
        key.push(byte);
        rest = &rest[length..];
    }
    if doubtful {
        context.tally(
            line,
            r"\\, \n, \r, \t and \xNN are escapes, and other backslashes are kept",
            text,
        );
    }
    key
}
