//! Request rates and latencies from two samples of a host's counters, for the console and `godwit top`.

use std::collections::BTreeMap;

use client::proto::{KindLoad, LoadReply};

/// What a host served between two samples.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Served {
    /// Accesses by the client's zone.
    pub origins: BTreeMap<String, u64>,
    /// Requests of all kinds, whatever their outcome.
    pub requests: u64,
    /// The time between the samples, by the host's own clock.
    pub(crate) ms: u64,
    pub(crate) sum_micros: u64,
    /// Requests by the upper bound of their duration in microseconds; not cumulative.
    pub(crate) buckets: BTreeMap<u64, u64>,
}

impl Served {
    /// `None` if a restart has reset the counters.
    pub fn between(before: &LoadReply, after: &LoadReply) -> Option<Self> {
        let ms = after.at_ms.checked_sub(before.at_ms).filter(|ms| *ms > 0)?;
        let mut served = Served {
            ms,
            ..Served::default()
        };
        let earlier: BTreeMap<&str, u64> = before
            .origins
            .iter()
            .map(|origin| (origin.zone.as_str(), origin.accesses))
            .collect();
        for origin in &after.origins {
            let since = earlier.get(origin.zone.as_str()).copied().unwrap_or(0);
            let accesses = origin.accesses.checked_sub(since)?;
            served.origins.insert(origin.zone.clone(), accesses);
        }
        for kind in &after.kinds {
            let since = before.kinds.iter().find(|known| known.kind == kind.kind);
            served.add(since.unwrap_or(&KindLoad::default()), kind)?;
        }
        Some(served)
    }

    fn add(&mut self, before: &KindLoad, after: &KindLoad) -> Option<()> {
        self.requests += after.requests.checked_sub(before.requests)?;
        self.sum_micros += after.sum_micros.saturating_sub(before.sum_micros);
        let mut below = 0;
        for bucket in &after.buckets {
            let since = before
                .buckets
                .iter()
                .find(|known| known.up_to_micros == bucket.up_to_micros);
            let up_to = bucket
                .requests
                .checked_sub(since.map_or(0, |known| known.requests))?;
            *self.buckets.entry(bucket.up_to_micros).or_default() += up_to.saturating_sub(below);
            below = up_to;
        }
        Some(())
    }

    pub(crate) fn add_requests(&mut self, other: &Self) {
        self.requests += other.requests;
        self.sum_micros += other.sum_micros;
        for (bound, requests) in &other.buckets {
            *self.buckets.entry(*bound).or_default() += requests;
        }
    }

    /// A count in this interval as a rate.
    pub fn per_s(&self, count: u64) -> f64 {
        count as f64 * 1_000.0 / self.ms.max(1) as f64
    }

    /// The accesses from all zones.
    pub fn accesses(&self) -> u64 {
        self.origins.values().sum()
    }

    /// The mean latency; `None` without requests.
    pub fn mean_micros(&self) -> Option<u64> {
        self.sum_micros.checked_div(self.requests)
    }

    /// The upper bound of the 99th percentile's bucket; `None` without requests, or beyond the last bucket.
    pub fn p99_micros(&self) -> Option<u64> {
        let (rank, mut seen) = (self.requests - self.requests / 100, 0);
        self.buckets.iter().find_map(|(bound, requests)| {
            seen += requests;
            (seen >= rank.max(1)).then_some(*bound)
        })
    }

    /// The upper bound of the last bucket.
    pub(crate) fn bound_micros(&self) -> Option<u64> {
        self.buckets.keys().next_back().copied()
    }
}
