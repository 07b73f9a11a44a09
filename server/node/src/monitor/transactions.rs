//! Metrics of transactions over shards.

use prometheus::{Histogram, IntCounter, IntGauge, Registry};
use tokio::time::Instant;

use super::families::Families;
use super::metrics::{counters, durations, seconds};
use crate::host::Host;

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

pub(super) fn collect(host: &Host, into: &mut Families) {
    let open = host.open_transactions();
    for (state, committed) in [("prepared", false), ("committed", true)] {
        into.gauge(
            "godwit_transactions_open",
            "Prepared parts and commit records in the shards that this host leads.",
            &[("state", state)],
            open.iter().filter(|open| open.committed == committed).count() as f64,
        );
    }
    into.gauge(
        "godwit_transaction_oldest_age_seconds",
        "Age of the oldest prepared part or commit record in the shards that this host leads.",
        &[],
        seconds(open.first().map_or(0, |oldest| oldest.age_ms)),
    );
}
