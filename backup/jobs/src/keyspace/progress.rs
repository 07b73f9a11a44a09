//! Progress of a copy, in lines that suit terminals and logs alike.

use std::time::{Duration, Instant};

use godwit_backup::Progress;

const INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct KeyCount<'a> {
    label: String,
    done: u64,
    total: u64,
    told: Instant,
    tell: Progress<'a>,
}

impl<'a> KeyCount<'a> {
    pub(crate) fn new(label: String, total: u64, tell: Progress<'a>) -> Self {
        Self {
            label,
            done: 0,
            total,
            told: Instant::now(),
            tell,
        }
    }

    pub(crate) fn add(&mut self, keys: u64) {
        self.done += keys;
        if self.told.elapsed() >= INTERVAL || keys > 0 && self.done == self.total {
            self.told = Instant::now();
            (self.tell)(format!("{} {} of {} keys", self.label, self.done, self.total));
        }
    }
}
