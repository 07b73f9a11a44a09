//! Files that put names on the map: hosts, and the zones of origins.

use std::collections::BTreeMap;

use crate::columns::Column;
use crate::number::{BYTES, Quantity, Units, degrees};
use crate::row::{Cell, Row};
use crate::table::{Kind, Table};
use crate::{Error, Input, Problem, excerpt};

const HOSTS_MAX: usize = 10_000;
const ORIGINS_MAX: usize = 1_000_000;

const DEGREES: Units = &[("deg degrees", 1)];
const LAT: Column = Column::new("lat", "lat latitude", "").with_units(DEGREES);
const LON: Column = Column::new("lon", "lon lng long longitude", "").with_units(DEGREES);
const REGION: Column = Column::new("region", "region", "").optional("each zone is its own region");
const ORIGIN: Column = Column::new("origin", "origin", "name location site city source");
pub(crate) const ZONE: Column = Column::new("zone", "zone az availabilityzone", "dc datacenter");
const ZONES: [Column; 5] = [
    ORIGIN,
    LAT,
    LON,
    ZONE.optional("each origin is its own zone"),
    REGION,
];
pub(crate) const HOSTS: [Column; 6] = [
    Column::new("host", "host hostname", "name node server hostid id"),
    LAT,
    LON,
    ZONE,
    REGION,
    Column::new("capacity_bytes", "capacity", "disk disksize storage size").with_units(BYTES),
];

const CAPACITY: Quantity = Quantity {
    units: BYTES,
    base: 1,
    max: u64::MAX,
    expected: "a size below 16 EiB, such as 1000000 or 100 GB",
};

/// Where a host or an origin is.
#[derive(Clone, Debug, PartialEq)]
pub struct Place {
    /// Its line.
    pub line: u64,
    /// The host or origin.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// The zone's region.
    pub region: String,
    /// Latitude in degrees.
    pub lat: f64,
    /// Longitude in degrees.
    pub lon: f64,
}

/// A row of a hosts file.
#[derive(Clone, Debug, PartialEq)]
pub struct HostRow {
    /// The host's name and location.
    pub place: Place,
    /// Space for shards.
    pub capacity_bytes: u64,
}

/// Reads `host,zone,region,lat,lon,capacity_bytes`. No host may be listed twice.
pub fn read_hosts(input: Input) -> Result<Vec<HostRow>, Error> {
    let mut table = Table::open(input, &HOSTS, Kind::List)?;
    let (mut hosts, mut lines) = (Vec::new(), BTreeMap::new());
    let (mut zones, mut regions) = (BTreeMap::new(), BTreeMap::new());
    while let Some(row) = table.next_row()? {
        let [host, _, _, zone, region, capacity] = row.fields();
        let mut place = place(row)?;
        if let Some(first) = lines.insert(place.name.to_lowercase(), row.line) {
            return Err(host.error(Problem::Duplicate {
                what: excerpt(&place.name),
                first,
            }));
        }
        if hosts.len() == HOSTS_MAX {
            return Err(Problem::limit(HOSTS_MAX, "hosts").at(row.line));
        }
        respell(&mut place.zone, zone, &mut zones);
        respell(&mut place.region, region, &mut regions);
        let capacity_bytes = capacity.parse(|text| CAPACITY.parse(text, capacity.unit()))?;
        if capacity_bytes < 1_000_000 && capacity.unit().is_none() {
            capacity.warn("a capacity is below 1 MB; a number without a unit is in bytes");
        }
        hosts.push(HostRow {
            place,
            capacity_bytes,
        });
    }
    Ok(hosts)
}

/// Reads `origin,lat,lon`, with `zone` and `region` if the file has them.
pub fn read_zones(input: Input) -> Result<Vec<Place>, Error> {
    read_places(input, &ZONES)
}

/// Reads `origin,lat,lon` alone: each origin is its own zone and region.
pub fn read_origins(input: Input) -> Result<Vec<Place>, Error> {
    read_places(input, &[ORIGIN, LAT, LON])
}

fn read_places(input: Input, columns: &[Column]) -> Result<Vec<Place>, Error> {
    let mut table = Table::open(input, columns, Kind::List)?;
    let mut places = Vec::new();
    while let Some(row) = table.next_row()? {
        if places.len() == ORIGINS_MAX {
            return Err(Problem::limit(ORIGINS_MAX, "origins").at(row.line));
        }
        places.push(place(row)?);
    }
    Ok(places)
}

/// Gives a label its first spelling. Otherwise `EU` and `eu` would be two failure domains.
fn respell(label: &mut String, cell: Cell<'_>, spellings: &mut BTreeMap<String, String>) {
    let first = spellings
        .entry(label.trim_end_matches('.').to_lowercase())
        .or_insert_with(|| label.clone());
    if first != label {
        cell.warn("read as the name that an earlier line spells differently");
        label.clone_from(first);
    }
    if !label.is_ascii() {
        cell.warn("a name is not ASCII, so names that look the same may count as different");
    }
}

fn place(row: Row<'_>) -> Result<Place, Error> {
    let [name, lat, lon, zone, region] = row.fields();
    let zone = if zone.is_present() { zone } else { name };
    let region = if region.is_present() { region } else { zone };
    let angle = |cell: Cell<'_>, max, hemispheres, expected| {
        cell.parse(|text| degrees(text, max, hemispheres).ok_or_else(|| Problem::value(text, expected)))
    };
    Ok(Place {
        line: row.line,
        name: name.name()?.to_owned(),
        zone: zone.name()?.to_owned(),
        region: region.name()?.to_owned(),
        lat: angle(lat, 90.0, ['N', 'S'], "a latitude from -90 to 90")?,
        lon: angle(lon, 180.0, ['E', 'W'], "a longitude from -180 to 180")?,
    })
}
