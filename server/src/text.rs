//! How bytes, times, shares and tables look to people and in JSON.
//!
//! Keys and values are bytes of anybody's making. What is printed of them cannot end a line, nor send a terminal a
//! command: control characters, backslashes and what is not UTF-8 are written as escapes.

use std::{fmt::Write as _, time::Duration};

use bytesize::ByteSize;
use client::proto::ShardStatus;
use comfy_table::{CellAlignment, LineStyle, Table, TableStyle};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

use crate::output::is_terminal_control;

/// A line under the header, and nothing else that is not content: listings may be long.
const STYLE: TableStyle = TableStyle::new().header_separator(LineStyle::none().fill('─'));

/// Bytes of a key that an error message shows.
const ABRIDGED_BYTES_MAX: usize = 100;

/// A column's head, and on which side its cells stand.
pub(crate) type Column = (&'static str, CellAlignment);

/// A column of words.
pub(crate) const fn words(head: &'static str) -> Column {
    (head, CellAlignment::Left)
}

/// A column of numbers.
pub(crate) const fn numbers(head: &'static str) -> Column {
    (head, CellAlignment::Right)
}

/// A table without trailing blanks and without a line feed at its end.
pub(crate) fn table<const N: usize>(columns: [Column; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table
        .load_style(STYLE)
        .set_header(columns.map(|(head, _)| head).to_vec())
        .add_rows(rows.map(|row| row.to_vec()));
    for (column, (_, alignment)) in table.column_iter_mut().zip(columns) {
        column.set_cell_alignment(alignment);
    }
    table.trim_fmt()
}

/// Names and what they stand for, one a line.
pub(crate) fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, String)>) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.add_rows(facts.into_iter().map(|(name, fact)| vec![name.to_owned(), fact]));
    table.trim_fmt()
}

/// Bytes as text: UTF-8 as it is, the rest and control characters as `\xNN`, and a backslash as two.
pub(crate) fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        chunk.valid().chars().for_each(|c| push_escaped(&mut text, c));
        push_hex(&mut text, chunk.invalid());
    }
    text
}

/// A fingerprint, always as long.
pub(crate) fn hash(hash: u64) -> String {
    format!("{hash:016x}")
}

/// [`escaped`], between quotation marks: for messages.
pub(crate) fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", escaped(bytes))
}

/// [`quoted`], and cut short so that a long key does not bury the rest of a message.
pub(crate) fn abridged(bytes: &[u8]) -> String {
    match bytes.len() {
        ..=ABRIDGED_BYTES_MAX => quoted(bytes),
        _ => format!("{}...", quoted(&bytes[..ABRIDGED_BYTES_MAX])),
    }
}

/// `1 key`, `2 keys`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The SDK's description of a failure, for a message that already names the address.
pub(crate) fn without_address<'a>(cause: &'a str, address: &str) -> &'a str {
    cause.strip_prefix(&format!("{address}: ")).unwrap_or(cause)
}

fn push_escaped(text: &mut String, c: char) {
    match c {
        '\\' => text.push_str("\\\\"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        c if is_terminal_control(c) => push_hex(text, c.encode_utf8(&mut [0; 4]).as_bytes()),
        c => text.push(c),
    }
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        // Writing to a String cannot fail.
        let _ = write!(text, "\\x{byte:02x}");
    }
}

/// `[start, end)`; a side that is empty is open.
pub(crate) fn range(start: &[u8], end: &[u8]) -> String {
    let bound = |key: &[u8], open: &str| {
        if key.is_empty() {
            open.to_owned()
        } else {
            quoted(key)
        }
    };
    format!("[{}, {})", bound(start, "start"), bound(end, "end"))
}

/// What a shard holds: a keyspace, or a range of native keys.
pub(crate) fn contents(shard: &ShardStatus, keyspace: Option<&str>) -> String {
    keyspace.map_or_else(
        || range(&shard.start, &shard.end),
        |name| format!("keyspace {name}"),
    )
}

/// Milliseconds since 1970 as date and time, UTC. 0, which stands for "not yet", is nothing.
pub(crate) fn utc(at_ms: u64) -> String {
    if at_ms == 0 {
        return String::new();
    }
    let time = i64::try_from(at_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.unwrap_or(Timestamp::MAX)
        .strftime("%Y-%m-%d %H:%M:%SZ")
        .to_string()
}

/// A length of time in its two largest units.
pub(crate) fn length(length: Duration) -> String {
    let seconds = length.as_secs();
    match seconds {
        0 => format!("{} ms", length.as_millis()),
        1..60 => format!("{seconds}.{} s", length.subsec_millis() / 100),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        _ => format!("{} h {} min", seconds / 3_600, seconds / 60 % 60),
    }
}

/// Parts per million as percent, to a tenth.
pub(crate) fn percent(ppm: u32) -> String {
    let tenths = (u64::from(ppm) + 500) / 1_000;
    format!("{}.{} %", tenths / 10, tenths % 10)
}

/// A count of bytes in a binary unit, as in the console and the settings, to a tenth.
pub(crate) fn bytes(count: u64) -> String {
    ByteSize(count).to_string()
}

/// Bytes in JSON: a string where they are UTF-8, else `{"hex": ".."}`.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Octets<'a> {
    Text(&'a str),
    Binary { hex: String },
}

impl<'a> Octets<'a> {
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        let binary = |_| Self::Binary {
            hex: hex::encode(bytes),
        };
        str::from_utf8(bytes).map_or_else(binary, Self::Text)
    }
}

pub(crate) fn octets(bytes: &[u8]) -> Value {
    json!(Octets::of(bytes))
}

/// An id or a time that is absent where the protocol says 0.
pub(crate) fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

/// An id in a table; nothing where the protocol says 0.
pub(crate) fn id(id: u64) -> String {
    nonzero(id).map(|id| id.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_stay_on_their_line_and_in_their_cell() {
        for (bytes, text) in [
            (&b"user/7"[..], "user/7"),
            ("Bünde \u{1f426}".as_bytes(), "Bünde \u{1f426}"),
            (b"a\nb\tc\r", r"a\nb\tc\r"),
            (b"\x1b[31m\0\x7f", r"\x1b[31m\x00\x7f"),
            ("\u{9b}31m".as_bytes(), r"\xc2\x9b31m"),
            ("a\u{202e}b\u{2067}".as_bytes(), r"a\xe2\x80\xaeb\xe2\x81\xa7"),
            (b"a\xffb\xc3", r"a\xffb\xc3"),
            (br"\x00", r"\\x00"),
            (b"", ""),
        ] {
            assert_eq!(escaped(bytes), text, "{bytes:?}");
        }
        assert_eq!(quoted(b"a\n"), r#""a\n""#);
    }

    #[test]
    fn ranges_are_half_open_and_may_be_unbounded() {
        assert_eq!(range(b"", b"m\0"), r#"[start, "m\x00")"#);
        assert_eq!(range(b"m\0", b""), r#"["m\x00", end)"#);
    }

    #[test]
    fn times_follow_the_calendar() {
        for (at_ms, text) in [
            (0, ""),
            (1, "1970-01-01 00:00:00Z"),
            (951_782_399_999, "2000-02-28 23:59:59Z"),
            (951_782_400_000, "2000-02-29 00:00:00Z"),
            (951_868_800_000, "2000-03-01 00:00:00Z"),
            (1_709_210_096_000, "2024-02-29 12:34:56Z"),
            (1_735_689_599_000, "2024-12-31 23:59:59Z"),
            (4_107_542_400_000, "2100-03-01 00:00:00Z"),
        ] {
            assert_eq!(utc(at_ms), text, "{at_ms}");
        }
        assert!(utc(u64::MAX).ends_with('Z'), "whatever a host sends");
    }

    #[test]
    fn lengths_take_two_units() {
        for (ms, text) in [
            (0, "0 ms"),
            (999, "999 ms"),
            (1_250, "1.2 s"),
            (59_999, "59.9 s"),
            (61_000, "1 min 1 s"),
            (3_600_000, "1 h 0 min"),
            (180_061_000, "50 h 1 min"),
        ] {
            assert_eq!(length(Duration::from_millis(ms)), text, "{ms}");
        }
    }

    #[test]
    fn shares_and_sizes_are_rounded() {
        for (ppm, text) in [
            (0, "0.0 %"),
            (812_345, "81.2 %"),
            (999_999, "100.0 %"),
            (450, "0.0 %"),
            (500, "0.1 %"),
        ] {
            assert_eq!(percent(ppm), text, "{ppm}");
        }
        for (count, text) in [
            (0, "0 B"),
            (999, "999 B"),
            (1_024, "1.0 KiB"),
            (32 << 20, "32.0 MiB"),
            (64_000_000_000, "59.6 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(bytes(count), text, "{count}");
        }
    }

    #[test]
    fn json_tells_text_from_other_bytes() {
        assert_eq!(octets("ü\n".as_bytes()), json!("ü\n"));
        assert_eq!(octets(b"\xffa"), json!({ "hex": "ff61" }));
    }

    #[test]
    fn a_table_is_its_content_and_one_line() {
        let columns = [numbers("host"), words("zone"), numbers("homes")];
        let row = |cells: [&str; 3]| cells.map(str::to_owned);
        let rows = [row(["1", "north-1", "12"]), row(["10", "", "7"])];
        let expected = [
            " host  zone     homes",
            "──────────────────────",
            "    1  north-1     12",
            "   10               7",
        ];
        let text = table(columns, rows.into_iter());
        assert_eq!(text.lines().collect::<Vec<_>>(), expected);
    }
}
