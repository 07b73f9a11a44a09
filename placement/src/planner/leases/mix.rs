//! A short-term forecast of one shard's reads by region, and of its writes: a moving sum.
//!
//! It fades by count, so a busy shard follows its load within a few rounds while a quiet one still gathers evidence.
//! It also fades by time, so an idle shard loses its holders.

use std::collections::BTreeMap;

use crate::Region;

/// Earlier accesses weigh at most this much, or half as much as the latest ones.
const KEPT_MILLI: u64 = 200_000;
const MEAN_LIFE_MS: u64 = 180_000;

/// Counts are thousandths of an access.
#[derive(Clone, Debug, Default)]
pub(super) struct Mix {
    /// `None` for origins that are no host's zone.
    pub(super) reads_milli: BTreeMap<Option<Region>, u64>,
    pub(super) writes_milli: u64,
    /// The time over which the counts arose.
    pub(super) span_ms: u64,
}

impl Mix {
    pub(super) fn total_milli(&self) -> u64 {
        self.reads_milli.values().sum::<u64>() + self.writes_milli
    }

    pub(super) fn reads_from(&self, region: &Region) -> u64 {
        self.reads_milli.get(&Some(region.clone())).copied().unwrap_or(0)
    }

    /// Fades the counts, and adds those of the latest round.
    pub(super) fn advance(&mut self, latest: Self) {
        self.scale(MEAN_LIFE_MS, MEAN_LIFE_MS + latest.span_ms);
        self.limit(KEPT_MILLI.max(latest.total_milli() / 2));
        self.add(latest);
    }

    pub(super) fn add(&mut self, other: Self) {
        for (region, reads) in other.reads_milli {
            *self.reads_milli.entry(region).or_default() += reads;
        }
        self.writes_milli += other.writes_milli;
        self.span_ms += other.span_ms;
    }

    /// Keeps the proportions and the rate.
    pub(super) fn limit(&mut self, total_milli_max: u64) {
        if self.total_milli() > total_milli_max {
            self.scale(total_milli_max, self.total_milli());
        }
    }

    fn scale(&mut self, numerator: u64, denominator: u64) {
        for count in self
            .reads_milli
            .values_mut()
            .chain([&mut self.writes_milli, &mut self.span_ms])
        {
            *count = scaled(*count, numerator, denominator);
        }
    }
}

/// `value * numerator / denominator` without overflow. A denominator of zero counts as one.
pub(super) fn scaled(value: u64, numerator: u64, denominator: u64) -> u64 {
    let exact = u128::from(value) * u128::from(numerator) / u128::from(denominator.max(1));
    u64::try_from(exact).unwrap_or(u64::MAX)
}
