//! The hosts to play on: CSV with the columns `host,zone,region,lat,lon,capacity_bytes`.

use std::collections::BTreeSet;

use ml::table::{self, HostRow, Input, Place};
use ml::{ZoneMap, ZoneMapError};

/// A host that may hold replicas.
#[derive(Clone, Debug, PartialEq)]
pub struct Site {
    /// Its name, for people.
    pub host: String,
    /// Its fault domain.
    pub zone: String,
    /// The group of zones it lies in.
    pub region: String,
    /// Latitude of the zone in degrees.
    pub lat: f64,
    /// Longitude of the zone in degrees.
    pub lon: f64,
    /// Bytes it offers to shards.
    pub capacity_bytes: u64,
}

/// What is wrong with the hosts.
#[derive(Debug, thiserror::Error)]
pub enum HostsError {
    #[error("line {line}: {reason}")]
    Line { line: u64, reason: String },
    #[error("the file lists no hosts")]
    Count,
    #[error("{}", match .0 { ZoneMapError::Line { line, reason } => format!("line {line}: {reason}") })]
    Zones(#[from] ZoneMapError),
}

/// Reads the hosts, and where their zones lie. Every zone is an origin of its own name.
pub fn read_hosts(input: Input) -> Result<(Vec<Site>, ZoneMap), HostsError> {
    let rows = table::read_hosts(input).map_err(|error| HostsError::Line {
        line: error.line,
        reason: error.reason(),
    })?;
    if rows.is_empty() {
        return Err(HostsError::Count);
    }
    let mut seen = BTreeSet::new();
    let places = rows.iter().map(|row| &row.place);
    let distinct = places.filter(|&place| {
        seen.insert((
            &place.zone,
            &place.region,
            place.lat.to_bits(),
            place.lon.to_bits(),
        ))
    });
    let zones = ZoneMap::of_places(distinct.map(|place| Place {
        name: place.zone.clone(),
        ..place.clone()
    }))?;
    let site = |HostRow {
                    place,
                    capacity_bytes,
                }| Site {
        host: place.name,
        zone: place.zone,
        region: place.region,
        lat: place.lat,
        lon: place.lon,
        capacity_bytes,
    };
    Ok((rows.into_iter().map(site).collect(), zones))
}

#[cfg(test)]
mod tests {
    use placement::Zone;

    use super::*;

    const HEAD: &str = "host,zone,region,lat,lon,capacity_bytes\n";

    #[test]
    fn hosts_share_zones_and_zones_have_one_place() {
        let read_hosts = |text: &[u8]| read_hosts(Input::copy(text, "hosts").unwrap());
        let text = format!("{HEAD}h1,a,east,1.5,2,100\nh2,a,east,1.5,2,200\nh3,b,west,1.5,40,300\n");
        let (sites, zones) = read_hosts(text.as_bytes()).unwrap();
        assert_eq!((sites.len(), sites[1].capacity_bytes), (3, 200));
        assert_eq!(zones.zones(), [Zone::from("a"), Zone::from("b")]);
        assert_eq!(zones.zone_of("b"), Some(&Zone::from("b")));
        let apart = format!("{HEAD}h1,a,east,1,2,100\nh2,a,east,1,3,200\n");
        assert!(matches!(read_hosts(apart.as_bytes()), Err(HostsError::Zones(_))));
        assert!(matches!(read_hosts(HEAD.as_bytes()), Err(HostsError::Count)));
        let lacks = format!("{HEAD}h1,a,east,1,2,many\n");
        assert!(matches!(
            read_hosts(lacks.as_bytes()),
            Err(HostsError::Line { line: 2, .. })
        ));
    }
}
