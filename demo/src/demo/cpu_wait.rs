//! How long work waits for a CPU, from how late a thread's timer fires.
//!
//! Unlike the CPUs' idle time, this also shows a quota and the hypervisor. Ticks that a stall has missed count too,
//! so the mean is what an operation that arrives at a random time would wait.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use godwit_node::lock;

/// It does not divide the period of a quota.
const TICK: Duration = Duration::from_millis(7);

/// Measures until it is dropped.
pub(super) struct CpuWait {
    /// When each tick was due, and how late it was.
    ticks: Arc<Mutex<Vec<(Instant, Duration)>>>,
}

impl CpuWait {
    pub(super) fn start() -> Self {
        let ticks = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::downgrade(&ticks);
        std::thread::spawn(move || {
            let mut due = Instant::now();
            while let Some(ticks) = shared.upgrade() {
                due += TICK;
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                let late = due.elapsed();
                lock(&ticks).push((due, late));
            }
        });
        Self { ticks }
    }

    /// The mean wait in a span. Forgets everything before its end, so spans must be taken in order.
    pub(super) fn take(&self, from: Instant, until: Instant) -> Duration {
        let mut ticks = lock(&self.ticks);
        let past = ticks.extract_if(.., |(due, _)| *due < until);
        let waits = Vec::from_iter(past.filter(|(due, _)| *due >= from).map(|(_, late)| late));
        match waits.len() {
            // The thread has not run since.
            0 => from.elapsed(),
            count => waits.iter().sum::<Duration>() / count as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_the_mean_of_its_own_ticks() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let ticks = [(0, 90), (10, 1), (19, 3), (20, 8)].map(|(due, late)| (start + ms(due), ms(late)));
        let wait = CpuWait {
            ticks: Arc::new(Mutex::new(ticks.to_vec())),
        };
        assert_eq!(wait.take(start + ms(10), start + ms(20)), ms(2));
        assert_eq!(wait.take(start + ms(20), start + ms(30)), ms(8));
    }
}
