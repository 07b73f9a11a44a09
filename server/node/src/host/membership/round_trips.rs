//! Round-trip measurement: each host pings one host of every other zone once a second.
//!
//! Queues and busy CPUs only ever add time, so a zone's distance is the minimum of its recent samples. Pings
//! use the Raft streams and the runtime's clock and draw no random numbers, so simulations stay deterministic.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::{join, join_all};
use placement::HostId;

use crate::control::ZoneRoundTrip;
use crate::host::Host;
use crate::sync;

const PING_PAUSE: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(1);
/// Fewer samples may all have been delayed.
const SAMPLES_MIN: usize = 10;
const SAMPLES_MAX: usize = 30;
/// With fewer peers to compare clocks with, a host cannot know whose is wrong.
const CLOCK_WITNESSES: usize = 2;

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

    fn record(&self, zone: String, sample: Option<Duration>) {
        let mut zones = sync::lock(&self.0);
        let samples = zones.entry(zone).or_default();
        match sample {
            Some(sample) => samples.recent.push_front(sample),
            None => samples.failures += 1,
        }
        samples.recent.truncate(SAMPLES_MAX);
    }
}

impl Host {
    /// The round trip to the farthest zone; zero before the first sample.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let zones = sync::lock(&self.shared.membership.round_trips.0);
        let distances = zones.values().filter_map(|samples| samples.recent.iter().min());
        distances.max().copied().unwrap_or_default()
    }

    /// Samples the round trips to other zones for as long as the host runs.
    pub(crate) async fn measure_round_trips(self) {
        let Some(raft) = self.raft() else { return };
        let round_trips = &self.shared.membership.round_trips;
        loop {
            tokio::time::sleep(PING_PAUSE).await;
            let pings = self.ping_targets().into_iter().map(|(zone, host)| async move {
                round_trips.record(zone, raft.ping(host, PING_TIMEOUT).await);
            });
            let witnesses = self.clock_witnesses(pings.len()).into_iter();
            let checks = witnesses.map(|host| raft.ping(host, PING_TIMEOUT));
            join(join_all(pings), join_all(checks)).await;
            raft.note_round_trip(self.longest_round_trip());
        }
    }

    /// Further hosts to ping, if read leases are in use and there are too few other zones for the clock check.
    fn clock_witnesses(&self, other_zones: usize) -> Vec<HostId> {
        let map = self.map();
        if other_zones >= CLOCK_WITNESSES || !map.routes().any(|route| route.lease_reads) {
            return Vec::new();
        }
        let others = map.hosts.keys().copied().filter(|id| *id != self.id());
        // One more, since one may be down.
        others.take(CLOCK_WITNESSES + 1).collect()
    }

    /// One host of each other zone. Drops the samples of zones that have no host any more.
    fn ping_targets(&self) -> Vec<(String, HostId)> {
        let mut by_zone: BTreeMap<String, Vec<HostId>> = BTreeMap::new();
        for (id, host) in &self.map().hosts {
            by_zone.entry(host.zone.clone()).or_default().push(*id);
        }
        by_zone.remove(&self.config().zone);
        let mut samples = sync::lock(&self.shared.membership.round_trips.0);
        samples.retain(|zone, _| by_zone.contains_key(zone));
        let targets = by_zone.into_iter().map(|(zone, hosts)| {
            let failures = samples.get(&zone).map_or(0, |samples| samples.failures);
            (zone, hosts[(self.id().0 + failures) as usize % hosts.len()])
        });
        targets.collect()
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
                round_trips.record("z".to_owned(), Some(Duration::from_micros(micros)));
            }
            round_trips.report().first().map(|known| known.micros)
        };
        assert_eq!(after(SAMPLES_MIN - 1, 90_000), None);
        assert_eq!(after(1, 80), Some(80));
        assert_eq!(after(SAMPLES_MAX - 1, 30_000), Some(80));
        assert_eq!(after(1, 30_000), Some(30_000));
    }
}
