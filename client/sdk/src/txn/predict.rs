//! Prediction of a contended transaction's keys, so that it can queue before it reads.
//!
//! A closure's keys are known only after an attempt, and on hot keys that attempt is wasted. So the client remembers
//! the keys of each closure that last ran on a busy shard. When the closure reads one of them again, that read waits
//! until the queues admit all of them. A wrong prediction costs only time: the commit validates as always.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::{Notify, watch};

use super::queue::Footprint;

/// By the type name of the closure.
#[derive(Default)]
pub(super) struct Predictor(Mutex<BTreeMap<&'static str, LastRun>>);

struct LastRun {
    keys: Arc<Footprint>,
    /// The run before it read other keys.
    varies: bool,
}

/// Holds back an attempt's reads of the predicted keys.
#[derive(Debug)]
pub(super) struct Prediction {
    pub(super) keys: Arc<Footprint>,
    first_read: Notify,
    is_admitted: watch::Sender<bool>,
}

impl Predictor {
    pub(super) fn predict(&self, closure: &str) -> Option<Prediction> {
        Some(Prediction {
            keys: Arc::clone(&self.runs().get(closure).filter(|last| !last.varies)?.keys),
            first_read: Notify::new(),
            is_admitted: watch::Sender::new(false),
        })
    }

    /// Notes a finished run. `None`: it wrote nothing, or its shards are not busy.
    pub(super) fn record(&self, closure: &'static str, keys: Option<Footprint>) {
        let mut runs = self.runs();
        let last = runs.remove(closure);
        if let Some(keys) = keys.map(Arc::new) {
            let varies = last.is_some_and(|last| !last.keys.has_reads_of(&keys));
            runs.insert(closure, LastRun { keys, varies });
        }
    }

    fn runs(&self) -> MutexGuard<'_, BTreeMap<&'static str, LastRun>> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Prediction {
    /// Returns when the attempt may read from `key` on.
    pub(super) async fn before_read(&self, key: &Bytes) {
        if self.keys.reads.at(key).is_some() {
            self.first_read.notify_one();
            drop(self.is_admitted.subscribe().wait_for(|admitted| *admitted).await);
        }
    }

    pub(super) async fn first_read(&self) {
        self.first_read.notified().await;
    }

    /// Releases the reads. True if they were released before.
    pub(super) fn admit(&self) -> bool {
        self.is_admitted.send_replace(true)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::super::spans::single;
    use super::*;

    fn reading(key: &'static str) -> Footprint {
        Footprint {
            reads: [(single(&Bytes::from(key)), ())].into_iter().collect(),
            ..Footprint::default()
        }
    }

    #[test]
    fn only_a_closure_that_keeps_its_busy_keys_is_predicted() {
        let predictor = Predictor::default();
        let predicted = [Some("a"), Some("b"), Some("b"), None].map(|key| {
            predictor.record("transfer", key.map(reading));
            assert!(predictor.predict("audit").is_none());
            predictor.predict("transfer").is_some()
        });
        assert_eq!(predicted, [true, false, true, false]);
    }

    #[test]
    fn only_a_read_of_a_predicted_key_queues() {
        let predictor = Predictor::default();
        predictor.record("transfer", Some(reading("hot")));
        let prediction = predictor.predict("transfer").unwrap();
        let reads = |key: &'static str| prediction.before_read(&key.into()).now_or_never().is_some();
        let queues = || prediction.first_read().now_or_never().is_some();
        assert!(reads("cold") && !queues());
        assert!(!reads("hot") && queues());
        prediction.admit();
        assert!(reads("hot"));
    }
}
