//! Scattered locality: keys that are each used from one region, in ranges that mix the regions.
//!
//! Any key looks local in a small sample. So a key's home is chosen from one window and scored on the next one in
//! which it is used. Its range's home is chosen in hindsight for each window, so that load which moves as a whole
//! does not count. Keys that were sampled in only one window are assumed to be like the others.

use std::collections::BTreeMap;

use super::sample::{HomeCosts, KeyAccess, parts};

/// Standard deviations by which the keys' own homes must be better.
const DEVIATIONS_MIN: f64 = 5.0;

/// What a home for each key would gain over a home for each range.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Scatter {
    /// The share of the accesses that would be served nearer, less those that would be served farther.
    pub share: f64,
    /// What the mean access would save.
    pub saved_micros: f64,
}

impl Scatter {
    /// What remains in a sorted sample after sorted `cuts`; zero unless it is beyond chance.
    pub(super) fn of(sample: &[KeyAccess<'_>], cuts: &[&[u8]], costs: &HomeCosts) -> Self {
        let mut scores = Scores::default();
        for part in parts(sample, cuts) {
            scores.add_range(part, costs);
        }
        if scores.saved_micros <= DEVIATIONS_MIN * scores.squares.sqrt() {
            return Self::default();
        }
        Self {
            share: scores.nearer.max(0.0) / scores.accesses,
            saved_micros: scores.saved_micros / scores.accesses,
        }
    }
}

/// Sums over the accesses whose key was also used in an earlier window.
#[derive(Default)]
struct Scores {
    accesses: f64,
    nearer: f64,
    saved_micros: f64,
    /// Of the saving in each of a key's time slots, so that a burst is one observation.
    squares: f64,
}

impl Scores {
    fn add_range(&mut self, range: &[KeyAccess<'_>], costs: &HomeCosts) {
        let best_home = |accesses: &[KeyAccess<'_>]| costs.best(accesses).map_or(0, |(home, _)| home);
        let mut accesses = range.to_vec();
        accesses.sort_by_key(|access| access.slot);
        let windows = accesses.chunk_by(|a, b| a.window() == b.window());
        let range_homes = BTreeMap::from_iter(windows.map(|window| (window[0].window(), best_home(window))));
        accesses.sort_by_key(|access| (access.key, access.slot));
        let visits = || accesses.chunk_by(|a, b| a.key == b.key && a.window() == b.window());
        for (earlier, later) in visits()
            .zip(visits().skip(1))
            .filter(|(a, b)| a[0].key == b[0].key)
        {
            let (own, shared) = (best_home(earlier), range_homes[&later[0].window()]);
            for burst in later.chunk_by(|a, b| a.slot == b.slot) {
                self.add_burst(
                    burst
                        .iter()
                        .map(|access| costs.micros(access, shared) - costs.micros(access, own)),
                );
            }
        }
    }

    fn add_burst(&mut self, savings: impl Iterator<Item = f64>) {
        let mut sum = 0.0;
        for saved in savings {
            self.accesses += 1.0;
            self.nearer += f64::from(i8::from(saved > 0.0) - i8::from(saved < 0.0));
            sum += saved;
        }
        self.saved_micros += sum;
        self.squares += sum * sum;
    }
}
