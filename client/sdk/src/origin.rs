//! Origin inference: a client that names no zone finds the nearest one by timing empty frames.
//!
//! Until then it counts for the zone of the endpoint that answered first, which is all that a short-lived client learns.
//!
//! Probes run in the background on connections of their own, so no request waits for them or delays them. A
//! zone's distance is the minimum of several samples, since load only ever adds time. While all zones are
//! equally near the client names none, and counts as local to the host that serves it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::io::{AsyncWriteExt, split};
use wire::{CLIENT_STREAM, Reader, Writer};

use crate::{
    cluster::Cluster,
    grpc::HOST_ID_HEADER,
    proto::{ClientFrame, Hello, ServerFrame, ShardMapReply},
    seam::within,
    shared::Shared,
    transport::dial,
};

/// A client that ends sooner opens no connection for probing.
const START_PAUSE: Duration = Duration::from_millis(100);
const INTERVAL: Duration = Duration::from_secs(180);
const SAMPLES: usize = 10;
const SAMPLE_PAUSE: Duration = Duration::from_millis(20);
/// The time for all samples of one host.
const PROBE_TIMEOUT: Duration = Duration::from_secs(6);
/// Hosts of a zone that are tried until one answers.
const HOSTS_MAX: usize = 3;
/// A smaller difference between two round trips is noise.
const MARGIN: Duration = Duration::from_millis(1);

impl crate::Client {
    /// The zone of this name, or else one of this region, if possible the client's own. The error lists all names.
    #[doc(hidden)]
    pub fn zone_in(&self, place: &str) -> Result<String, Vec<String>> {
        let table = self.cluster.routes.table();
        let own = &self.cluster.shared.config.origin;
        let hosts = table.listed_hosts.iter();
        let found = hosts
            .clone()
            .filter(|host| host.zone == place || host.region == place)
            .min_by_key(|host| (host.zone != place, host.zone != *own, host.host_id));
        found.map(|host| host.zone.clone()).ok_or_else(|| {
            let names = hosts.flat_map(|host| [host.zone.clone(), host.region.clone()]);
            Vec::from_iter(BTreeSet::from_iter(names.filter(|name| !name.is_empty())))
        })
    }
}

/// The zone of the host that sent a map.
pub(crate) fn zone_of_sender(response: &tonic::Response<ShardMapReply>) -> Option<String> {
    let id: u64 = response
        .metadata()
        .get(HOST_ID_HEADER)?
        .to_str()
        .ok()?
        .parse()
        .ok()?;
    let sender = response.get_ref().hosts.iter().find(|host| host.host_id == id)?;
    Some(sender.zone.clone())
}

/// Keeps the client's origin at its nearest zone.
pub(crate) async fn follow_nearest_zone(cluster: Arc<Cluster>) {
    let shared = &cluster.shared;
    shared.config.clock.sleep(START_PAUSE).await;
    let mut current = String::new();
    loop {
        let table = cluster.routes.table();
        if table.zones.len() > 1 {
            let round_trips = measure(shared, &table.zones).await;
            if let Some(zone) = nearer_zone(&round_trips, &current) {
                tracing::debug!(zone, ?round_trips, "found the nearest zone");
                current = zone.to_owned();
                shared.adopt_origin(zone);
                cluster.routes.move_to(zone);
                // Follower reads find the replicas in that zone with this map, or else with the next.
                drop(cluster.refresh(u64::MAX).await);
            } else if current.is_empty() && round_trips.len() > 1 {
                // Or else one endpoint would draw all homes to its zone, for no gain.
                shared.adopt_origin("");
                cluster.routes.move_to("");
            }
        }
        shared.config.clock.sleep(INTERVAL).await;
    }
}

/// The nearest zone, if it is clearly nearer than `current`, or than the farthest if that was not measured.
fn nearer_zone<'z>(round_trips: &BTreeMap<&'z str, Duration>, current: &str) -> Option<&'z str> {
    let (zone, least) = round_trips.iter().min_by_key(|(_, round_trip)| **round_trip)?;
    let to_beat = round_trips.get(current).or_else(|| round_trips.values().max())?;
    (*least + MARGIN < *to_beat).then_some(*zone)
}

async fn measure<'z>(
    shared: &Shared,
    zones: &'z BTreeMap<String, Vec<Arc<str>>>,
) -> BTreeMap<&'z str, Duration> {
    let probes: Vec<_> = zones.values().map(|hosts| probe_zone(shared, hosts)).collect();
    let results = join_all(probes).await;
    let measured = zones.keys().zip(results);
    measured
        .filter_map(|(zone, least)| Some((zone.as_str(), least?)))
        .collect()
}

async fn probe_zone(shared: &Shared, hosts: &[Arc<str>]) -> Option<Duration> {
    let first = shared.random_below(hosts.len());
    for address in hosts.iter().cycle().skip(first).take(hosts.len().min(HOSTS_MAX)) {
        if let Ok(Ok(least)) = within(&shared.config.clock, PROBE_TIMEOUT, probe(shared, address)).await {
            return Some(least);
        }
    }
    None
}

/// The shortest round trip to a host.
pub(crate) async fn probe(shared: &Shared, address: &str) -> io::Result<Duration> {
    let clock = &shared.config.clock;
    let (source, mut sink) = split(dial(address, shared).await?);
    sink.write_u8(CLIENT_STREAM).await?;
    let mut reader = Reader::new(source, shared.config.limits.reply_bytes_max);
    let mut writer = Writer::new(sink, usize::MAX);
    // A keepalive from the host would pass for an early answer.
    let mut hello = Some(Hello {
        sign_of_life_ms: u32::MAX,
        ..shared.hello()
    });
    let mut least = Duration::MAX;
    for _ in 0..SAMPLES {
        let sent = clock.now();
        let frame = ClientFrame {
            hello: hello.take(),
            ..ClientFrame::default()
        };
        writer.push(&frame).await?;
        writer.send().await?;
        let answer: ServerFrame = reader.next().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
        if !answer.refused.is_empty() {
            return Err(io::Error::other(answer.refused));
        }
        least = least.min(clock.now().saturating_sub(sent));
        clock.sleep(SAMPLE_PAUSE).await;
    }
    Ok(least)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_origin_changes_only_for_a_clear_difference() {
        let choice = |micros: [u64; 3], current| {
            let round_trips = ["a", "b", "c"].into_iter().zip(micros.map(Duration::from_micros));
            nearer_zone(&round_trips.collect(), current)
        };
        assert_eq!(choice([90, 40, 700], ""), None);
        assert_eq!(choice([900, 400, 30_000], ""), Some("b"));
        assert_eq!(choice([900, 400, 30_000], "a"), None);
        assert_eq!(choice([900, 400, 30_000], "c"), Some("b"));
    }
}
