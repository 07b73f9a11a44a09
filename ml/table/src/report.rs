//! Warnings and progress. Neither goes to standard output, which belongs to the result.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

const WARNING: &str = "godwit: warning: ";
const PROGRESS: &str = "godwit: progress: ";
const PROGRESS_DELAY: Duration = Duration::from_secs(2);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Reports each warning once, however often a file is read. The default one writes to the `tracing` log.
#[derive(Clone, Debug, Default)]
pub struct Reporter {
    sink: Sink,
    warnings: Arc<Mutex<BTreeSet<String>>>,
    read_bytes: Arc<AtomicU64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Sink {
    #[default]
    Log,
    Stderr,
    Silent,
}

/// A step of long work. Its progress is printed until it is dropped.
#[must_use]
pub struct Stage {
    _stop: mpsc::SyncSender<()>,
}

impl Reporter {
    /// Prints warnings and progress to standard error.
    pub fn stderr() -> Self {
        Self {
            sink: Sink::Stderr,
            ..Self::default()
        }
    }

    /// Only collects the [warnings](Self::warnings).
    pub fn silent() -> Self {
        Self {
            sink: Sink::Silent,
            ..Self::default()
        }
    }

    /// Reports something that was skipped or assumed in a file.
    pub fn warn(&self, file: &Path, message: impl Display) {
        let text = format!("{}: {message}", file.display());
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        match (warnings.insert(text.clone()), self.sink) {
            (true, Sink::Log) => tracing::warn!("{text}"),
            (true, Sink::Stderr) => print(WARNING, &text),
            _ => {}
        }
    }

    /// The warnings so far.
    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        warnings.iter().cloned().collect()
    }

    /// Starts a step that reads `bytes` from files. With 0, only the elapsed time is shown.
    pub fn stage(&self, name: &'static str, bytes: u64) -> Stage {
        let (stop, stopped) = mpsc::sync_channel(0);
        self.read_bytes.store(0, Ordering::Relaxed);
        let (read, started) = (self.read_bytes.clone(), Instant::now());
        let show = move || {
            let mut wait = PROGRESS_DELAY;
            while stopped.recv_timeout(wait) == Err(RecvTimeoutError::Timeout) {
                let percent = (100 * read.load(Ordering::Relaxed)).checked_div(bytes);
                let percent =
                    percent.map_or(String::new(), |percent| format!(", {}% read", percent.min(100)));
                print(
                    PROGRESS,
                    &format!("{name} ({} s{percent})", started.elapsed().as_secs()),
                );
                wait = PROGRESS_INTERVAL;
            }
        };
        if self.sink == Sink::Stderr {
            // Without a thread, the work goes on unreported.
            drop(std::thread::Builder::new().spawn(show));
        }
        Stage { _stop: stop }
    }

    /// Counts bytes towards the current stage.
    pub fn advance(&self, bytes: u64) {
        self.read_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// Whether a line of standard error is a warning or progress, rather than an error.
pub fn is_report(line: &str) -> bool {
    line.starts_with(WARNING) || line.starts_with(PROGRESS)
}

/// Unlike `eprintln!`, survives a closed pipe.
fn print(prefix: &str, text: &str) {
    drop(writeln!(io::stderr(), "{prefix}{text}"));
}
