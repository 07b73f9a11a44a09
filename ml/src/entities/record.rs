//! What is known of an entity that has been used from another region. It holds the evidence of every rule, so a collection
//! can change its rule at any time.

use serde::{Deserialize, Serialize};

/// Accesses this close together, such as those of one transaction, share a round trip.
const BURST_MS: u64 = 10;
/// A visit is a run of accesses from one region that are less than this apart.
pub(super) const VISIT_GAP_MS: u64 = 60_000;
/// A job that makes a call or two has finished with an entity by then.
const REUSE_MS: u64 = 400;
/// What each visit leaves of the recent and of the lasting counts.
const DECAYS: [f32; 2] = [0.85, 0.97];
/// The visits that the entity's first region is credited with.
const FIRST_VISITS: f32 = 2.0;

/// The price of a move under the fixed rule, in remote accesses.
const THRESHOLD_MIN: u16 = 5;
/// The limit of the threshold under interleaved accesses, and under repeated departures.
const THRESHOLD_SHARED_MAX: u16 = 32;
const THRESHOLD_MAX: u16 = 256;
/// The weight of an access from any other region. A candidate therefore needs over two thirds of all accesses.
const DISSENT: u16 = 2;
/// A batch job has finished with an entity by then.
pub const SPAN_MS: u64 = 2_000;
const LEAD_MEMORY_MS: u64 = 20 * 60_000;

/// An entity's present visit, its habits, and the fixed rule's count.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub(super) visit: Run,
    pub(super) habits: [Habit; 4],
    pub(super) lead: Lead,
    /// The first local access since the last move, or 0 if that began a new visit.
    local_since_ms: Option<u64>,
}

/// Accesses from one region.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Run {
    pub(super) region: u8,
    pub(super) accesses: u16,
    first_ms: u64,
    last_ms: u64,
}

/// A region's recent and lasting counts of visits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Habit {
    pub(super) region: u8,
    pub(super) counts: [f32; 2],
}

/// A one-sided CUSUM test for one candidate region, which a majority vote chooses. Its threshold rises whenever the evidence
/// was misleading, so an entity that two regions share comes to rest.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Lead {
    pub(super) run: Run,
    pub(super) threshold: u16,
    /// For leaving the previous slot again.
    threshold_there: u16,
    /// Whether the last access was the candidate's.
    is_rising: bool,
}

impl Record {
    /// For an entity in `slot`, before its first remote access.
    #[must_use]
    pub fn new(slot: u8) -> Self {
        let mut habits = [Habit::default(); 4];
        habits[0] = Habit {
            region: slot,
            counts: [FIRST_VISITS; 2],
        };
        Self {
            visit: Run::default(),
            habits,
            lead: Lead::NEW,
            local_since_ms: None,
        }
    }

    /// Takes in an access from `region` while the entity is in `slot`. False if it shares the previous one's round trip.
    pub fn note(&mut self, region: u8, slot: u8, now_ms: u64) -> bool {
        match region == slot {
            true => self.lead.oppose(),
            false => self.lead.support(region, now_ms),
        }
        let (gap_ms, visit) = (now_ms.abs_diff(self.visit.last_ms), &mut self.visit);
        let is_new = visit.accesses == 0 || visit.region != region || gap_ms >= VISIT_GAP_MS;
        if region == slot {
            self.local_since_ms.get_or_insert(if is_new { 0 } else { now_ms });
        }
        if is_new {
            *visit = Run::begun(region, now_ms);
            self.count_visit(region);
        } else if gap_ms < BURST_MS {
            return false;
        } else {
            (visit.accesses, visit.last_ms) = (visit.accesses.saturating_add(1), now_ms);
        }
        true
    }

    /// Takes in an access from a region that no move would help.
    pub fn note_elsewhere(&mut self) {
        self.lead.oppose();
    }

    /// Should the entity come back soon, the fixed rule is slower to let it leave again.
    pub fn note_move(&mut self) {
        self.local_since_ms = None;
        let lead = &mut self.lead;
        let doubled = lead.threshold.saturating_mul(2).min(THRESHOLD_MAX);
        (lead.threshold, lead.threshold_there) = (lead.threshold_there, doubled);
        (lead.run.accesses, lead.is_rising) = (0, false);
    }

    /// After a move has failed, the entity needs new evidence.
    pub fn note_failure(&mut self) {
        (self.lead.run.accesses, self.visit.accesses) = (0, 0);
    }

    /// Whether the present visit has outlasted that of a job. Otherwise a move is [unproven](super::Unproven).
    #[must_use]
    pub fn is_used_again(&self) -> bool {
        self.visit.span_ms() >= REUSE_MS
    }

    /// The same for the use since its last move. The first local access does not count: the move may have stalled it.
    #[must_use]
    pub fn is_proven(&self) -> bool {
        self.local_since_ms
            .is_some_and(|since_ms| self.visit.last_ms.saturating_sub(since_ms) >= REUSE_MS)
    }

    /// Whether another region has kept using the entity for [`SPAN_MS`].
    #[must_use]
    pub fn is_sustained(&self) -> bool {
        self.lead.run.span_ms() >= SPAN_MS
    }

    /// A new region replaces the one with the fewest lasting visits, but not that of the previous visit, which is the first.
    fn count_visit(&mut self, region: u8) {
        let habits = &mut self.habits;
        let known = habits.iter().position(|habit| habit.region == region);
        let rarest =
            || (1..habits.len()).min_by(|a, b| habits[*a].counts[1].total_cmp(&habits[*b].counts[1]));
        let index = known.or_else(rarest).unwrap_or(0);
        if known.is_none() {
            habits[index] = Habit {
                region,
                counts: [0.0; 2],
            };
        }
        habits[..=index].rotate_right(1);
        for (place, habit) in habits.iter_mut().enumerate() {
            for (count, decay) in habit.counts.iter_mut().zip(DECAYS) {
                *count = *count * decay + f32::from(place == 0);
            }
        }
    }
}

impl Run {
    fn begun(region: u8, now_ms: u64) -> Self {
        Self {
            region,
            accesses: 1,
            first_ms: now_ms,
            last_ms: now_ms,
        }
    }

    fn span_ms(&self) -> u64 {
        self.last_ms.saturating_sub(self.first_ms)
    }
}

impl Lead {
    const NEW: Self = Self {
        run: Run {
            region: 0,
            accesses: 0,
            first_ms: 0,
            last_ms: 0,
        },
        threshold: THRESHOLD_MIN,
        threshold_there: THRESHOLD_MIN,
        is_rising: false,
    };

    fn support(&mut self, region: u8, now_ms: u64) {
        let gap_ms = now_ms.abs_diff(self.run.last_ms);
        if gap_ms >= LEAD_MEMORY_MS {
            *self = Self::NEW;
        }
        if self.run.accesses == 0 {
            (self.run, self.is_rising) = (Run::begun(region, now_ms), true);
        } else if self.run.region != region {
            self.oppose();
        } else if gap_ms >= BURST_MS {
            // A move that is held back must not pile up evidence that outlasts its cause.
            let accesses_max = self.threshold.saturating_mul(2);
            self.run.accesses = self.run.accesses.saturating_add(1).min(accesses_max);
            (self.run.last_ms, self.is_rising) = (now_ms, true);
        }
    }

    fn oppose(&mut self) {
        self.run.accesses = self.run.accesses.saturating_sub(DISSENT);
        if std::mem::take(&mut self.is_rising) && self.threshold < THRESHOLD_SHARED_MAX {
            self.threshold += DISSENT;
        }
    }
}
