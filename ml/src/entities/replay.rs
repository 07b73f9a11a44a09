//! Replays visits under a rule, with lookups, the stalls of moves, and the cap on unproven moves.
//!
//! It assumes the survival goal `zone`: an access in the entity's region costs nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use placement::Zone;
use placement::planner::RttMatrix;

use super::rule::round_trip;
use super::{MOVE_PRICE_MS, MoveRule, REGIONS_MAX, Record, Sample, UNPROVEN_MAX, Unproven, Visit};

/// A longer visit is replayed in this many steps. Every rule has decided by then.
const STEPS_MAX: u32 = 512;

/// The regions of a collection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Geography {
    /// A row and a column for each region.
    pub round_trips_ms: Vec<Vec<u16>>,
    /// The region of the directory's home.
    pub directory: u8,
}

/// The visits of some entities, in order of time.
#[derive(Debug, Clone)]
pub struct Visits {
    /// Each with its entity's number.
    pub(super) visits: Vec<(u32, Visit)>,
    pub(super) entities: usize,
    /// Of all entities, the part that these are.
    share: f64,
}

/// What the scored accesses cost.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Score {
    /// Their number.
    pub accesses: u64,
    /// The sum of their latencies.
    pub latency_ms: f64,
    /// The moves that they caused.
    pub moves: u64,
    /// By entity, the latency with the price of the moves.
    pub(super) costs_ms: Vec<f64>,
}

#[derive(Clone, Copy)]
struct Entity {
    slot: u8,
    record: Option<Record>,
    /// A bit for each region that has cached the slot.
    cached_in: u64,
    moving: Option<Move>,
    /// The slot that it has left, until it is used again.
    unproven_from: Option<u8>,
}

#[derive(Clone, Copy)]
struct Move {
    to: u8,
    locked_ms: f64,
    done_ms: f64,
}

struct Replay<'a> {
    rule: Option<MoveRule>,
    geography: &'a Geography,
    /// By source and destination.
    unproven: BTreeMap<[u8; 2], Unproven>,
    unproven_max: usize,
}

impl Visits {
    /// From the visits of all entities, each with its entity's hash. Those outside [`REGIONS_MAX`] are ignored.
    pub fn of_all(visits: impl IntoIterator<Item = (u64, Visit)>) -> Self {
        let mut numbers = BTreeMap::new();
        let valid = visits
            .into_iter()
            .filter(|(_, it)| usize::from(it.region.max(it.slot)) < REGIONS_MAX);
        let mut visits = Vec::from_iter(valid.map(|(hash, visit)| {
            let next = numbers.len() as u32;
            (*numbers.entry(hash).or_insert(next), visit)
        }));
        visits.sort_by_key(|(_, visit)| visit.at_ms);
        Self {
            visits,
            entities: numbers.len(),
            share: 1.0,
        }
    }

    /// Joins the logs of the entities that all hosts have sampled.
    #[must_use]
    pub fn of_samples(samples: &[Sample]) -> Self {
        let cutoff = samples
            .iter()
            .map(|sample| sample.cutoff)
            .min()
            .unwrap_or(u64::MAX);
        let logs = samples.iter().flat_map(|sample| sample.logs.range(..=cutoff));
        Self {
            share: cutoff as f64 / u64::MAX as f64,
            ..Self::of_all(logs.flat_map(|(hash, log)| log.iter().map(|visit| (*hash, *visit))))
        }
    }

    /// Replays all visits, and scores those that begin within `scored`. Without a rule, nothing moves.
    #[must_use]
    pub fn replay(&self, rule: Option<MoveRule>, geography: &Geography, scored: &Range<u64>) -> Score {
        let sources = geography.round_trips_ms.len().saturating_sub(1).max(1);
        let mut replay = Replay {
            rule,
            geography,
            unproven: BTreeMap::new(),
            unproven_max: ((UNPROVEN_MAX / sources) as f64 * self.share).ceil() as usize,
        };
        let (mut entities, mut score) = (vec![None; self.entities], self.empty_score());
        for (number, visit) in self.visits.iter().take_while(|(_, it)| it.at_ms < scored.end) {
            let entity = entities[*number as usize].get_or_insert(Entity {
                slot: visit.slot,
                record: None,
                cached_in: 0,
                moving: None,
                unproven_from: None,
            });
            let (latency_ms, moves) = replay.visit(*number, entity, visit);
            if scored.contains(&visit.at_ms) {
                score.accesses += u64::from(visit.accesses);
                score.add(*number, latency_ms, moves);
            }
        }
        score
    }

    /// The least cost of any mover, even one that knows the future and so needs no lookups and stalls nobody.
    #[must_use]
    pub fn optimum(&self, geography: &Geography, scored: &Range<u64>) -> Score {
        /// The cheapest way to have an entity in one slot now: its cost, and the scored latency and moves.
        type Path = (f64, f64, u64);
        let cheapest = |paths: &[Path]| paths.iter().copied().min_by(|a, b| a.0.total_cmp(&b.0));
        let regions = 0..geography.round_trips_ms.len() as u8;
        let (mut entities, mut score) = (vec![Vec::<Path>::new(); self.entities], self.empty_score());
        for (number, visit) in self.visits.iter().take_while(|(_, it)| it.at_ms < scored.end) {
            let (paths, is_scored) = (&mut entities[*number as usize], scored.contains(&visit.at_ms));
            if paths.is_empty() {
                let first = |slot| (if slot == visit.slot { 0.0 } else { f64::INFINITY }, 0.0, 0);
                paths.extend(regions.clone().map(first));
            }
            let (cost, latency_ms, moves) = cheapest(paths).unwrap_or_default();
            let moved = (
                cost + f64::from(MOVE_PRICE_MS),
                latency_ms,
                moves + u64::from(is_scored),
            );
            for (slot, path) in regions.clone().zip(paths) {
                let paid_ms = geography.round_trip(visit.region, slot) * f64::from(visit.accesses);
                let (cost, latency_ms, moves) = if moved.0 < path.0 { moved } else { *path };
                *path = (cost + paid_ms, latency_ms + paid_ms * f64::from(is_scored), moves);
            }
            score.accesses += u64::from(visit.accesses) * u64::from(is_scored);
        }
        for (number, paths) in (0..).zip(entities) {
            let (_, latency_ms, moves) = cheapest(&paths).unwrap_or_default();
            score.add(number, latency_ms, moves);
        }
        score
    }

    fn empty_score(&self) -> Score {
        Score {
            costs_ms: vec![0.0; self.entities],
            ..Score::default()
        }
    }
}

impl Score {
    /// The mean latency, beyond that of a local access.
    #[must_use]
    pub fn mean_ms(&self) -> f64 {
        self.latency_ms / self.accesses.max(1) as f64
    }

    /// The latency with the price of the moves.
    #[must_use]
    pub fn cost_ms(&self) -> f64 {
        self.latency_ms + self.moves as f64 * f64::from(MOVE_PRICE_MS)
    }

    fn add(&mut self, entity: u32, latency_ms: f64, moves: u64) {
        self.latency_ms += latency_ms;
        self.moves += moves;
        self.costs_ms[entity as usize] += latency_ms + moves as f64 * f64::from(MOVE_PRICE_MS);
    }
}

impl Geography {
    /// From the zones of each region. Two regions are as far apart as their nearest zones.
    #[must_use]
    pub fn of(regions: &[BTreeSet<Zone>], rtt: &RttMatrix, directory: u8) -> Self {
        let between = |from: &BTreeSet<Zone>, to: &BTreeSet<Zone>| {
            let pairs = from
                .iter()
                .flat_map(|from| to.iter().map(|to| rtt.micros(from, to)));
            let least = pairs.min().filter(|_| from != to).unwrap_or(0);
            u16::try_from(least.saturating_add(500) / 1_000).unwrap_or(u16::MAX)
        };
        let row = |from| regions.iter().map(|to| between(from, to)).collect();
        Self {
            round_trips_ms: regions.iter().map(row).collect(),
            directory,
        }
    }

    fn round_trip(&self, from: u8, to: u8) -> f64 {
        round_trip(&self.round_trips_ms, from, to).into()
    }
}

impl Replay<'_> {
    /// Returns the sum of the latencies, and the number of moves.
    fn visit(&mut self, number: u32, entity: &mut Entity, visit: &Visit) -> (f64, u64) {
        if entity.record.is_none() && entity.slot == visit.region {
            return (0.0, 0);
        }
        let (steps, mut latency_ms, mut moves) = (visit.accesses.min(STEPS_MAX), 0.0, 0);
        for step in 0..steps {
            let offset_ms = u64::from(visit.duration_ms) * u64::from(step) / u64::from(steps - 1).max(1);
            let now_ms = visit.at_ms.saturating_add(offset_ms);
            let delay_ms = self.find(entity, visit.region, now_ms as f64);
            let round_trip_ms = self.geography.round_trip(visit.region, entity.slot);
            latency_ms += delay_ms + round_trip_ms * f64::from(visit.accesses) / f64::from(steps);
            if let Some(to) = self.decide(number, entity, visit.region, now_ms) {
                // The mover reads the locator. It then locks the entity until the locator is prepared and the target commits.
                let [directory_ms, target_ms] =
                    [self.geography.directory, to].map(|it| self.geography.round_trip(entity.slot, it));
                let locked_ms = now_ms as f64 + delay_ms + round_trip_ms / 2.0 + directory_ms;
                entity.moving = Some(Move {
                    to,
                    locked_ms,
                    done_ms: locked_ms + directory_ms + target_ms,
                });
                moves += 1;
            }
        }
        (latency_ms, moves)
    }

    /// What an access takes before it is sent to the right slot.
    fn find(&self, entity: &mut Entity, region: u8, now_ms: f64) -> f64 {
        let (mut delay_ms, arrival_ms) = (0.0, now_ms + self.geography.round_trip(region, entity.slot) / 2.0);
        if let Some(Move { to, done_ms, .. }) = entity.moving.take_if(|it| arrival_ms >= it.locked_ms) {
            (entity.slot, entity.cached_in, delay_ms) = (to, 0, (done_ms - now_ms).max(0.0));
            entity.record.iter_mut().for_each(Record::note_move);
        }
        if region != entity.slot && entity.cached_in & 1 << region == 0 {
            entity.cached_in |= 1 << region;
            delay_ms += self.geography.round_trip(region, self.geography.directory);
        }
        delay_ms
    }

    /// Takes in an access, and returns the destination of the move that it starts.
    fn decide(&mut self, number: u32, entity: &mut Entity, region: u8, now_ms: u64) -> Option<u8> {
        let (slot, key) = (entity.slot, u64::from(number));
        let record = entity.record.get_or_insert_with(|| Record::new(slot));
        record.note(region, slot, now_ms);
        let is_proven = match entity.moving {
            Some(_) => record.is_used_again(),
            None => record.is_proven(),
        };
        let target = entity.moving.map_or(slot, |moving| moving.to);
        if let Some(from) = entity.unproven_from.take_if(|_| is_proven && region == target) {
            self.unproven.entry([from, target]).or_default().remove(key);
        }
        let rule = self.rule.filter(|_| entity.moving.is_none())?;
        let to = rule.destination(record, slot, &self.geography.round_trips_ms)?;
        entity.unproven_from = None;
        if rule != MoveRule::Fixed && !record.is_used_again() {
            let unproven = self.unproven.entry([slot, to]).or_default();
            unproven
                .has_room(self.unproven_max, now_ms)
                .then(|| unproven.insert(key, now_ms))?;
            entity.unproven_from = Some(slot);
        }
        Some(to)
    }
}
