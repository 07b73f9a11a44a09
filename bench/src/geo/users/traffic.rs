//! The users' program, which is the same for every store. Latencies are in milliseconds.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesOrdered;
use futures_util::{StreamExt, stream};
use godwit_demo::demo::{Access, Site, Store};
use tokio::time::{Instant, sleep_until};

use super::population::{NEAREST_MS, User};

pub(super) const VISIT_ACCESSES: u32 = 20;
pub(super) const ACCESS_INTERVAL: Duration = Duration::from_millis(500);
/// The figure of [`Traffic::errors`].
pub(super) const ERRORS: &str = "operations that failed or read a wrong value";
const VALUE_BYTES: usize = 100;
const ERRORS_PRINTED_MAX: u64 = 10;

#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Get,
    Put,
}

impl Kind {
    pub(super) const ALL: [Self; 2] = [Self::Get, Self::Put];

    /// Gets and puts alternate in a visit.
    pub(super) fn of_step(step: u32) -> Self {
        Self::ALL[step as usize % Self::ALL.len()]
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
        }
    }
}

pub(super) struct Traffic<'a, S> {
    pub(super) store: S,
    /// By region.
    pub(super) sites: &'a [Site],
    pub(super) errors: &'a Cell<u64>,
}

impl<'a, S: Store> Traffic<'a, S> {
    pub(super) fn with_store<T>(&self, store: T) -> Traffic<'a, T> {
        Traffic {
            store,
            sites: self.sites,
            errors: self.errors,
        }
    }

    pub(super) async fn access(&self, id: &str, region: usize, kind: Kind) -> f64 {
        self.access_at(id, region, kind, 0).await
    }

    /// `at_ms` is workload time.
    pub(super) async fn access_at(&self, id: &str, region: usize, kind: Kind, at_ms: u64) -> f64 {
        let access = Access {
            zone: &self.sites[region].zone,
            user: id,
            key: id,
            at_ms,
        };
        let (value, started) = (Bytes::from(format!("{id:VALUE_BYTES$}")), Instant::now());
        let error = match kind {
            Kind::Put => self
                .store
                .put(access, value)
                .await
                .err()
                .map(|error| error.to_string()),
            Kind::Get => match self.store.get(access).await {
                Ok(found) => (found != Some(value)).then(|| format!("found {found:?}")),
                Err(error) => Some(error.to_string()),
            },
        };
        if let Some(error) = error
            && self.errors.replace(self.errors.get() + 1) < ERRORS_PRINTED_MAX
        {
            eprintln!("  a {} of {id} failed: {error}", kind.name());
        }
        millis_since(started)
    }

    /// One access for each user from its first region, in a closed loop.
    pub(super) async fn sweep(&self, users: impl Iterator<Item = &User>, kind: Kind, concurrency: usize) {
        let accesses = stream::iter(users).map(|user| self.access(&user.id, user.created_in, kind));
        accesses.buffer_unordered(concurrency).count().await;
    }

    /// `region` is asked before each access.
    pub(super) async fn visit(&self, user: &User, region: impl Fn() -> usize) -> Vec<f64> {
        let (started, mut latencies) = (Instant::now(), Vec::new());
        for step in 0..VISIT_ACCESSES {
            sleep_until(started + ACCESS_INTERVAL * step).await;
            latencies.push(self.access(&user.id, region(), Kind::of_step(step)).await);
        }
        latencies
    }
}

/// Starts the futures at even intervals, whether or not earlier ones have ended.
pub(super) async fn paced<F: Future>(futures: impl Iterator<Item = F>, interval: Duration) -> Vec<F::Output> {
    let started = Instant::now();
    let delayed = futures.zip(0..).map(|(future, number)| async move {
        sleep_until(started + interval * number).await;
        future.await
    });
    FuturesOrdered::from_iter(delayed).collect().await
}

pub(super) fn millis_since(started: Instant) -> f64 {
    started.elapsed().as_secs_f64() * 1e3
}

pub(super) fn is_local(latency_ms: f64) -> bool {
    latency_ms < f64::from(NEAREST_MS)
}

pub(super) fn local_percent(latencies: &[f64]) -> f64 {
    100.0 * latencies.iter().filter(|ms| is_local(**ms)).count() as f64 / latencies.len() as f64
}

#[cfg(test)]
mod tests {
    use std::fmt::Display;

    use placement::Zone;

    use super::super::population::{network, users};
    use super::*;

    /// Sends writes to another region, and loses them.
    struct Forgetful;

    impl Store for Forgetful {
        async fn get(&self, _: Access<'_>) -> Result<Option<Bytes>, impl Display> {
            anyhow::Ok(None)
        }

        async fn put(&self, _: Access<'_>, _: Bytes) -> Result<(), impl Display> {
            tokio::time::sleep(Duration::from_millis(NEAREST_MS.into())).await;
            anyhow::Ok(())
        }

        fn leader_zone(&self, _: Access<'_>) -> Option<Zone> {
            None
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_visit_counts_remote_accesses_and_wrong_values() {
        let traffic = Traffic {
            store: Forgetful,
            sites: &network().0,
            errors: &Cell::default(),
        };
        let latencies = traffic.visit(&users(1, 1)[0], || 0).await;
        assert_eq!((local_percent(&latencies), traffic.errors.get()), (50.0, 10));
    }
}
