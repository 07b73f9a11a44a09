//! Decides the shards' boundaries: splits by size, load and affinity, and merges of cuts that no longer pay.
//!
//! `cuts` reviews each window's sample in `loads`, and `hot` the rates between windows. Both feed the queue of `splits`.

mod cut_search;
mod cuts;
mod hot;
mod hot_cuts;
mod large_splits;
mod loads;
mod merges;
mod oversized;
mod splits;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use placement::ShardId;

use crate::migrator::Migrator;
use crate::observer::Observer;
use crate::term::Term;
pub use cut_search::HomeSearches;
pub(crate) use cut_search::HotReplies;
pub use cuts::AffinityGain;
pub(crate) use hot::busy_per_s;
pub use merges::MERGE_PROPOSAL_LIFE_MS;
pub use splits::middle_key;

/// A cheap handle.
#[derive(Clone)]
pub(crate) struct Partitioner {
    term: Term,
    observer: Observer,
    migrator: Migrator,
    /// Take it before the placement state and `splits`.
    hot: Arc<Mutex<hot::HotShards>>,
    loads: Arc<Mutex<loads::RecentAccesses>>,
    splits: Arc<Mutex<splits::SplitQueue>>,
    /// Take it after `splits`.
    large_splits: Arc<Mutex<large_splits::LargeSplits>>,
    /// When the home of a confined shard last found no key to split it at.
    indivisible_ms: Arc<Mutex<BTreeMap<ShardId, u64>>>,
    needless: Arc<Mutex<merges::Needless>>,
    affinity_gain: Arc<Mutex<Option<AffinityGain>>>,
}

impl Partitioner {
    pub(crate) fn new(term: &Term, observer: &Observer, migrator: &Migrator) -> Self {
        Self {
            term: term.clone(),
            observer: observer.clone(),
            migrator: migrator.clone(),
            hot: Arc::default(),
            loads: Arc::default(),
            splits: Arc::default(),
            large_splits: Arc::default(),
            indivisible_ms: Arc::default(),
            needless: Arc::default(),
            affinity_gain: Arc::default(),
        }
    }
}
