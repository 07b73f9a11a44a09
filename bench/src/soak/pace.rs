//! The loop of each worker, and the tally of all their operations.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::load::Latencies;

/// A paced worker makes up for a delay of up to this.
const BACKLOG_MAX: Duration = Duration::from_secs(1);

/// What the workers have done since it was last taken.
#[derive(Default)]
pub(super) struct Tally {
    /// Of the operations that succeeded.
    pub(super) latencies: Latencies,
    pub(super) failures: u64,
    pub(super) first_failure: Option<String>,
}

#[derive(Clone, Default)]
pub(super) struct SharedTally(Arc<Mutex<Tally>>);

impl SharedTally {
    pub(super) fn take(&self) -> Tally {
        std::mem::take(&mut self.lock())
    }

    pub(super) fn record_failure(&self, error: &anyhow::Error) {
        let mut tally = self.lock();
        tally.failures += 1;
        tally.first_failure.get_or_insert_with(|| format!("{error:#}"));
    }

    fn lock(&self) -> MutexGuard<'_, Tally> {
        self.0.lock().expect("no panic under this lock")
    }
}

pub(super) trait Perform: Send + 'static {
    /// Draws an operation, and performs it.
    fn perform(&mut self) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// The set returns the workers at `end`.
pub(super) fn spawn<W: Perform>(
    workers: Vec<W>,
    end: Instant,
    pace: Duration,
    tally: &SharedTally,
) -> JoinSet<W> {
    workers
        .into_iter()
        .map(|worker| run(worker, end, pace, tally.clone()))
        .collect()
}

/// Performs one operation at a time until `end`, on average no more than one per `pace`.
async fn run<W: Perform>(mut worker: W, end: Instant, pace: Duration, tally: SharedTally) -> W {
    let mut due = Instant::now() + pace.mul_f64(rand::random());
    while due.max(Instant::now()) < end {
        if Instant::now() < due {
            tokio::time::sleep_until(due).await;
        }
        let began = Instant::now();
        match worker.perform().await {
            Ok(()) => tally.lock().latencies.record(began.elapsed()),
            Err(error) => {
                tally.record_failure(&error);
                tokio::task::yield_now().await;
            }
        }
        due += pace + due.elapsed().saturating_sub(BACKLOG_MAX);
    }
    worker
}
