//! Standard output and standard error that tolerate a closed pipe, as in `godwit ... | head`.

use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

/// Standard output that discards what nobody reads, so that a command still finishes its work and exits
/// with its own code. Commands that stream use plain standard output, and stop when the reader has gone.
pub(crate) struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        ignore_closed_pipe(io::stdout().write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        ignore_closed_pipe(io::stdout().flush())
    }
}

pub(crate) fn ignore_closed_pipe(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        other => other,
    }
}

/// Prints a message to standard error, after the program's name.
pub(crate) fn notice(message: impl Display) {
    to_stderr(&format!("godwit: {message}"));
}

/// Like `eprintln!`, but it never panics, and it escapes what could control a terminal.
pub(crate) fn to_stderr(line: &str) {
    let mut text = String::new();
    for c in line.chars().chain(['\n']) {
        match is_terminal_control(c) {
            true => text.extend(c.escape_default()),
            false => text.push(c),
        }
    }
    // There is nowhere to report a failure.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Control characters, and the embeddings, overrides and isolates that reorder the rest of a line.
pub(crate) fn is_terminal_control(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t')
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The default of a `--limit`. A person sees that a list was cut, whereas a script would take the part for the whole.
pub(crate) fn default_limit<T>(on_terminal: T, unlimited: T) -> T {
    if io::stdout().is_terminal() {
        on_terminal
    } else {
        unlimited
    }
}
