//! The tenants' clients: an open loop of puts and gets, whose latency counts from when each was due.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use godwit_testnet::REGIONS;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep_until};

use super::WanOptions;
use super::connection::Connection;
use super::report::{Latency, Phase, Run};
use super::tenant::{Tenant, VALUE_BYTES};
use crate::load::OpenLoop;

/// Tenant `n` starts in region `n`.
const TENANTS: [&str; REGIONS] = ["alice", "bob", "carol"];
const PROGRESS_S: usize = 15;
/// Of each tenant.
const FILL_PUTS_IN_FLIGHT: usize = 512;
const FILL_FAILURES_MAX: u64 = 5_000;

pub(super) struct Traffic {
    pub(super) tenants: [Tenant; REGIONS],
    /// By region.
    connections: Vec<Connection>,
    rotations: AtomicUsize,
    began: Instant,
    samples: Mutex<Samples>,
}

#[derive(Default)]
struct Samples {
    /// Latencies by the second in which they were due, and by tenant.
    seconds: Vec<[Vec<Duration>; REGIONS]>,
    phases: Vec<(Phase, Range<usize>)>,
    failures: u64,
}

impl Traffic {
    pub(super) fn new(options: &WanOptions, connections: Vec<Connection>) -> Arc<Self> {
        let key_count = usize::from(options.tenant_mb) * 1_000_000 / VALUE_BYTES;
        Arc::new(Self {
            tenants: TENANTS.map(|name| Tenant::new(name, key_count, options.seed)),
            connections,
            rotations: AtomicUsize::new(0),
            began: Instant::now(),
            samples: Mutex::default(),
        })
    }

    /// Writes every key once, from its tenant's region.
    pub(super) async fn fill(&self) -> anyhow::Result<()> {
        let put = async |tenant: usize, key: usize| {
            let Tenant { name, key_count, .. } = self.tenants[tenant];
            if key.is_multiple_of(key_count / 4) {
                self.log(&format!("loading {name}: {}%", 100 * key / key_count));
            }
            self.count(
                tenant,
                self.tenants[tenant].put(self.connection(tenant), key).await,
            );
            ensure!(
                self.samples().failures < FILL_FAILURES_MAX,
                "{FILL_FAILURES_MAX} puts failed while the tenants were loaded"
            );
            Ok(())
        };
        let fills = (0..REGIONS).map(|tenant| {
            let keys = stream::iter(0..self.tenants[tenant].key_count).map(Ok);
            keys.try_for_each_concurrent(FILL_PUTS_IN_FLIGHT, move |key| put(tenant, key))
        });
        try_join_all(fills).await.map(drop)
    }

    /// Runs the clients for as long as `phases` takes, then reads everything back.
    pub(super) async fn during(
        self: &Arc<Self>,
        options: &WanOptions,
        phases: impl Future<Output = anyhow::Result<()>>,
    ) -> anyhow::Result<()> {
        let mut random = SmallRng::seed_from_u64(options.seed);
        let operation = |number: u64, due: Instant| {
            let (traffic, tenant, due) = (self.clone(), number as usize % REGIONS, due - self.began);
            let (key, is_put) = (
                random.random_range(0..self.tenants[tenant].key_count),
                random.random(),
            );
            if (number + 1).is_multiple_of(PROGRESS_S as u64 * u64::from(options.rate)) {
                self.log_progress(due.as_secs() as usize);
            }
            async move {
                let outcome = match is_put {
                    true => traffic.tenants[tenant].put(traffic.connection(tenant), key).await,
                    false => traffic.tenants[tenant].get(traffic.connection(tenant), key).await,
                };
                traffic.record(tenant, due);
                traffic.count(tenant, outcome);
            }
        };
        let outcome = OpenLoop::start(options.rate.into())?
            .during(phases, operation)
            .await;
        self.log("reading all keys back");
        let reads = (0..REGIONS).map(|tenant| self.tenants[tenant].read_back(self.connection(tenant)));
        let read = try_join_all(reads).await.context("the keys cannot be read back");
        outcome.and(read.map(drop))
    }

    /// Where a tenant's clients are.
    pub(super) fn region(&self, tenant: usize) -> usize {
        (tenant + self.rotations.load(Relaxed)) % REGIONS
    }

    /// Moves each tenant's clients to the next region.
    pub(super) fn rotate(&self) {
        self.log("each tenant's clients move to the next region");
        self.rotations.fetch_add(1, Relaxed);
    }

    /// Makes the seconds that `work` touches a phase.
    pub(super) async fn phase<T>(&self, phase: Phase, work: impl Future<Output = T>) -> T {
        let first = self.next_second().await;
        self.log(&format!("phase: {phase}"));
        let outcome = work.await;
        let end = self.second() + 1;
        self.samples().phases.push((phase, first..end));
        outcome
    }

    pub(super) fn log(&self, message: &str) {
        eprintln!("{:5} s  {message}", self.second());
    }

    fn record(&self, tenant: usize, due: Duration) {
        let (latency, second) = (self.began.elapsed().saturating_sub(due), due.as_secs() as usize);
        let mut samples = self.samples();
        if samples.seconds.len() <= second {
            samples.seconds.resize_with(second + 1, Default::default);
        }
        samples.seconds[second][tenant].push(latency);
    }

    fn count(&self, tenant: usize, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            let mut samples = self.samples();
            samples.failures += 1;
            if samples.failures.is_power_of_two() {
                self.log(&format!(
                    "failed operation {} ({}): {error:#}",
                    samples.failures, TENANTS[tenant]
                ));
            }
        }
    }

    /// Covers one second only, since sorting more would delay the load.
    fn log_progress(&self, second: usize) {
        let mean = |tenant| {
            self.samples()
                .latency(second - 2..second - 1, tenant..tenant + 1)
                .mean_ms
        };
        let means = (0..REGIONS).map(|tenant| format!("{} {:.0} ms", TENANTS[tenant], mean(tenant)));
        self.log(&format!("mean latency: {}", Vec::from_iter(means).join(", ")));
    }

    pub(super) fn summarize(&self, run: &mut Run) {
        let samples = self.samples();
        let latency = |seconds| samples.latency(seconds, 0..REGIONS);
        run.failed_operations = samples.failures;
        run.lost_writes = self.tenants.iter().map(Tenant::lost_writes).sum();
        run.timeline = (0..samples.seconds.len())
            .map(|second| latency(second..second + 1))
            .collect();
        for (phase, seconds) in &samples.phases {
            run.phases.insert(*phase, latency(seconds.clone()));
            for (tenant, name) in TENANTS.into_iter().enumerate() {
                let own = samples.latency(seconds.clone(), tenant..tenant + 1);
                run.tenant_phases.entry(name).or_default().insert(*phase, own);
            }
        }
    }

    async fn next_second(&self) -> usize {
        let next = self.second() + 1;
        sleep_until(self.began + Duration::from_secs(next as u64)).await;
        next
    }

    fn second(&self) -> usize {
        self.began.elapsed().as_secs() as usize
    }

    fn connection(&self, tenant: usize) -> &Connection {
        &self.connections[self.region(tenant)]
    }

    fn samples(&self) -> MutexGuard<'_, Samples> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Samples {
    fn latency(&self, seconds: Range<usize>, tenants: Range<usize>) -> Latency {
        let chosen = self.seconds.iter().take(seconds.end).skip(seconds.start);
        Latency::of(
            seconds,
            chosen
                .flat_map(|second| second[tenants.clone()].concat())
                .collect(),
        )
    }
}
