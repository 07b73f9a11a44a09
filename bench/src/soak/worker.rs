//! One client of the soak. It is the only writer of its keys, so it knows what each read must return.

use std::collections::{BTreeMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};
use tokio::time::Instant;

use super::SoakOptions;
use super::target::Target;
use crate::load::Latencies;
use crate::workload::{Operation, SCAN_PAIRS, ZIPF_EXPONENT, key, scan_end};

pub(super) const WORKERS: u32 = 32;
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

/// What keys may hold. `None` stands for an absent key.
#[derive(Default)]
pub(super) struct Model {
    acknowledged: BTreeMap<Bytes, Option<Bytes>>,
    /// A write that failed may take effect at any later time.
    uncertain: HashSet<(Bytes, Option<Bytes>)>,
    pub(super) wrong_reads: u64,
}

impl Model {
    fn record(&mut self, key: Bytes, value: Option<Bytes>, outcome: &anyhow::Result<()>) {
        if outcome.is_ok() {
            self.acknowledged.insert(key, value);
        } else {
            self.uncertain.insert((key, value));
        }
    }

    fn check(&mut self, key: Bytes, found: Option<Bytes>) {
        let is_right = self.acknowledged.get(&key) == Some(&found) || self.uncertain.contains(&(key, found));
        self.wrong_reads += u64::from(!is_right);
    }

    /// Checks every key, and takes it out of `stored`. Returns how many there are.
    pub(super) fn check_all(&mut self, stored: &mut BTreeMap<Bytes, Bytes>) -> usize {
        for key in Vec::from_iter(self.acknowledged.keys().cloned()) {
            let found = stored.remove(&key);
            self.check(key, found);
        }
        self.acknowledged.len()
    }
}

pub(super) struct Worker {
    target: Arc<Target>,
    first_key: u64,
    key_count: u64,
    ranks: Zipf<f64>,
    random: SmallRng,
    /// Values are slices of this.
    bytes: Bytes,
    model: Model,
}

impl Worker {
    /// Writes each of the worker's keys once, so that the data does not grow during the run.
    pub(super) async fn load(
        number: u32,
        target: Arc<Target>,
        options: &SoakOptions,
        bytes: Bytes,
    ) -> anyhow::Result<Self> {
        let key_count = options.keys / u64::from(WORKERS);
        let mut worker = Self {
            target,
            first_key: u64::from(number) * key_count,
            key_count,
            ranks: Zipf::new(key_count as f64, ZIPF_EXPONENT).map_err(anyhow::Error::msg)?,
            random: SmallRng::seed_from_u64(options.seed.rotate_left(32) ^ u64::from(number)),
            bytes,
            model: Model::default(),
        };
        for rank in 0..key_count {
            worker.put(worker.key(rank), Operation::Put).await?;
        }
        Ok(worker)
    }

    /// Performs one operation at a time until `end`, on average no more than one per `pace`.
    pub(super) async fn run(mut self, end: Instant, pace: Duration, tally: SharedTally) -> Model {
        let mut due = Instant::now() + pace.mul_f64(self.random.random());
        while due.max(Instant::now()) < end {
            if Instant::now() < due {
                tokio::time::sleep_until(due).await;
            }
            let began = Instant::now();
            match self.perform().await {
                Ok(()) => tally.lock().latencies.record(began.elapsed()),
                Err(error) => {
                    tally.record_failure(&error);
                    tokio::task::yield_now().await;
                }
            }
            due += pace + due.elapsed().saturating_sub(BACKLOG_MAX);
        }
        self.model
    }

    async fn perform(&mut self) -> anyhow::Result<()> {
        let rank = self.ranks.sample(&mut self.random) as u64 - 1;
        let key = self.key(rank);
        match self.random.random_range(0..100_u8) {
            0..42 => self.get(key).await.context("get"),
            42..84 => self.put(key, Operation::Put).await.context("put"),
            84..89 => self.put(key, Operation::Watch).await.context("watch"),
            89..94 => self.delete(key).await.context("delete"),
            94..98 => self
                .put_both([key, self.key(rank + 1)])
                .await
                .context("transaction"),
            98 => self.put_leased(key).await.context("lease"),
            _ => self.list(self.first_key + rank).await.context("list"),
        }
    }

    async fn get(&mut self, key: Bytes) -> anyhow::Result<()> {
        let found = self.target.get(key.clone()).await?;
        self.model.check(key, found);
        Ok(())
    }

    async fn put(&mut self, key: Bytes, operation: fn(Bytes, Bytes) -> Operation) -> anyhow::Result<()> {
        let value = self.value();
        let outcome = self
            .target
            .store
            .perform(operation(key.clone(), value.clone()))
            .await;
        self.model.record(key, Some(value), &outcome);
        outcome
    }

    async fn delete(&mut self, key: Bytes) -> anyhow::Result<()> {
        let outcome = self.target.delete(key.clone()).await;
        self.model.record(key, None, &outcome);
        outcome
    }

    async fn put_both(&mut self, keys: [Bytes; 2]) -> anyhow::Result<()> {
        let value = self.value();
        let outcome = self.target.put_both(keys.clone(), value.clone()).await;
        for key in keys {
            self.model.record(key, Some(value.clone()), &outcome);
        }
        outcome
    }

    /// The key is new and outside the model, so the final read must not find it.
    async fn put_leased(&mut self, prefix: Bytes) -> anyhow::Result<()> {
        let key = [&prefix[..], &self.random.random::<[u8; 8]>()].concat();
        let value = self.value();
        self.target.put_leased(key.into(), value).await
    }

    async fn list(&self, number: u64) -> anyhow::Result<()> {
        let end = scan_end(number, self.key_count * u64::from(WORKERS));
        self.target
            .store
            .perform(Operation::Scan(key(number), end, SCAN_PAIRS))
            .await
    }

    fn key(&self, rank: u64) -> Bytes {
        key(self.first_key + rank % self.key_count)
    }

    fn value(&mut self) -> Bytes {
        let length = match self.random.random_range(0..1_000_u16) {
            0..900 => 100,
            900..998 => 2_000,
            _ => 100_000,
        };
        let start = self.random.random_range(0..self.bytes.len() - length);
        self.bytes.slice(start..start + length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_holds_its_last_acknowledged_write_or_one_that_failed() {
        for (found, wrong) in [(Some("new"), 0), (Some("failed"), 0), (Some("old"), 1), (None, 1)] {
            let mut model = Model::default();
            model.record(key(1), Some("old".into()), &Ok(()));
            model.record(key(1), Some("failed".into()), &Err(anyhow::anyhow!("timeout")));
            model.record(key(1), Some("new".into()), &Ok(()));
            model.check_all(&mut BTreeMap::from_iter(
                found.map(|value| (key(1), value.into())),
            ));
            assert_eq!(model.wrong_reads, wrong, "{found:?}");
        }
    }
}
