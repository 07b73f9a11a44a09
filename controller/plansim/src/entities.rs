//! Replays a trace with each key as an entity, by the code with which a collection learns its rule.

use std::collections::{BTreeMap, BTreeSet};

use ml::entities::{Choice, Geography, MoveRule, REGIONS_MAX, Score, Visit, Visits, choose};
use placement::Zone;
use placement::planner::RttMatrix;

use crate::{Site, TraceError, TraceFile};

/// The visits are held in memory, at 32 bytes each.
const ROWS_MAX: usize = 20_000_000;
const SESSION_GAP_MS: u32 = 500;

/// The hosts are in more regions than a collection has slots.
#[derive(Debug, thiserror::Error)]
#[error("{0} regions exceed a collection's limit of {REGIONS_MAX}")]
pub struct TooManyRegions(usize);

/// The regions that have hosts.
pub struct Regions {
    names: Vec<String>,
    round_trips_ms: Vec<Vec<u16>>,
    /// The nearest to each origin.
    by_origin: BTreeMap<Zone, u8>,
}

/// The rules compared on one trace.
pub struct EntityStudy {
    /// What the middle third teaches.
    pub choice: Choice,
    /// On the last third, by policy.
    pub scores: [(&'static str, Score); 4],
    /// The region that is nearest to the accesses.
    pub directory: String,
}

impl Regions {
    /// Numbers them by name.
    pub fn of(sites: &[Site], origins: &BTreeSet<Zone>, rtt: &RttMatrix) -> Result<Self, TooManyRegions> {
        let mut zones = BTreeMap::<&str, BTreeSet<Zone>>::new();
        for site in sites {
            zones
                .entry(&site.region)
                .or_default()
                .insert(Zone(site.zone.clone()));
        }
        if zones.len() > REGIONS_MAX {
            return Err(TooManyRegions(zones.len()));
        }
        let micros = |from: &Zone, to: &BTreeSet<Zone>| to.iter().map(|to| rtt.micros(from, to)).min();
        let nearest = |origin: &Zone| {
            let regions = (0..).zip(zones.values());
            let nearest = regions.min_by_key(|(_, zones)| (!zones.contains(origin), micros(origin, zones)));
            (origin.clone(), nearest.map_or(0, |(number, _)| number))
        };
        Ok(Self {
            names: zones.keys().map(|name| (*name).to_owned()).collect(),
            round_trips_ms: Geography::of(&Vec::from_iter(zones.values().cloned()), rtt, 0).round_trips_ms,
            by_origin: origins.iter().map(nearest).collect(),
        })
    }
}

impl EntityStudy {
    /// An entity starts in the region of its first access. `entity_of` gives the digest of a key's entity, or `None`
    /// for a row that uses none.
    pub fn of(
        file: &TraceFile<'_>,
        regions: &Regions,
        accesses_per_row: u32,
        entity_of: fn(&str) -> Option<u64>,
    ) -> Result<Self, TraceError> {
        let (path, mut visits, mut rows) =
            (file.path.to_owned(), Vec::new(), vec![0_u64; regions.names.len()]);
        for row in file.placed_rows("reading the log")? {
            let (line, entry) = row?;
            let Some(entity) = entity_of(&entry.data_id) else {
                continue;
            };
            if visits.len() == ROWS_MAX {
                return Err(TraceError::Long {
                    path,
                    line,
                    rows_max: ROWS_MAX,
                });
            }
            let zone = file.zones.zone_of(&entry.origin);
            let region = zone
                .and_then(|zone| regions.by_origin.get(zone))
                .copied()
                .unwrap_or(0);
            rows[usize::from(region)] += 1;
            let visit = Visit {
                at_ms: entry.timestamp_ms,
                duration_ms: accesses_per_row.saturating_sub(1).saturating_mul(SESSION_GAP_MS),
                accesses: accesses_per_row,
                region,
                slot: region,
            };
            visits.push((entity, visit));
        }
        let Some(((_, first), (_, last))) = visits.first().zip(visits.last()) else {
            return Err(TraceError::Empty(path));
        };
        let [middle_ms, last_ms] = [1, 2].map(|thirds| first.at_ms + (last.at_ms - first.at_ms) / 3 * thirds);
        let (middle, scored) = (middle_ms..last_ms, last_ms..u64::MAX);
        if !visits.iter().any(|(_, visit)| middle.contains(&visit.at_ms)) {
            return Err(TraceError::NoThirds(path));
        }
        let distance = |row: &Vec<u16>| -> u64 {
            row.iter()
                .zip(&rows)
                .map(|(ms, rows)| u64::from(*ms) * rows)
                .sum()
        };
        let central = (0..)
            .zip(&regions.round_trips_ms)
            .min_by_key(|(_, row)| distance(row));
        let geography = Geography {
            round_trips_ms: regions.round_trips_ms.clone(),
            directory: central.map_or(0, |(number, _)| number),
        };
        let visits = Visits::of_all(visits);
        let choice = choose(&visits, &geography, &middle, MoveRule::Fixed);
        let replay = |rule| visits.replay(rule, &geography, &scored);
        Ok(Self {
            scores: [
                ("never-move", replay(None)),
                ("fixed", replay(Some(MoveRule::Fixed))),
                ("learned", replay(Some(choice.cheapest))),
                ("optimum", visits.optimum(&geography, &scored)),
            ],
            choice,
            directory: regions.names[usize::from(geography.directory)].clone(),
        })
    }
}
