//! Recounts a window over other key ranges than those that served it.
//!
//! Counts are exact but per shard; touches have keys but are a sample. Each origin's count is divided among
//! the ranges in proportion to its touches, so an origin's totals never change. A shard without known keys,
//! such as a keyspace, keeps its counts.

use std::collections::BTreeMap;

use placement::{ShardId, Zone};

use crate::partition::KeyRanges;
use crate::window::{OriginCount, Touch, WindowCounts};

/// Touches by the range that they fall into.
type Weights = BTreeMap<ShardId, u64>;

/// Where the touches of one shard go.
#[derive(Default)]
struct Destinations<'a> {
    all: Weights,
    by_origin: BTreeMap<&'a Zone, Weights>,
}

impl WindowCounts {
    /// The window as it would have been counted if `ranges` had been the shards.
    pub fn regrouped(&self, ranges: &KeyRanges) -> Self {
        let keys = self.keys.by_digest();
        let range_of = |touch: &Touch| {
            keys.get(&(touch.shard, touch.key))
                .map(|key| ranges.shard_of(key))
        };
        let mut destinations: BTreeMap<ShardId, Destinations<'_>> = BTreeMap::new();
        for touch in &self.trail {
            if let Some(range) = range_of(touch) {
                let to = destinations.entry(touch.shard).or_default();
                *to.all.entry(range).or_default() += 1;
                *to.by_origin
                    .entry(&touch.origin)
                    .or_default()
                    .entry(range)
                    .or_default() += 1;
            }
        }
        let mut regrouped = Self::empty(self.window);
        for (shard, origins) in &self.shards {
            for (origin, count) in origins {
                match destinations.get(shard) {
                    Some(to) => regrouped.divide(origin, *count, to.by_origin.get(origin).unwrap_or(&to.all)),
                    None => regrouped.add(*shard, origin, *count),
                }
            }
        }
        // A touch without a key has no place in a shard that is divided.
        let undivided = |shard: ShardId| match destinations.get(&shard) {
            Some(to) => to.all.keys().next().copied().filter(|_| to.all.len() == 1),
            None => Some(shard),
        };
        for touch in &self.trail {
            if let Some(shard) = range_of(touch).or_else(|| undivided(touch.shard)) {
                regrouped.leave_trail(Touch {
                    shard,
                    ..touch.clone()
                });
            }
        }
        regrouped.keys = self
            .keys
            .iter()
            .map(|(_, key)| (ranges.shard_of(key), key))
            .collect();
        regrouped
    }

    fn divide(&mut self, origin: &Zone, count: OriginCount, weights: &Weights) {
        let (total, mut before) = (u128::from(weights.values().sum::<u64>()), 0);
        let scaled = |amount: u64, part: u64, whole: u128| {
            (u128::from(amount) * u128::from(part) / whole.max(1)) as u64
        };
        // Rounding running sums loses nothing. Writes are a share of the accesses, so each touch gets one.
        let up_to = |weight: u64| {
            let accesses = scaled(count.accesses(), weight, total);
            let writes = scaled(count.writes, accesses, count.accesses().into());
            [accesses - writes, writes, scaled(count.bytes, weight, total)]
        };
        for (range, weight) in weights {
            let (from, to) = (up_to(before), up_to(before + weight));
            let [reads, writes, bytes] = std::array::from_fn(|at| to[at] - from[at]);
            self.add(*range, origin, OriginCount { reads, writes, bytes });
            before += weight;
        }
    }
}

#[cfg(test)]
mod tests {
    use placement::WindowId;
    use rand::{RngExt, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;
    use crate::window::digest;

    fn ranges(step: usize) -> KeyRanges {
        KeyRanges::new((1..=u8::MAX).step_by(step).map(|byte| vec![byte]).collect())
    }

    /// Random accesses as `ranges` serve them; one in `stride` leaves its key.
    fn served(seed: u64, ranges: &KeyRanges, stride: usize) -> WindowCounts {
        let (mut rng, mut counts) = (ChaCha8Rng::seed_from_u64(seed), WindowCounts::empty(WindowId(1)));
        for number in 0..200 {
            let key = [rng.random::<u8>()];
            let (shard, origin) = (
                ranges.shard_of(&key),
                Zone::from(["a", "b", "c"][rng.random_range(0..3)]),
            );
            counts.count(shard, &origin, 2, 1);
            counts.leave_trail(Touch {
                shard,
                key: digest(&key),
                prefix: 0,
                user: 0,
                origin,
                offset_ms: 0,
            });
            if number % stride == 0 {
                counts.keys.insert(shard, &key);
            }
        }
        counts
    }

    #[test]
    fn with_all_keys_it_equals_counting_over_the_other_ranges() {
        for seed in 0..20 {
            for (from, to) in [(ranges(100), ranges(7)), (ranges(7), ranges(100))] {
                assert_eq!(
                    served(seed, &from, 1).regrouped(&to),
                    served(seed, &to, 1),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn with_few_keys_nothing_is_lost_and_the_same_ranges_change_nothing() {
        for seed in 0..20 {
            let counts = served(seed, &ranges(50), 23);
            assert_eq!(counts.regrouped(&ranges(50)), counts, "seed {seed}");
            assert_eq!(counts.regrouped(&ranges(3)).accesses(), 600, "seed {seed}");
        }
    }
}
