//! Where hosts and clients stand: three regions with two zones each, and one host in each zone.
//!
//! A zone file that already has this shape is used as it is. Otherwise the regions are the three of its
//! places that minimize the round trips of the training accesses (k-median, by exhaustive search), and each
//! access is made by a client in the first zone of its nearest region. The way from a user to that client is
//! the same under every placement, and is not counted.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ml::ZoneMap;
use placement::Zone;
use placement::planner::RttMatrix;

use super::{DemoError, to_csv};

pub(super) const REGIONS: usize = 3;
const ZONE_SUFFIXES: [&str; 2] = ["a", "b"];
/// Bounds the search: only the busiest places can become regions.
const CANDIDATES_MAX: usize = 24;
/// Hosts accept 64 characters; the rest is room for suffixes.
const LABEL_CHARS_MAX: usize = 56;
/// The round trip between two zones of a region. The emulated network does not delay a shorter one.
pub const ZONE_RTT_MICROS: u32 = 2_000;

/// Accesses by the zone that they come from.
pub(super) type Load = BTreeMap<Zone, u64>;

/// A zone with a host in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Site {
    /// The zone.
    pub zone: Zone,
    /// Its region.
    pub region: String,
}

#[derive(Debug)]
pub(super) struct Topology {
    /// The one nearest to all clients first: its host initializes and controls the cluster.
    pub(super) sites: Vec<Site>,
    /// The hosts' zones, each an origin of its own name.
    pub(super) zones: ZoneMap,
    pub(super) rtt: RttMatrix,
    /// For each zone of the zone file, the zone of the client that makes its accesses.
    pub(super) clients: BTreeMap<Zone, Zone>,
}

impl Topology {
    pub(super) fn new(given: &ZoneMap, load: &Load) -> Result<Self, DemoError> {
        let mut places: Vec<(Site, Zone)> = Vec::new();
        let mut clients = BTreeMap::new();
        if is_deployment(given) {
            places.extend(sites_of(given).map(|site| (site.clone(), site.zone)));
            clients.extend(given.zones().into_iter().map(|zone| (zone.clone(), zone)));
        } else {
            let centers = centers(given, load).ok_or(DemoError::TooFewPlaces(given.zones().len()))?;
            let site = |center: &Zone, suffix| Site {
                zone: Zone(format!("{center}-{suffix}")),
                region: center.0.clone(),
            };
            for center in &centers {
                places.extend(ZONE_SUFFIXES.map(|suffix| (site(center, suffix), center.clone())));
            }
            for zone in given.zones() {
                let nearest = centers
                    .iter()
                    .min_by_key(|center| given.rtt_micros(&zone, center));
                clients.extend(nearest.map(|center| (zone, site(center, ZONE_SUFFIXES[0]).zone)));
            }
        }
        let (mut zone_labels, mut region_labels) = (Labels::default(), Labels::default());
        for (site, _) in &mut places {
            zone_labels.rename(&mut site.zone.0);
            region_labels.rename(&mut site.region);
        }
        clients
            .values_mut()
            .for_each(|zone| zone_labels.rename(&mut zone.0));
        let zones = zone_map(given, &places)?;
        let rtt = round_trips(&zones);
        let mut sites: Vec<Site> = sites_of(&zones).collect();
        sites.sort_by_key(|site| {
            let micros = |from| u64::from(rtt.micros(&clients[from], &site.zone));
            load.iter().map(|(from, count)| count * micros(from)).sum::<u64>()
        });
        Ok(Self {
            sites,
            zones,
            rtt,
            clients,
        })
    }
}

/// Turns names such as `South, US` into distinct labels that hosts accept.
#[derive(Default)]
struct Labels(BTreeMap<String, String>);

impl Labels {
    fn rename(&mut self, name: &mut String) {
        if !self.0.contains_key(name) {
            let words = name.split(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.'));
            let mut label = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
            label.truncate(LABEL_CHARS_MAX);
            while label.is_empty() || self.0.values().any(|taken| *taken == label) {
                label += &self.0.len().to_string();
            }
            self.0.insert(name.clone(), label);
        }
        *name = self.0[name].clone();
    }
}

fn sites_of(zones: &ZoneMap) -> impl Iterator<Item = Site> {
    zones.zones().into_iter().filter_map(|zone| {
        let region = zones.site(&zone)?.region.clone();
        Some(Site { zone, region })
    })
}

fn is_deployment(given: &ZoneMap) -> bool {
    let mut zones: BTreeMap<String, usize> = BTreeMap::new();
    for site in sites_of(given) {
        *zones.entry(site.region).or_default() += 1;
    }
    zones.into_values().eq([ZONE_SUFFIXES.len(); REGIONS])
}

fn centers(given: &ZoneMap, load: &Load) -> Option<[Zone; REGIONS]> {
    let mut places = given.zones();
    places.sort_by_key(|zone| Reverse(load.get(zone)));
    places.truncate(CANDIDATES_MAX);
    let triples = (0..places.len()).flat_map(|c| (0..c).flat_map(move |b| (0..b).map(move |a| [a, b, c])));
    let cost = |centers: &[Zone; REGIONS]| -> u64 {
        let nearest = |from| centers.iter().filter_map(|to| given.rtt_micros(from, to)).min();
        load.iter()
            .map(|(from, count)| count * nearest(from).unwrap_or(0))
            .sum()
    };
    triples
        .map(|triple| triple.map(|at| places[at].clone()))
        .min_by_key(cost)
}

/// Gives each site the coordinates of the zone that it is paired with.
fn zone_map(given: &ZoneMap, places: &[(Site, Zone)]) -> Result<ZoneMap, DemoError> {
    let rows = places.iter().filter_map(|(site, place)| {
        let place = given.site(place)?;
        Some((&site.zone.0, &site.zone.0, &site.region, place.lat, place.lon))
    });
    Ok(ZoneMap::read(
        to_csv("origin,zone,region,lat,lon", rows).as_slice(),
    )?)
}

fn round_trips(zones: &ZoneMap) -> RttMatrix {
    let mut rtt = RttMatrix::default();
    for from in zones.zones() {
        for to in zones.zones() {
            let micros = u32::try_from(zones.rtt_micros(&from, &to).unwrap_or(0)).unwrap_or(u32::MAX);
            let least = if from == to { 0 } else { ZONE_RTT_MICROS };
            rtt.insert(from.clone(), to, micros.max(least));
        }
    }
    rtt
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origins(rows: &str) -> ZoneMap {
        ZoneMap::of_origins(format!("origin,lat,lon\n{rows}").as_bytes()).unwrap()
    }

    #[test]
    fn regions_cover_the_load_and_clients_use_the_nearest() {
        let given = origins("city,0,0\nsuburb,0,1\neast,0,40\nwest,0,-50\nidle,0,-90\n");
        let load = [("city", 100), ("suburb", 90), ("east", 10), ("west", 10)];
        let load = load.map(|(zone, count)| (zone.into(), count)).into();
        let topology = Topology::new(&given, &load).unwrap();
        let zones: Vec<&str> = topology.sites.iter().map(|site| site.zone.0.as_str()).collect();
        assert_eq!(
            zones,
            ["city-a", "city-b", "east-a", "east-b", "west-a", "west-b"]
        );
        assert_eq!(topology.clients[&Zone::from("suburb")].0, "city-a");
        assert_eq!(topology.clients[&Zone::from("idle")].0, "west-a");
        let from_city = |to: &str| topology.rtt.micros(&"city-a".into(), &to.into());
        assert_eq!(
            ["city-a", "city-b", "east-b"].map(from_city),
            [500, 2_000, 45_478]
        );

        let again = Topology::new(&topology.zones, &Load::new()).unwrap();
        assert_eq!(again.zones, topology.zones, "three regions of two zones are kept");
        assert!(again.clients.iter().all(|(zone, client)| zone == client));
    }

    #[test]
    fn two_places_are_too_few() {
        let refused = Topology::new(&origins("a,0,0\nb,0,9\n"), &Load::new());
        assert!(matches!(refused, Err(DemoError::TooFewPlaces(2))));
    }

    #[test]
    fn any_names_become_distinct_labels() {
        let given = origins("\"South, US\",0,0\nSouth US,0,9\n東京,0,90\n");
        let topology = Topology::new(&given, &Load::new()).unwrap();
        assert_eq!(topology.sites.len(), 6);
        let zones = Vec::from_iter(topology.clients.values().map(|zone| zone.0.as_str()));
        assert_eq!(zones, ["South-US-a", "South-US-a2", "a"]);
    }
}
