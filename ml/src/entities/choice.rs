//! Chooses a collection's rule. There are no labels: the objective is the cost of a replay.

use std::ops::Range;

use super::{Geography, MoveRule, Score, Visits};

/// A rule is replaced only on the evidence of this many entities.
pub const ENTITIES_MIN: usize = 100;
const STANDARD_ERRORS: f64 = 2.0;
/// Four weeks are scored, or as far back as it takes to find this many entities.
pub(super) const RECENT_MS: u64 = 28 * 24 * 3_600_000;
pub(super) const RECENT_ENTITIES_MIN: usize = 1_000;

/// The outcome of replaying the menu.
#[derive(Debug, Clone, PartialEq)]
pub struct Choice {
    /// The rule to use from now on.
    pub rule: MoveRule,
    /// The cheapest rule, however weak the evidence.
    pub cheapest: MoveRule,
    /// The entities that had remote accesses.
    pub entities: usize,
    /// The mean latency under `rule`.
    pub mean_ms: f64,
    /// The same under the fixed rule.
    pub fixed_mean_ms: f64,
}

/// The cheapest rule replaces the one in use only on clear evidence. The fixed rule returns as soon as it is cheaper,
/// but not on the few entities that are sampled just after a restart.
#[must_use]
pub fn choose(visits: &Visits, geography: &Geography, scored: &Range<u64>, in_use: MoveRule) -> Choice {
    let replayed = |rule| (rule, visits.replay(Some(rule), geography, scored));
    let (fixed, present) = (replayed(MoveRule::Fixed), replayed(in_use));
    let others = MoveRule::menu().skip(1).map(replayed);
    let cheapest = others.fold(fixed.clone(), |best, next| {
        match next.1.cost_ms() < best.1.cost_ms() {
            true => next,
            false => best,
        }
    });
    let entities = fixed.1.costs_ms.iter().filter(|cost| **cost > 0.0).count();
    let falls_back = entities >= ENTITIES_MIN && fixed.1.cost_ms() < present.1.cost_ms();
    let present = if falls_back { &fixed } else { &present };
    let (rule, score) = if is_clearly_cheaper(&cheapest.1, &present.1) {
        &cheapest
    } else {
        present
    };
    Choice {
        rule: *rule,
        cheapest: cheapest.0,
        entities,
        mean_ms: score.mean_ms(),
        fixed_mean_ms: fixed.1.mean_ms(),
    }
}

/// A paired test, since a few busy entities can dominate the sums.
fn is_clearly_cheaper(new: &Score, old: &Score) -> bool {
    let pairs = old
        .costs_ms
        .iter()
        .zip(&new.costs_ms)
        .filter(|(old, new)| **old + **new > 0.0);
    let savings = Vec::from_iter(pairs.map(|(old, new)| old - new));
    let count = savings.len() as f64;
    let mean = savings.iter().sum::<f64>() / count;
    let variance = savings.iter().map(|saving| (saving - mean).powi(2)).sum::<f64>() / (count - 1.0);
    savings.len() >= ENTITIES_MIN && mean > STANDARD_ERRORS * (variance / count).sqrt()
}

impl Visits {
    /// The times that a cluster scores.
    #[must_use]
    pub fn recent(&self) -> Range<u64> {
        let (mut is_seen, mut seen) = (vec![false; self.entities], 0);
        let enough = self.visits.iter().rfind(|(number, _)| {
            seen += usize::from(!std::mem::replace(&mut is_seen[*number as usize], true));
            seen == RECENT_ENTITIES_MIN
        });
        let [enough_ms, last_ms] =
            [enough, self.visits.last()].map(|it| it.map_or(0, |(_, visit)| visit.at_ms));
        enough_ms.min(last_ms.saturating_sub(RECENT_MS))..u64::MAX
    }
}
