//! The cuts by region of a whole cluster, and when to stop making them.
//!
//! Among users with random ids there is always one more significant cut, and each gains almost nothing. Yet a small
//! tenant's cut gains as little, and is wanted. They differ in what is left: tenants' cuts leave no [`Scatter`].
//! So a cut must save a fixed share of the scatter that all significant cuts together would leave in the cluster.

use super::affinity::{AffinityCut, cuts_saving};
use super::sample::{HomeCosts, KeyAccess};
use super::scatter::Scatter;

/// That share. Below it, hundreds of further shards would still leave most of the scatter.
const SCATTER_SHARE_MIN: f64 = 1.0 / 200.0;

/// The sampled accesses of a shard that has a choice of homes.
#[derive(Clone, Debug)]
pub struct ShardSample<'a> {
    /// Sorted by key.
    pub sample: Vec<KeyAccess<'a>>,
    /// Its last windows. A tenant that has moved would otherwise wait for its older accesses to fade.
    pub recent: Vec<KeyAccess<'a>>,
    /// What they cost at each home.
    pub costs: HomeCosts,
    /// The shard's share of the cluster's accesses, above zero.
    pub share: f64,
}

/// Each shard's [`affinity_cuts`](super::affinity_cuts), without those that gain the cluster little.
pub fn cluster_cuts(shards: &[ShardSample<'_>], gain_min: f64) -> Vec<Vec<AffinityCut>> {
    let mut found = Vec::from_iter(shards.iter().map(|shard| shard.cuts(gain_min, 0.0)));
    if found.iter().all(Vec::is_empty) {
        return found;
    }
    let left = shards
        .iter()
        .zip(&found)
        .map(|(shard, cuts)| shard.scatter(cuts).saved_micros);
    let saved_micros_min = SCATTER_SHARE_MIN * left.sum::<f64>();
    for (shard, cuts) in shards.iter().zip(&mut found) {
        if saved_micros_min > 0.0 && !cuts.is_empty() {
            *cuts = shard.cuts(gain_min, saved_micros_min / shard.share);
        }
    }
    found
}

impl ShardSample<'_> {
    /// What `cuts` save the cluster's mean access.
    pub fn saved_micros(&self, cuts: &[AffinityCut]) -> f64 {
        self.share * self.costs.saved_micros(&self.sample, &keys(cuts))
    }

    /// The shard's part of the cluster's scatter, after `cuts`.
    pub fn scatter(&self, cuts: &[AffinityCut]) -> Scatter {
        let own = Scatter::of(&self.sample, &keys(cuts), &self.costs);
        Scatter {
            share: self.share * own.share,
            saved_micros: self.share * own.saved_micros,
        }
    }

    fn cuts(&self, gain_min: f64, saved_micros_min: f64) -> Vec<AffinityCut> {
        [&self.sample, &self.recent]
            .into_iter()
            .map(|sample| cuts_saving(sample, &self.costs, gain_min, saved_micros_min))
            .find(|cuts| !cuts.is_empty())
            .unwrap_or_default()
    }
}

fn keys(cuts: &[AffinityCut]) -> Vec<&[u8]> {
    cuts.iter().map(|cut| &cut.at[..]).collect()
}
