//! A uniform sample of the accesses of a shard: where in its range the load lies, and where each part of it comes from.
//!
//! A histogram over the bytes of keys says little when keys share long prefixes; a sample is quantiles of
//! whatever keys there are, and a cut at one of them parts the load as it parts the sample.

use placement::Zone;
use serde::{Deserialize, Serialize};
use storage::seed::SplitMix64;

use super::origins::Origins;
use super::{Access, OriginId};

/// Accesses that a host keeps of one window, in equal parts for the shards that it served.
pub const KEY_SAMPLE_MAX: usize = 16_384;
/// Accesses kept of one shard and window over all hosts.
pub const MERGED_SAMPLE_MAX: usize = KEY_SAMPLE_MAX;
/// Bytes of keys that a host reports of one window, in the same parts.
const SAMPLE_BYTES_MAX: usize = 512 << 10;
/// A shard's part is never smaller than this.
const KEY_SAMPLE_MIN: usize = 64;

/// Bytes kept of a sampled key.
pub(super) const KEY_BYTES_MAX: usize = 128;

/// Fills with accesses; each of those seen is kept with the same probability (reservoir sampling).
#[derive(Debug)]
pub(super) struct Reservoir {
    chance: SplitMix64,
    seen: u64,
    room: usize,
    kept: Vec<Drawn>,
}

/// A [`SampledAccess`] whose origin is still a number.
#[derive(Debug)]
struct Drawn {
    key: Vec<u8>,
    origin: OriginId,
    at_ms: u64,
    span: Option<Box<KeySpan>>,
}

impl Drawn {
    fn bytes(&self) -> usize {
        self.key.len()
            + self
                .span
                .as_ref()
                .map_or(0, |span| span.first.len() + span.last.len())
    }

    fn of(access: &Access<'_>) -> Self {
        let cut = |key: &[u8]| key[..key.len().min(KEY_BYTES_MAX)].to_vec();
        Self {
            key: cut(access.key),
            origin: access.origin,
            at_ms: access.at_ms,
            span: access.span.map(|(first, last)| {
                Box::new(KeySpan {
                    first: cut(first),
                    last: cut(last),
                })
            }),
        }
    }
}

impl Reservoir {
    pub(super) fn new(seed: u64) -> Self {
        Reservoir {
            chance: SplitMix64::new(seed),
            seen: 0,
            room: KEY_SAMPLE_MAX,
            kept: Vec::new(),
        }
    }

    /// `shards` is how many the host has served in this window.
    pub(super) fn add(&mut self, access: &Access<'_>, shards: usize) {
        self.shrink(shards);
        self.seen += 1;
        if self.kept.len() < self.room {
            self.kept.push(Drawn::of(access));
        } else if let Some(kept) = self.kept.get_mut(self.chance.below(self.seen) as usize) {
            *kept = Drawn::of(access);
        }
    }

    fn shrink(&mut self, shards: usize) {
        if self.room * shards > KEY_SAMPLE_MAX {
            self.keep(KEY_SAMPLE_MAX / shards);
        }
    }

    /// Dropping at random keeps the sample uniform. Growing again would not.
    fn keep(&mut self, count: usize) {
        self.room = count.clamp(KEY_SAMPLE_MIN, self.room);
        while self.kept.len() > self.room {
            self.kept
                .swap_remove(self.chance.below(self.kept.len() as u64) as usize);
        }
    }

    pub(super) fn into_sample(mut self, names: &Origins, shards: usize) -> KeySample {
        self.shrink(shards);
        let bytes: usize = self.kept.iter().map(Drawn::bytes).sum();
        self.keep(self.kept.len() * SAMPLE_BYTES_MAX / (bytes * shards).max(1));
        let mut accesses = Vec::from_iter(self.kept.into_iter().map(|drawn| SampledAccess {
            key: drawn.key,
            origin: names.name(drawn.origin),
            at_ms: drawn.at_ms,
            span: drawn.span,
        }));
        accesses.sort();
        KeySample {
            seen: self.seen,
            accesses,
        }
    }
}

/// One access of a sample.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SampledAccess {
    /// The key, cut to 128 bytes.
    #[serde(with = "hex")]
    pub key: Vec<u8>,
    /// Where it was accessed from.
    pub origin: Zone,
    /// When, in milliseconds of workload time by its host's clock; 0 in a window that release 0.2 stored.
    #[serde(default)]
    pub at_ms: u64,
    /// The keys of the transaction that it was part of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub span: Option<Box<KeySpan>>,
}

/// The extent of a transaction, with keys cut to 128 bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeySpan {
    /// Its lowest key.
    #[serde(with = "hex")]
    pub first: Vec<u8>,
    /// Its highest key.
    #[serde(with = "hex")]
    pub last: Vec<u8>,
}

/// A sorted uniform sample of accesses, repeats included: at most [`KEY_SAMPLE_MAX`] of a host, at most
/// [`MERGED_SAMPLE_MAX`] once merged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySample {
    /// Accesses it was drawn from.
    pub seen: u64,
    /// By key, then origin.
    pub accesses: Vec<SampledAccess>,
}

impl KeySample {
    /// Joins the samples of two hosts. Each gives evenly spaced accesses, as many as its part of what was seen
    /// allows, so that the whole is one sample of all: a host that saw twice as much must not be outweighed because both
    /// samples are of one size.
    pub(crate) fn merge(&mut self, other: KeySample) {
        let (ours, theirs) = parts(self, &other);
        self.accesses = spaced(self.accesses.drain(..), ours).collect();
        self.accesses.extend(spaced(other.accesses.into_iter(), theirs));
        self.seen += other.seen;
        self.accesses.sort();
    }
}

/// How many accesses of each sample the joint one has: as many as possible, in the ratio of what both have seen.
fn parts(one: &KeySample, other: &KeySample) -> (usize, usize) {
    let seen = (one.seen + other.seen).max(1) as f64;
    let share = one.seen as f64 / seen;
    let limits = [
        one.accesses.len() as f64 / share,
        other.accesses.len() as f64 / (1.0 - share),
        MERGED_SAMPLE_MAX as f64,
    ];
    let whole = limits
        .into_iter()
        .filter(|limit| limit.is_finite())
        .fold(MERGED_SAMPLE_MAX as f64, f64::min);
    let ours = (whole * share).round() as usize;
    let theirs = (whole * (1.0 - share)).round() as usize;
    (ours.min(one.accesses.len()), theirs.min(other.accesses.len()))
}

/// At most `count` of the items, evenly spaced.
pub fn spaced<T>(items: impl ExactSizeIterator<Item = T>, count: usize) -> impl Iterator<Item = T> {
    let all = items.len();
    let kept_before = move |index: usize| (index * count + all / 2) / all;
    items
        .enumerate()
        .filter_map(move |(index, item)| (kept_before(index + 1) > kept_before(index)).then_some(item))
}

/// Scatters a number over 64 bits; neighbours end far apart.
pub(super) fn mix(number: u64) -> u64 {
    SplitMix64::new(number).next_u64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::profiler::{Op, SHARDS_MAX};

    fn get<'a>(key: &'a [u8], origins: &Origins) -> Access<'a> {
        Access {
            shard: placement::ShardId(1),
            origin: origins.number("east"),
            op: Op::Get,
            by_lease: false,
            is_quorumless: false,
            rule_read: None,
            key,
            span: None,
            user: "",
            bytes: 0,
            at_ms: 0,
        }
    }

    fn sample(seed: u64, keys: impl Iterator<Item = u32>) -> KeySample {
        let origins = Origins::new();
        let mut reservoir = Reservoir::new(seed);
        keys.for_each(|key| reservoir.add(&get(&key.to_be_bytes(), &origins), SHARDS_MAX));
        reservoir.into_sample(&origins, SHARDS_MAX)
    }

    fn numbers(sample: &KeySample) -> Vec<u32> {
        let keys = sample.accesses.iter().map(|access| access.key.as_slice());
        keys.map(|key| u32::from_be_bytes(key.try_into().unwrap()))
            .collect()
    }

    #[test]
    fn every_access_is_kept_with_the_same_probability() {
        let mut quarters = [0_u32; 4];
        for seed in 0..400 {
            for key in numbers(&sample(seed, 0..4_000)) {
                quarters[key as usize / 1_000] += 1;
            }
        }
        // 25,600 draws over four quarters: 6,400 each, standard deviation 69.
        assert!(
            quarters.iter().all(|count| (6_100..6_700).contains(count)),
            "{quarters:?}"
        );
    }

    #[test]
    fn merging_weighs_by_accesses() {
        let mut merged = sample(1, (0..30_000).map(|_| 1));
        merged.merge(sample(2, (0..10_000).map(|_| 2)));
        let ones = numbers(&merged).iter().filter(|number| **number == 1).count();
        // Three of four are from the first, and all of its sample is in it.
        assert_eq!((merged.seen, ones, merged.accesses.len()), (40_000, 64, 85));
        let mut few = sample(1, 0..3);
        few.merge(sample(2, 5..7));
        assert_eq!(numbers(&few), [0, 1, 2, 5, 6]);
        few.merge(KeySample::default());
        assert_eq!(numbers(&few), [0, 1, 2, 5, 6]);
        let mut none = KeySample::default();
        none.merge(few.clone());
        assert_eq!(none, few);
    }

    #[test]
    fn a_sample_shrinks_uniformly_when_more_shards_are_served() {
        let origins = Origins::new();
        let mut reservoir = Reservoir::new(0);
        for key in 0..40_000_u32 {
            reservoir.add(&get(&key.to_be_bytes(), &origins), 1 + key as usize / 10_000);
        }
        let kept = numbers(&reservoir.into_sample(&origins, 8));
        assert_eq!(kept.len(), KEY_SAMPLE_MAX / 8);
        assert!((18_000..22_000).contains(&kept[kept.len() / 2]));
    }

    #[test]
    fn a_report_is_bounded_in_bytes() {
        let (origins, mut reservoir) = (Origins::new(), Reservoir::new(0));
        (0..KEY_SAMPLE_MAX).for_each(|_| reservoir.add(&get(&[9; KEY_BYTES_MAX], &origins), 1));
        assert_eq!(
            reservoir.into_sample(&origins, 1).accesses.len(),
            SAMPLE_BYTES_MAX / KEY_BYTES_MAX
        );
    }

    #[test]
    fn long_keys_are_cut() {
        let (origins, key) = (Origins::new(), [9; 4_096]);
        let drawn = Drawn::of(&Access {
            span: Some((&key, &key)),
            ..get(&key, &origins)
        });
        let span = drawn.span.unwrap();
        assert_eq!(
            [drawn.key.len(), span.first.len(), span.last.len()],
            [KEY_BYTES_MAX; 3]
        );
    }
}
