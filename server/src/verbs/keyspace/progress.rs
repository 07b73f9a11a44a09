//! Progress of a copy on standard error, in lines that suit terminals and logs alike.

use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Progress {
    label: String,
    done: u64,
    total: u64,
    printed: Instant,
}

impl Progress {
    pub(super) fn new(label: String, total: u64) -> Self {
        Self {
            label,
            done: 0,
            total,
            printed: Instant::now(),
        }
    }

    pub(super) fn add(&mut self, keys: u64) {
        self.done += keys;
        if self.printed.elapsed() >= INTERVAL || keys > 0 && self.done == self.total {
            self.printed = Instant::now();
            crate::output::to_stderr(&format!("{} {} of {} keys", self.label, self.done, self.total));
        }
    }
}
