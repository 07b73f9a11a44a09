//! Where to cut a hot shard, from two consecutive samples of its accesses.
//!
//! A key is useful only if it divides both samples alike. No key does that for sequential keys, where a cut would
//! leave all of the load on one side a moment later. Between several sequences there are such keys.

use godwit_control::profiler::SampledAccess;
use ml::partition::{KeyAccess, separator, sparing_transactions};
use placement::Splitting;
use serde::{Deserialize, Serialize};

/// How much the share of the accesses below a cut may differ between the samples.
const DRIFT_MAX: f64 = 0.15;
/// With more of the accesses on one key, no cut is worth a shard.
const ONE_KEY_MAX: f64 = 0.75;

/// What becomes of a hot shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Verdict {
    Sampling,
    Splitting,
    Sequential,
    OneKey,
    KeptTogether,
    Transactions,
    Keyspace,
    NoQuietHost,
    Small,
    Paused,
    ShardCap,
}

impl Verdict {
    /// Its name and its explanation in `admin hot`.
    pub(super) fn describe(self) -> (&'static str, &'static str) {
        match self {
            Self::Sampling => ("sampling", "its keys are being sampled for a split"),
            Self::Splitting => ("splitting", "it is being split"),
            Self::Sequential => (
                "sequential",
                "not split: its keys are sequential, so one part would get all the load; prefix them with a hash",
            ),
            Self::OneKey => ("one_key", "not split: one key has most of its load"),
            Self::KeptTogether => ("together", "not split: a rule keeps its hot prefix in one shard"),
            Self::Transactions => ("transactions", "not split: transactions use its keys together"),
            Self::Keyspace => ("keyspace", "not split: a keyspace is always one shard"),
            Self::NoQuietHost => (
                "no_quiet_host",
                "not split: no host in its region is much less busy",
            ),
            Self::Small => (
                "small",
                "not split: it has no more than one host's part of the load",
            ),
            Self::Paused => (
                "paused",
                "not split: balance is paused, shadowed, static or outside its hours",
            ),
            Self::ShardCap => ("shard_cap", "not split: the cluster has reached shards.count_max"),
        }
    }
}

/// Sorted keys that cut the load into at most `parts` similar parts, or why there are none. Both samples are sorted.
pub(super) fn useful_cuts<'a>(
    samples: [&'a [SampledAccess]; 2],
    parts: usize,
    splitting: &'a Splitting,
) -> Result<Vec<&'a [u8]>, Verdict> {
    let whole = |access: &'a SampledAccess| splitting.divided_at(&access.key).unwrap_or(&access.key);
    let [earlier, later] = samples.map(|sample| Vec::from_iter(sample.iter().map(whole)));
    let below = |keys: &[&[u8]], at: &[u8]| keys.partition_point(|key| *key < at) as f64 / keys.len() as f64;
    let mut steady = Vec::from_iter(earlier.iter().map(|key| (*key, below(&later, key))));
    steady.retain(|(key, share)| (below(&earlier, key) - share).abs() <= DRIFT_MAX);
    let (part, mut cuts, mut done) = (1.0 / parts as f64, Vec::new(), 0.0);
    for wanted in (1..parts).map(|number| number as f64 * part) {
        let nearest = steady
            .iter()
            .min_by(|a, b| (a.1 - wanted).abs().total_cmp(&(b.1 - wanted).abs()));
        if let Some((key, share)) = nearest.filter(|(_, share)| (share - done).min(1.0 - share) >= part / 2.0)
        {
            cuts.push(*key);
            done = *share;
        }
    }
    let hottest = later
        .chunk_by(|a, b| a == b)
        .max_by_key(|run| run.len())
        .ok_or(Verdict::Sampling)?;
    let share_max = if cuts.is_empty() { 0.5 } else { ONE_KEY_MAX };
    match hottest.len() as f64 > share_max * later.len() as f64 {
        true if splitting.together().any(|prefix| prefix == hottest[0]) => Err(Verdict::KeptTogether),
        true => Err(Verdict::OneKey),
        false if cuts.is_empty() => Err(Verdict::Sequential),
        false => Ok(cuts),
    }
}

/// Shortens a cut as far as the sampled key before it allows: every client sees a boundary, and a key may be a secret.
pub(super) fn shortest<'a>(samples: [&[SampledAccess]; 2], at: &'a [u8]) -> &'a [u8] {
    let keys = samples.into_iter().flatten().map(|access| &access.key[..]);
    separator(keys.filter(|key| *key < at).max().unwrap_or_default(), at)
}

/// Drops the cuts that would make many of the sample's transactions span shards.
pub(super) fn spare_transactions<'a>(
    sample: &[SampledAccess],
    cuts: Vec<&'a [u8]>,
) -> Result<Vec<&'a [u8]>, Verdict> {
    let accesses = sample.iter().map(|access| KeyAccess {
        key: &access.key,
        origin: 0,
        slot: 0,
        span: access.span.as_ref().map(|span| (&span.first[..], &span.last[..])),
    });
    let spared = sparing_transactions(&Vec::from_iter(accesses), cuts);
    if spared.is_empty() {
        Err(Verdict::Transactions)
    } else {
        Ok(spared)
    }
}

#[cfg(test)]
mod tests {
    use storage::seed::SplitMix64;

    use super::*;

    /// Cuts into six parts. `key` maps the time and a random number below 6,000 to a key.
    fn cuts(seed: u64, key: impl Fn(u64, u64) -> u64) -> Result<Vec<u64>, Verdict> {
        let mut chance = SplitMix64::new(seed);
        let [earlier, later] = [0..1_000, 1_000..2_000].map(|times| {
            let mut sample = Vec::from_iter(times.map(|at_ms| SampledAccess {
                key: key(at_ms, chance.below(6_000)).to_be_bytes().into(),
                origin: "east".into(),
                at_ms,
                span: None,
            }));
            sample.sort();
            sample
        });
        let splitting = Splitting::default();
        let found = useful_cuts([&earlier, &later], 6, &splitting)?;
        Ok(found
            .into_iter()
            .map(|key| u64::from_be_bytes(key.try_into().unwrap()))
            .collect())
    }

    #[test]
    fn steady_load_is_cut_at_all_useful_places() {
        for seed in 0..20 {
            let even = cuts(seed, |_, random| random).unwrap();
            assert!(
                even.iter().map(|key| (key + 500) / 1_000).eq(1..6),
                "seed {seed}: {even:?}"
            );
            let sequences = cuts(seed, |time, random| random % 3 * 10_000 + time).unwrap();
            assert!(
                sequences.iter().map(|key| key / 10_000).eq(1..3),
                "seed {seed}: {sequences:?}"
            );
        }
    }

    #[test]
    fn sequential_keys_and_one_hot_key_are_not_cut() {
        for seed in 0..20 {
            println!("seed {seed}");
            assert_eq!(cuts(seed, |time, _| time), Err(Verdict::Sequential));
            assert_eq!(cuts(seed, |time, _| 9_000 - time), Err(Verdict::Sequential));
            assert_eq!(
                cuts(seed, |time, random| time + random / 6),
                Err(Verdict::Sequential)
            );
            assert_eq!(cuts(seed, |_, random| random.max(5_000)), Err(Verdict::OneKey));
        }
    }
}
