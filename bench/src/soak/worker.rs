//! One client of the soak. It is the only writer of its keys, so it knows what each read must return.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rand_distr::{Distribution, Zipf};

use super::SoakOptions;
use super::pace::Perform;
use super::target::Target;
use crate::checked::CheckedKeys;
use crate::workload::{Operation, SCAN_PAIRS, ZIPF_EXPONENT, key, scan_end};

pub(super) const WORKERS: u32 = 32;

/// Its keys are numbered by their rank of use.
pub(super) struct Worker {
    target: Arc<Target>,
    first_key: u64,
    key_count: usize,
    ranks: Zipf<f64>,
    random: SmallRng,
    checked: CheckedKeys,
}

impl Perform for Worker {
    async fn perform(&mut self) -> anyhow::Result<()> {
        let rank = self.ranks.sample(&mut self.random) as usize - 1;
        match self.random.random_range(0..100_u8) {
            0..42 => self.get(rank).await.context("get"),
            42..84 => self.put(rank, Operation::Put).await.context("put"),
            84..89 => self.put(rank, Operation::Watch).await.context("watch"),
            89..94 => self.delete(rank).await.context("delete"),
            94..98 => self
                .put_both([rank, (rank + 1) % self.key_count])
                .await
                .context("transaction"),
            98 => self.put_leased(rank).await.context("lease"),
            _ => self.list(self.first_key + rank as u64).await.context("list"),
        }
    }
}

impl Worker {
    /// Writes each of the worker's keys once, so that the data does not grow during the run.
    pub(super) async fn load(
        number: u32,
        target: Arc<Target>,
        options: &SoakOptions,
    ) -> anyhow::Result<Self> {
        let (key_count, seed) = (options.keys / u64::from(WORKERS), options.seed_of(number));
        let mut worker = Self {
            target,
            first_key: u64::from(number) * key_count,
            key_count: key_count as usize,
            ranks: Zipf::new(key_count as f64, ZIPF_EXPONENT).map_err(anyhow::Error::msg)?,
            random: SmallRng::seed_from_u64(seed),
            checked: CheckedKeys::new(key_count as usize, seed),
        };
        for rank in 0..worker.key_count {
            worker.put(rank, Operation::Put).await?;
        }
        Ok(worker)
    }

    /// Checks every key, and takes it out of `stored`. Returns the wrong reads of the whole run.
    pub(super) fn check_all(&self, stored: &mut BTreeMap<Bytes, Bytes>) -> u64 {
        (0..self.key_count).for_each(|rank| self.checked.check_at_rest(rank, stored.remove(&self.key(rank))));
        self.checked.wrong_reads()
    }

    async fn get(&self, rank: usize) -> anyhow::Result<()> {
        self.checked
            .check_at_rest(rank, self.target.connection.get(self.key(rank)).await?);
        Ok(())
    }

    async fn put(&mut self, rank: usize, operation: fn(Bytes, Bytes) -> Operation) -> anyhow::Result<()> {
        let (stamp, value) = self.checked.attempt(rank, value_bytes(&mut self.random));
        self.target
            .store
            .perform(operation(self.key(rank), value))
            .await?;
        self.checked.ledger().acknowledge(stamp);
        Ok(())
    }

    async fn delete(&self, rank: usize) -> anyhow::Result<()> {
        let stamp = self.checked.ledger().attempt_deletion(rank);
        self.target.delete(self.key(rank)).await?;
        self.checked.ledger().acknowledge(stamp);
        Ok(())
    }

    async fn put_both(&mut self, ranks: [usize; 2]) -> anyhow::Result<()> {
        let writes = ranks.map(|rank| self.checked.attempt(rank, value_bytes(&mut self.random)));
        self.target
            .put_both([0, 1].map(|at| (self.key(ranks[at]), writes[at].1.clone())))
            .await?;
        writes
            .into_iter()
            .for_each(|(stamp, _)| self.checked.ledger().acknowledge(stamp));
        Ok(())
    }

    /// The key is new and not among the checked ones, so the final read must not find it.
    async fn put_leased(&mut self, rank: usize) -> anyhow::Result<()> {
        let key = [&self.key(rank)[..], &self.random.random::<[u8; 8]>()].concat();
        let value = vec![0; value_bytes(&mut self.random)];
        self.target.put_leased(key.into(), value.into()).await
    }

    async fn list(&self, number: u64) -> anyhow::Result<()> {
        let end = scan_end(number, self.key_count as u64 * u64::from(WORKERS));
        self.target
            .store
            .perform(Operation::Scan(key(number), end, SCAN_PAIRS))
            .await
    }

    fn key(&self, rank: usize) -> Bytes {
        key(self.first_key + rank as u64)
    }
}

pub(super) fn value_bytes(random: &mut SmallRng) -> usize {
    match random.random_range(0..1_000_u16) {
        0..900 => 100,
        900..998 => 2_000,
        _ => 100_000,
    }
}
