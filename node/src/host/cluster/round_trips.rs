//! Whom a host [probes](raft::RaftHost::probe) about once a second: one host of every other zone, and the hosts with the
//! next ids. So every host has several witnesses of its service and its clock, in a cluster of any size.
//!
//! Queues and busy CPUs only ever add time, so a zone's distance is the minimum of its recent round trips. Probes
//! use the runtime's clock and draw no random numbers, so simulations stay deterministic.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use godwit_control::proto::ZoneRoundTrip;
use placement::HostId;

use crate::host::Host;
use crate::sync;

/// Fewer samples may all have been delayed.
const SAMPLES_MIN: usize = 10;
const SAMPLES_MAX: usize = 30;
/// Two must agree on a judgment, and two more may be down.
const NEIGHBOURS: usize = 4;

/// This host's samples, by zone.
#[derive(Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<String, Samples>>);

#[derive(Default)]
struct Samples {
    recent: VecDeque<Duration>,
    /// Each failure moves on to the zone's next host.
    failures: u64,
}

impl RoundTrips {
    /// The zones with enough samples.
    pub(crate) fn report(&self) -> Vec<ZoneRoundTrip> {
        let zones = sync::lock(&self.0);
        let known = zones
            .iter()
            .filter(|(_, samples)| samples.recent.len() >= SAMPLES_MIN);
        let least = known.filter_map(|(zone, samples)| {
            let micros = u32::try_from(samples.recent.iter().min()?.as_micros()).ok()?;
            Some(ZoneRoundTrip {
                zone: zone.clone(),
                micros,
            })
        });
        least.collect()
    }

    /// `failures` are the zone's when the probe was sent. Those in flight to one host count as one.
    pub(crate) fn record(&self, zone: String, failures: u64, sample: Option<Duration>) {
        let mut zones = sync::lock(&self.0);
        let samples = zones.entry(zone).or_default();
        match sample {
            Some(sample) => samples.recent.push_front(sample),
            None => samples.failures = samples.failures.max(failures + 1),
        }
        samples.recent.truncate(SAMPLES_MAX);
    }
}

impl Host {
    /// The round trip to the farthest zone; zero before the first sample.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let zones = sync::lock(&self.shared.cluster.round_trips.0);
        let distances = zones.values().filter_map(|samples| samples.recent.iter().min());
        distances.max().copied().unwrap_or_default()
    }

    /// The peers to probe, and the zone that each stands for, if any. Drops the samples of zones that have no host any more.
    pub(crate) fn probe_targets(&self) -> BTreeMap<HostId, Option<(String, u64)>> {
        let map = self.map();
        let (lower, higher): (Vec<HostId>, Vec<HostId>) = map.hosts.keys().partition(|id| **id <= self.id());
        let neighbours = higher.into_iter().chain(lower).filter(|id| *id != self.id());
        let mut by_zone: BTreeMap<String, Vec<HostId>> = BTreeMap::new();
        for (id, host) in &map.hosts {
            by_zone.entry(host.zone.clone()).or_default().push(*id);
        }
        by_zone.remove(&self.config().zone);
        let mut samples = sync::lock(&self.shared.cluster.round_trips.0);
        samples.retain(|zone, _| by_zone.contains_key(zone));
        let targets = by_zone.into_iter().map(|(zone, hosts)| {
            let failures = samples.get(&zone).map_or(0, |samples| samples.failures);
            (
                hosts[(self.id().0 + failures) as usize % hosts.len()],
                Some((zone, failures)),
            )
        });
        let mut peers = BTreeMap::from_iter(neighbours.take(NEIGHBOURS).map(|id| (id, None)));
        peers.extend(targets);
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_distance_is_the_least_of_enough_recent_samples() {
        let round_trips = RoundTrips::default();
        let after = |count, micros| {
            for _ in 0..count {
                round_trips.record("z".to_owned(), 0, Some(Duration::from_micros(micros)));
            }
            round_trips.report().first().map(|known| known.micros)
        };
        assert_eq!(after(SAMPLES_MIN - 1, 90_000), None);
        assert_eq!(after(1, 80), Some(80));
        assert_eq!(after(SAMPLES_MAX - 1, 30_000), Some(80));
        assert_eq!(after(1, 30_000), Some(30_000));
    }
}
