//! The program's output. A run whose output fails still ends its hosts and writes its files.

use std::io::{self, Write};
use std::sync::OnceLock;

/// Why the first line was lost that somebody may have wanted.
static FAILURE: OnceLock<io::Error> = OnceLock::new();

/// Prints a line, as `println!` does, but never panics.
macro_rules! say {
    ($($line:tt)*) => {
        $crate::program::say::line(&format!($($line)*))
    };
}
pub(crate) use say;

pub(crate) fn line(line: &str) {
    if let Err(error) = writeln!(io::stdout(), "{line}")
        && error.kind() != io::ErrorKind::BrokenPipe
    {
        FAILURE.get_or_init(|| error);
    }
}

/// An error if a line was lost, other than to a reader that had left.
pub(crate) fn all_was_said() -> anyhow::Result<()> {
    match FAILURE.get() {
        Some(error) => anyhow::bail!("the output is incomplete: {error}"),
        None => Ok(()),
    }
}
