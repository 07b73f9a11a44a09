//! The replay's progress: a bar on a terminal, and otherwise a line now and then.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Lines of a whole replay, where there is no bar.
const LINES: u64 = 8;

/// Dropping it removes the bar.
pub(super) struct Progress {
    bar: ProgressBar,
    hours: u64,
}

impl Progress {
    pub(super) fn new(hours: usize) -> Self {
        let style = ProgressStyle::with_template("  {bar:16} {msg}");
        let bar = ProgressBar::new(hours as u64);
        Self {
            bar: bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar())),
            hours: hours as u64,
        }
    }

    /// Counts an hour that has ended.
    pub(super) fn advance(&self, left: Duration, figures: &str) {
        self.bar.inc(1);
        let (done, hours) = (self.bar.position(), self.hours);
        let line = format!("hour {done} of {hours}, {} left: {figures}", minutes(left));
        if self.bar.is_hidden() && done.is_multiple_of(hours.div_ceil(LINES)) {
            eprintln!("  {line}");
        }
        self.bar.set_message(line);
    }

    /// Prints a line above the bar.
    pub(super) fn print(&self, line: &str) {
        self.bar.suspend(|| println!("{line}"));
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// As `m:ss`.
pub(super) fn minutes(duration: Duration) -> String {
    format!("{}:{:02}", duration.as_secs() / 60, duration.as_secs() % 60)
}
