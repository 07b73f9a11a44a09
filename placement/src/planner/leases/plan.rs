//! The planner of read leases: its memory of all shards, its decisions, and what came of them.

use std::collections::{BTreeMap, BTreeSet};

use super::mix::{Mix, scaled};
use super::worth::{Candidate, Distances, GRANT_READS_MILLI, KEEP_READS_MILLI};
use crate::planner::{Forecast, PPM, RttMatrix};
use crate::{Holders, HostId, Placement, ReadRule, Region, Shard, ShardId, Zone};

/// A region that loses a lease waits this long for the next, so that bursts do not fill the log.
const COOLDOWN_MS: u64 = 30_000;
/// The most that a window's forecast weighs. It decides for a quiet shard, and yields to the accesses of a busy one.
const FORECAST_MILLI_MAX: u64 = 100_000;

/// The accesses from one origin that one host served in a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    /// The serving host.
    pub host: HostId,
    /// The shard.
    pub shard: ShardId,
    /// The clients' zone.
    pub origin: Zone,
    /// Reads.
    pub reads: u64,
    /// Writes.
    pub writes: u64,
}

/// The accesses that were counted while a shard had holders, priced by their round trips.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Reads that holders served.
    pub reads: u64,
    /// Their round trips to the home.
    pub saved_micros: u64,
    /// Writes.
    pub writes: u64,
    /// Their wait for holders beyond the quorum.
    pub lost_micros: u64,
}

/// Whether a plan may add holders. It may always withdraw them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Growth {
    /// It may.
    Allowed,
    /// The balancer is paused.
    Paused,
}

/// The controller's memory of the shards in use. A new controller keeps the holders until it has seen accesses.
#[derive(Clone, Debug, Default)]
pub struct LeasePlanner {
    mixes: BTreeMap<ShardId, Mix>,
    outcomes: BTreeMap<ShardId, Outcome>,
    /// The milliseconds that are left of each.
    cooldowns: BTreeMap<(ShardId, Region), u64>,
}

impl LeasePlanner {
    /// Takes in the accesses of the last `span_ms`.
    pub fn observe(&mut self, placement: &Placement, rtt: &RttMatrix, served: &[Served], span_ms: u64) {
        let (regions, mut latest) = (regions_by_zone(placement), BTreeMap::<ShardId, Mix>::new());
        for served in served {
            let mix = latest.entry(served.shard).or_default();
            *mix.reads_milli
                .entry(regions.get(&served.origin).cloned())
                .or_default() += served.reads * 1_000;
            mix.writes_milli += served.writes * 1_000;
            self.measure(placement, rtt, served);
        }
        let mut before = std::mem::take(&mut self.mixes);
        for shard in placement.data_shards() {
            let mut mix = before.remove(&shard.id).unwrap_or_else(|| first_mix(shard));
            mix.advance(Mix {
                span_ms,
                ..latest.remove(&shard.id).unwrap_or_default()
            });
            if mix.total_milli() >= KEEP_READS_MILLI || !shard.holders.regions.is_empty() {
                self.mixes.insert(shard.id, mix);
            }
        }
        self.cooldowns.retain(|_, left_ms| {
            *left_ms = left_ms.saturating_sub(span_ms);
            *left_ms > 0
        });
        self.outcomes.retain(|shard, _| self.mixes.contains_key(shard));
    }

    /// Takes in the forecast of a window that begins now, so that leases can precede their reads.
    pub fn anticipate(&mut self, placement: &Placement, forecast: &Forecast, window_ms: u64) {
        let regions = regions_by_zone(placement);
        for (id, expected) in &forecast.shards {
            let Some(shard) = placement.shard(*id) else {
                continue;
            };
            let mut mix = Mix {
                writes_milli: expected.writes_milli,
                span_ms: window_ms,
                ..Mix::default()
            };
            for (origin, ppm) in expected.shares.iter() {
                let reads_milli = scaled(expected.reads_milli, ppm.into(), PPM.into());
                *mix.reads_milli.entry(regions.get(origin).cloned()).or_default() += reads_milli;
            }
            mix.limit(FORECAST_MILLI_MAX);
            self.mixes.entry(*id).or_insert_with(|| first_mix(shard)).add(mix);
        }
    }

    /// The shards whose holders should change.
    pub fn plan(
        &mut self,
        placement: &Placement,
        rtt: &RttMatrix,
        growth: Growth,
    ) -> BTreeMap<ShardId, Holders> {
        let (mut changes, mut withdrawn) = (BTreeMap::new(), Vec::new());
        for (distances, mix) in self.shards(placement, rtt) {
            let (shard, held) = (distances.shard, &distances.shard.holders.regions);
            let holders = match placement.read_rule(shard) {
                ReadRule::Local if placement.slot_home(shard).is_some() => Holders {
                    regions: BTreeSet::new(),
                    reason: "its entities move to their readers instead".to_owned(),
                },
                ReadRule::Local => self.choose(&distances, mix, growth),
                _ if held.is_empty() => continue,
                rule => Holders {
                    regions: BTreeSet::new(),
                    reason: format!("the read rule changed to {rule}"),
                },
            };
            if holders.regions != *held {
                withdrawn.extend(
                    held.difference(&holders.regions)
                        .map(|region| (shard.id, region.clone())),
                );
                changes.insert(shard.id, holders);
            }
        }
        self.cooldowns
            .extend(withdrawn.into_iter().map(|lease| (lease, COOLDOWN_MS)));
        changes
    }

    fn choose(&self, distances: &Distances<'_>, mix: &Mix, growth: Growth) -> Holders {
        let (shard, mut candidates) = (distances.shard, distances.candidates(mix));
        for candidate in &mut candidates {
            let must_wait = growth == Growth::Paused
                || self.cooldowns.contains_key(&(shard.id, candidate.region.clone()));
            if must_wait && !shard.holders.regions.contains(&candidate.region) {
                candidate.defer();
            }
        }
        holders_of(&candidates, &distances.home.region)
    }

    /// What a lease is worth in each region with a voter, whatever the shard's rule.
    pub fn candidates(&self, placement: &Placement, rtt: &RttMatrix, shard: &Shard) -> Vec<Candidate> {
        let mix = self.mixes.get(&shard.id).cloned().unwrap_or_default();
        Distances::of(placement, rtt, shard).map_or_else(Vec::new, |distances| distances.candidates(&mix))
    }

    /// What a shard's holders have brought.
    pub fn outcome(&self, shard: ShardId) -> Outcome {
        self.outcomes.get(&shard).copied().unwrap_or_default()
    }

    /// What the rule `local` would save the mean access to the shards under `index`; `None` without such accesses.
    pub fn forgone_micros(&self, placement: &Placement, rtt: &RttMatrix) -> Option<u64> {
        let (mut saved, mut rates) = (0_u128, 0_u128);
        for (distances, mix) in self.shards(placement, rtt) {
            if placement.read_rule(distances.shard) == ReadRule::Index {
                let total = mix.total_milli();
                let at_home = scaled(distances.quorum_micros(), total - mix.writes_milli, total);
                let rate = u128::from(scaled(total, 1_000, mix.span_ms));
                saved += rate * u128::from(at_home + gain_micros(&distances.candidates(mix)));
                rates += rate;
            }
        }
        u64::try_from(saved.checked_div(rates)?).ok()
    }

    fn shards<'a>(
        &'a self,
        placement: &'a Placement,
        rtt: &'a RttMatrix,
    ) -> impl Iterator<Item = (Distances<'a>, &'a Mix)> {
        self.mixes
            .iter()
            .filter_map(move |(id, mix)| Some((Distances::of(placement, rtt, placement.shard(*id)?)?, mix)))
    }

    fn measure(&mut self, placement: &Placement, rtt: &RttMatrix, served: &Served) {
        let Some(distances) = placement
            .shard(served.shard)
            .and_then(|shard| Distances::of(placement, rtt, shard))
        else {
            return;
        };
        let holders = placement.holders(distances.shard);
        let Some(farthest) = holders.iter().map(|host| distances.micros(*host)).max() else {
            return;
        };
        let outcome = self.outcomes.entry(served.shard).or_default();
        outcome.writes += served.writes;
        outcome.lost_micros += served.writes * farthest.saturating_sub(distances.quorum_micros());
        if holders.contains(&served.host) {
            outcome.reads += served.reads;
            outcome.saved_micros += served.reads * distances.micros(served.host);
        }
    }
}

fn regions_by_zone(placement: &Placement) -> BTreeMap<&Zone, Region> {
    placement
        .hosts()
        .values()
        .map(|host| (&host.zone, host.region.clone()))
        .collect()
}

/// After a split or a change of controller, each holder is credited with the reads that it once needed.
fn first_mix(shard: &Shard) -> Mix {
    let regions = shard.holders.regions.iter();
    Mix {
        reads_milli: regions
            .map(|region| (Some(region.clone()), GRANT_READS_MILLI))
            .collect(),
        ..Mix::default()
    }
}

fn gain_micros(candidates: &[Candidate]) -> u64 {
    candidates.iter().map(Candidate::gain_micros).sum()
}

fn holders_of(candidates: &[Candidate], home: &Region) -> Holders {
    let chosen = candidates.iter().filter(|candidate| candidate.is_chosen());
    let mut regions = BTreeSet::from_iter(chosen.map(|candidate| candidate.region.clone()));
    if !regions.is_empty() {
        // Its reads then stay local when the home leaves.
        regions.insert(home.clone());
    }
    let reason = match candidates {
        [] => "no leases: all voters are in one region".to_owned(),
        _ => Vec::from_iter(candidates.iter().map(Candidate::to_string)).join("; "),
    };
    Holders { regions, reason }
}
