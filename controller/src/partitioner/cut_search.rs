//! The search for the cuts of a hot shard, from one poll's sample to the next.
//!
//! The controller runs it on the samples that homes send. The keys of a confined shard must not leave its
//! regions, so there the home runs it, and sends only the cuts.

use std::collections::BTreeMap;

use godwit_control::confined::Confined;
use godwit_control::profiler::{KeySample, SampledAccess};
use placement::{KeyRange, ShardId, Splitting};
use serde::{Deserialize, Serialize};

use super::cuts::SAMPLED_MIN;
use super::hot_cuts::{Verdict, shortest, spare_transactions, useful_cuts};

/// Sorted keys, or why there are none.
pub(super) type Found = Result<Vec<Vec<u8>>, Verdict>;

/// How one shard should be cut.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct CutOrder {
    pub(super) range: KeyRange,
    pub(super) parts: usize,
    /// It is cut even between keys that transactions use together.
    pub(super) exceeds_limit: bool,
}

/// What a poll asks of one home.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CutOrders {
    pub(super) splitting: Splitting,
    pub(super) shards: BTreeMap<ShardId, CutOrder>,
}

/// One shard's samples so far.
#[derive(Default)]
pub(super) struct CutSearch {
    earlier: Vec<SampledAccess>,
    later: Vec<SampledAccess>,
}

/// A home's searches, each with the range that it began on.
#[derive(Default)]
pub struct HomeSearches(BTreeMap<ShardId, (KeyRange, CutSearch)>);

/// What the homes have answered to one poll.
#[derive(Default)]
pub(crate) struct HotReplies {
    pub(super) samples: BTreeMap<ShardId, KeySample>,
    pub(super) found: BTreeMap<ShardId, Found>,
}

impl CutSearch {
    /// Adds a sample. `None` until there are two that are large enough.
    pub(super) fn advance(
        &mut self,
        sample: KeySample,
        order: &CutOrder,
        splitting: &Splitting,
    ) -> Option<Found> {
        let own = sample.accesses.into_iter();
        self.later
            .extend(own.filter(|access| order.range.contains(&access.key)));
        if self.later.len() < SAMPLED_MIN {
            return None;
        }
        self.later.sort();
        let first = std::mem::replace(&mut self.earlier, std::mem::take(&mut self.later));
        if first.is_empty() {
            return None;
        }
        let samples = [&first[..], &self.earlier];
        let mut found = useful_cuts(samples, order.parts, splitting)
            .map(|keys| Vec::from_iter(keys.into_iter().map(|at| shortest(samples, at))));
        if !order.exceeds_limit {
            found = found.and_then(|keys| spare_transactions(&self.earlier, keys));
        }
        Some(found.map(|keys| keys.into_iter().map(<[u8]>::to_vec).collect()))
    }
}

impl HomeSearches {
    /// Takes the samples of confined shards out of `samples`, and returns the encoded answer to the encoded
    /// `orders`.
    pub fn answer(
        &mut self,
        orders: &[u8],
        confined: &Confined,
        samples: &mut Vec<(ShardId, KeySample)>,
    ) -> Vec<u8> {
        let CutOrders {
            splitting,
            mut shards,
        } = serde_json::from_slice(orders).unwrap_or_default();
        shards.retain(|_, order| confined.overlaps(&order.range));
        self.0
            .retain(|shard, (range, _)| shards.get(shard).is_some_and(|order| order.range == *range));
        let mut found = BTreeMap::new();
        for (shard, sample) in samples.extract_if(.., |(shard, _)| shards.contains_key(shard)) {
            let order = &shards[&shard];
            let begin = || (order.range.clone(), CutSearch::default());
            let (_, search) = self.0.entry(shard).or_insert_with(begin);
            found.extend(search.advance(sample, order, &splitting).map(|it| (shard, it)));
        }
        serde_json::to_vec(&found).unwrap_or_default()
    }
}

impl HotReplies {
    /// Adds the encoded samples and cuts of one host.
    pub(crate) fn add(&mut self, samples: &[u8], cuts: &[u8]) {
        let samples = serde_json::from_slice::<Vec<(ShardId, KeySample)>>(samples);
        self.samples.extend(samples.unwrap_or_default());
        let found = serde_json::from_slice::<BTreeMap<ShardId, Found>>(cuts);
        self.found.extend(found.unwrap_or_default());
    }
}
