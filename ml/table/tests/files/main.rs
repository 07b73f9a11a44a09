//! Each format in the forms that people write, and in forms that must be refused.

#![allow(clippy::unwrap_used)]

mod exports;
mod logs;
mod properties;
mod small_tables;
mod web_logs;

use godwit_table::{AccessLogEntry, Accesses, Epoch, Input, Options, Reporter};

fn options() -> Options {
    Options {
        epoch: Epoch::Detect,
        reporter: Reporter::silent(),
        ..Options::default()
    }
}

fn input(bytes: impl AsRef<[u8]>, options: &Options) -> Input {
    Input::new(
        Box::new(std::io::Cursor::new(bytes.as_ref().to_vec())),
        "logs/file".as_ref(),
        options,
    )
}

fn log(bytes: impl AsRef<[u8]>, options: &Options) -> Result<Vec<AccessLogEntry>, String> {
    let rows = Accesses::open(input(bytes, options));
    rows.and_then(|rows| rows.map(|row| Ok(row?.1)).collect())
        .map_err(|error| error.to_string())
}

#[track_caller]
fn assert_has(message: impl ToString, part: &str) {
    let message = message.to_string();
    assert!(message.contains(part), "{part:?} is not in {message:?}");
}
