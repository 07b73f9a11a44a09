//! Metrics of transactions over shards.

use prometheus::{Histogram, IntCounter, IntGauge, Registry};
use tokio::time::Instant;

use super::registry::{counters, durations};

#[derive(Debug)]
pub(crate) struct TransactionMetrics {
    pub(crate) commits: IntCounter,
    pub(crate) conflicts: IntCounter,
    pub(crate) recoveries: IntCounter,
    pub(crate) lock_waits: Histogram,
    pub(crate) waiting: IntGauge,
}

/// Counts a wait for a lock until it is dropped.
pub(crate) struct LockWait<'a>(&'a TransactionMetrics, Instant);

impl TransactionMetrics {
    pub(super) fn new(registry: &Registry) -> Self {
        let counter = |name, help| counters(registry, name, help, &[]).with_label_values::<&str>(&[]);
        let waiting = IntGauge::new(
            "godwit_lock_waiters",
            "Requests that are waiting for a transaction's lock.",
        );
        let waiting = waiting.expect("the name is valid");
        registry
            .register(Box::new(waiting.clone()))
            .expect("each name is registered once");
        let waits = durations(
            registry,
            "godwit_lock_wait_duration_seconds",
            "Time that requests waited for a transaction's lock.",
            &[],
        );
        Self {
            commits: counter(
                "godwit_transaction_commits_total",
                "Transactions over several shards that committed on this host.",
            ),
            conflicts: counter(
                "godwit_transaction_conflicts_total",
                "Prepares and commits that conflicted on this host.",
            ),
            recoveries: counter(
                "godwit_transaction_recoveries_total",
                "Abandoned parts and commit records that this host finished.",
            ),
            lock_waits: waits.with_label_values::<&str>(&[]),
            waiting,
        }
    }

    pub(crate) fn begin_wait(&self) -> LockWait<'_> {
        self.waiting.inc();
        LockWait(self, Instant::now())
    }
}

impl Drop for LockWait<'_> {
    fn drop(&mut self) {
        self.0.waiting.dec();
        self.0.lock_waits.observe(self.1.elapsed().as_secs_f64());
    }
}
