//! One host's bounded sample of a collection's visits. It holds hashes, not ids.
//!
//! It keeps the entities whose hash lies below a cutoff. All hosts therefore sample the same entities, and their logs join
//! into whole ones, across moves.

use std::collections::{BTreeMap, VecDeque};

use super::choice::{RECENT_ENTITIES_MIN, RECENT_MS};
use super::record::VISIT_GAP_MS;

const ENTITIES_MAX: usize = 4_096;
const VISITS_PER_ENTITY: usize = 256;

/// A run of accesses to one entity from one region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Visit {
    /// The time of the first access.
    pub at_ms: u64,
    /// Until the last. A replay spreads the others evenly.
    pub duration_ms: u32,
    /// Their number.
    pub accesses: u32,
    /// Where they came from.
    pub region: u8,
    /// Where the entity was.
    pub slot: u8,
}

/// The latest visits of some entities.
#[derive(Debug, Clone)]
pub struct Sample {
    /// The highest hash that is sampled.
    pub cutoff: u64,
    /// By hash.
    pub logs: BTreeMap<u64, VecDeque<Visit>>,
    /// All that were ever taken in.
    pub accesses: u64,
    visits: usize,
}

impl Default for Sample {
    fn default() -> Self {
        Self {
            cutoff: u64::MAX,
            logs: BTreeMap::new(),
            accesses: 0,
            visits: 0,
        }
    }
}

impl Sample {
    /// Takes in an access, and stays within `visits_max`.
    pub fn note(&mut self, hash: u64, region: u8, slot: u8, now_ms: u64, visits_max: usize) {
        if hash > self.cutoff {
            return;
        }
        self.accesses += 1;
        let log = self.logs.entry(hash).or_default();
        if let Some(last) = log.back_mut().filter(|it| (it.region, it.slot) == (region, slot))
            && let Ok(duration_ms) = u32::try_from(now_ms.saturating_sub(last.at_ms))
            && u64::from(duration_ms.abs_diff(last.duration_ms)) < VISIT_GAP_MS
        {
            (last.duration_ms, last.accesses) = (duration_ms, last.accesses.saturating_add(1));
            return;
        }
        match log.len() {
            VISITS_PER_ENTITY => drop(log.pop_front()),
            _ => self.visits += 1,
        }
        log.push_back(Visit {
            at_ms: now_ms,
            duration_ms: 0,
            accesses: 1,
            region,
            slot,
        });
        while (self.logs.len() > ENTITIES_MAX || self.visits > visits_max)
            && let Some((highest, log)) = self.logs.pop_last()
        {
            (self.cutoff, self.visits) = (highest.saturating_sub(1), self.visits - log.len());
        }
    }

    /// Lets entities that have been idle for weeks make room for others.
    pub fn expire(&mut self, visits_max: usize) {
        let last_ms = |log: &VecDeque<Visit>| log.back().map_or(0, |visit| visit.at_ms);
        let mut times = Vec::from_iter(self.logs.values().map(last_ms));
        times.sort_unstable_by(|a, b| b.cmp(a));
        if let Some(kept_ms) = times.get(RECENT_ENTITIES_MIN) {
            let oldest_ms = times[0].saturating_sub(RECENT_MS).min(*kept_ms);
            self.logs.retain(|_, log| last_ms(log) >= oldest_ms);
            self.visits = self.logs.values().map(VecDeque::len).sum();
        }
        if self.logs.len() < ENTITIES_MAX / 2 && self.visits < visits_max / 2 {
            self.cutoff = self.cutoff.saturating_mul(2);
        }
    }
}
