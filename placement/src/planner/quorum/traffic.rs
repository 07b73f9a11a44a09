//! The rates at which shards are accessed now. Balance uses them, since a forecast lags by windows.

use std::collections::BTreeMap;

use crate::ids::ShardId;
use crate::model::Shard;
use crate::state::Placement;

/// The mean life of an access in [`Rate::mean`].
const MEAN_LIFE_MS: u64 = 60_000;

/// Accesses per second at a shard's home.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rate {
    pub(super) latest: u64,
    pub(super) previous: u64,
    pub(super) mean: u64,
    /// Whether the shard had its present range for all of the latest poll.
    pub(super) is_settled: bool,
    generation: u64,
}

/// The rates of all shards, from the controller's polls.
#[derive(Clone, Debug)]
pub struct Traffic {
    pub(super) busy_per_s: u64,
    shards: BTreeMap<ShardId, Rate>,
}

impl Traffic {
    /// No accesses yet. A host is busy when its homes serve more than `busy_per_s`.
    pub fn new(busy_per_s: u64) -> Self {
        Self {
            busy_per_s,
            shards: BTreeMap::new(),
        }
    }

    /// The rates after a poll that covers `span_ms`. A shard for which `per_s` is `None` keeps its rate.
    pub fn after(&self, placement: &Placement, span_ms: u64, per_s: impl Fn(&Shard) -> Option<u64>) -> Self {
        let rate = |shard: &Shard| {
            let before = self.of(shard.id);
            let Some(latest) = per_s(shard) else { return before };
            let is_settled = before.generation == shard.epoch.generation;
            let mean = match is_settled && before.is_settled {
                true => (before.mean * MEAN_LIFE_MS + latest * span_ms) / (MEAN_LIFE_MS + span_ms),
                false => latest,
            };
            Rate {
                latest,
                previous: before.latest,
                mean,
                is_settled,
                generation: shard.epoch.generation,
            }
        };
        Self {
            busy_per_s: self.busy_per_s,
            shards: placement
                .data_shards()
                .map(|shard| (shard.id, rate(shard)))
                .collect(),
        }
    }

    /// A shard's accesses per second in the latest poll.
    pub fn per_s(&self, shard: ShardId) -> u64 {
        self.of(shard).latest
    }

    /// Whether a host that serves `from_per_s` is busy, and one that serves `to_per_s` should take some of that.
    pub fn is_lopsided(&self, from_per_s: u64, to_per_s: u64) -> bool {
        from_per_s > self.busy_per_s && to_per_s < from_per_s / 2
    }

    /// The same with a margin. No other move may lead to this, or it would soon be undone.
    pub(super) fn is_nearly_lopsided(&self, from_per_s: u64, to_per_s: u64) -> bool {
        from_per_s > self.busy_per_s / 2 && to_per_s < from_per_s / 3 * 2
    }

    pub(super) fn of(&self, shard: ShardId) -> Rate {
        self.shards.get(&shard).copied().unwrap_or_default()
    }
}
