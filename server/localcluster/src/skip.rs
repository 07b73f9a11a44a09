//! For tests that need a tool or a privilege.

use std::io::Write;

/// Reports that the current test cannot run here.
///
/// # Panics
/// Where `CI` is set, so that a missing tool cannot hide a test.
pub fn skip_test(reason: impl std::fmt::Display) {
    assert!(
        std::env::var_os("CI").is_none(),
        "CI must not skip this test: {reason}"
    );
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test harness captures `eprintln!`, but not this.
    drop(writeln!(std::io::stderr(), "SKIPPED {test}: {reason}"));
}
