//! The keys of a part: loading them in random order, a steady load on them, and reading them back.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use client::proto::ShardStatus;
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

use super::cluster::Cluster;
use crate::load::{Latencies, OpenLoop};
use crate::report::Report;
use crate::wan::connection::Connection;
use crate::wan::tenant::{SPREAD_KEY_BYTES, Tenant};

const FILL_PUTS_MAX: usize = 4_096;
const FILL_BYTES_MAX: usize = 4 << 20;
/// Loading and reading back saturate the machine. The steady load has the SDK's default.
const BULK_DEADLINE: Duration = Duration::from_secs(120);
const FILL_STEP_BYTES: usize = 64_000_000;

const CLOSED_LOOP_CLIENTS: u64 = 256;

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    Get,
    Put,
}

pub(super) struct Dataset {
    tenant: Arc<Tenant>,
    /// The keys in the order of loading.
    order: Vec<u32>,
    pair_bytes: usize,
    failures: Arc<AtomicU64>,
    /// Under the steady load, from when it was due.
    slowest_put_micros: Arc<AtomicU64>,
    seed: u64,
}

impl Dataset {
    pub(super) fn new(keys: u32, value_bytes: usize, seed: u64) -> Self {
        let mut order = Vec::from_iter(0..keys);
        order.shuffle(&mut SmallRng::seed_from_u64(seed));
        Self {
            tenant: Arc::new(Tenant::spread(order.len(), value_bytes, seed)),
            order,
            pair_bytes: SPREAD_KEY_BYTES + value_bytes,
            failures: Arc::default(),
            slowest_put_micros: Arc::default(),
            seed,
        }
    }

    /// Rows lie in the order of their writing, so this makes loading and every scan several times faster.
    pub(super) fn load_in_key_order(&mut self) {
        self.order.sort_unstable();
    }

    /// The same keys, for another cluster.
    pub(super) fn twin(&self) -> Self {
        Self::new(
            self.order.len() as u32,
            self.pair_bytes - SPREAD_KEY_BYTES,
            self.seed,
        )
    }

    /// Operations per second on random keys, in a closed loop.
    pub(super) async fn rate(
        &self,
        cluster: &Cluster,
        operation: Operation,
        length: Duration,
    ) -> anyhow::Result<f64> {
        let connection = Connection::Godwit(cluster.connect().await?.with_deadline(BULK_DEADLINE));
        let (began, done) = (Instant::now(), AtomicU64::new(0));
        let client = async |_| {
            while began.elapsed() < length {
                let key = rand::random_range(0..self.key_count());
                match operation {
                    Operation::Get => self.tenant.get(&connection, key).await?,
                    Operation::Put => self.tenant.put(&connection, key).await?,
                }
                done.fetch_add(1, Relaxed);
            }
            anyhow::Ok(())
        };
        futures_util::future::try_join_all((0..CLOSED_LOOP_CLIENTS).map(client)).await?;
        Ok(done.into_inner() as f64 / began.elapsed().as_secs_f64())
    }

    pub(super) fn key_count(&self) -> usize {
        self.order.len()
    }

    pub(super) fn bytes_of(&self, keys: usize) -> u64 {
        (keys * self.pair_bytes) as u64
    }

    /// The size of a shard's keys and values, once all are loaded.
    pub(super) fn bytes_in(&self, shard: &ShardStatus) -> u64 {
        self.bytes_of(self.tenant.count_in(shard))
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }

    /// Of those that have ended since the last call.
    pub(super) fn take_slowest_put(&self) -> Duration {
        Duration::from_micros(self.slowest_put_micros.swap(0, Relaxed))
    }

    pub(super) fn lost_writes(&self) -> u64 {
        self.tenant.lost_writes()
    }

    /// Writes a part of the keys. Pauses while the mean shard is above `shard_bytes_max`: splits that fall behind copy
    /// the same rows several times, and take that much disk space.
    pub(super) async fn fill(
        &self,
        cluster: &mut Cluster,
        keys: Range<usize>,
        shard_bytes_max: u64,
    ) -> anyhow::Result<()> {
        let connection = Connection::Godwit(cluster.connect().await?.with_deadline(BULK_DEADLINE));
        let (in_flight, mut loaded) = (FILL_PUTS_MAX.min(FILL_BYTES_MAX / self.pair_bytes), keys.start);
        for step in self.order[keys.clone()].chunks(FILL_STEP_BYTES / self.pair_bytes) {
            let put = |key: &u32| self.tenant.put(&connection, *key as usize);
            let written = stream::iter(step).map(Ok).try_for_each_concurrent(in_flight, put);
            written.await.context("a key cannot be loaded")?;
            loaded += step.len();
            cluster.log(&format!("loaded {loaded} of {} keys", keys.end));
            let shards_min = self.bytes_of(loaded).div_ceil(shard_bytes_max) as usize;
            cluster
                .wait("splits", |view| view.shards.len() >= shards_min)
                .await?;
        }
        Ok(())
    }

    /// Runs an open loop of puts and gets for as long as `phases` takes. Then reads everything back, even if they failed.
    pub(super) async fn under_load(
        &self,
        rate: u32,
        cluster: &mut Cluster,
        report: &mut Report,
        phases: impl AsyncFnOnce(&mut Cluster, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let connection = Connection::Godwit(cluster.connect().await?);
        let (mut random, latencies) = (
            SmallRng::seed_from_u64(self.seed),
            Arc::new(Mutex::new(Latencies::default())),
        );
        cluster.count_elections().await?;
        let operation = |number: u64, due: Instant| {
            let (tenant, connection, failures) =
                (self.tenant.clone(), connection.clone(), self.failures.clone());
            let (key, latencies) = (random.random_range(0..self.key_count()), latencies.clone());
            let slowest_put = number.is_multiple_of(2).then(|| self.slowest_put_micros.clone());
            async move {
                let outcome = match slowest_put {
                    Some(_) => tenant.put(&connection, key).await,
                    None => tenant.get(&connection, key).await,
                };
                if let Err(error) = outcome
                    && (failures.fetch_add(1, Relaxed) + 1).is_power_of_two()
                {
                    eprintln!("an operation failed: {error:#}");
                }
                if let Some(slowest) = slowest_put {
                    slowest.fetch_max(due.elapsed().as_micros() as u64, Relaxed);
                }
                latencies
                    .lock()
                    .expect("no panic under this lock")
                    .record(due.elapsed());
            }
        };
        let outcome = OpenLoop::start(rate.into())?
            .during(phases(cluster, report), operation)
            .await;
        let latencies = latencies.lock().expect("no panic under this lock").clone();
        report.add("Operations", latencies.count() as f64);
        for (name, share) in [("median", 0.5), ("p99", 0.99), ("maximum", 1.0)] {
            report.add(
                &format!("Latency, {name}, ms"),
                latencies.quantile_us(share) / 1e3,
            );
        }
        outcome.and(self.read_back(cluster).await)
    }

    pub(super) async fn read_back(&self, cluster: &Cluster) -> anyhow::Result<()> {
        cluster.log("reading all keys back");
        let connection = Connection::Godwit(cluster.connect().await?.with_deadline(BULK_DEADLINE));
        self.tenant
            .read_back(&connection)
            .await
            .context("the keys cannot be read back")
    }
}
