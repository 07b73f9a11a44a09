//! Keys that stay in one shard because transactions often use them together.
//!
//! A transaction over shards takes up to three times the round trips. "Often" is measured against each part's
//! own accesses, so a small tenant's transactions count as much as a large one's, and a rare transaction
//! between tenants holds nothing together.
//!
//! This limits the cuts whose gain is not known as a latency. Cuts by region weigh the two instead; see `price`.

use super::sample::{KeyAccess, part_of, parts};

/// The largest share of a part's accesses whose transactions may be parted.
const PARTED_MAX: f64 = 0.1;

/// Those of the sorted `cuts` that part no keys that the transactions of a sorted sample often use together.
pub fn sparing_transactions<'c>(sample: &[KeyAccess<'_>], mut cuts: Vec<&'c [u8]>) -> Vec<&'c [u8]> {
    let mut together = Together::default();
    while together.learn(sample, &cuts) {
        cuts.retain(|cut| together.allows(cut));
    }
    cuts
}

/// Spans that must not be cut: first and last keys, sorted and disjoint.
#[derive(Default)]
pub(super) struct Together<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Together<'a> {
    pub(super) fn allows(&self, cut: &[u8]) -> bool {
        let before = &self.0[..self.0.partition_point(|(first, _)| *first < cut)];
        before.last().is_none_or(|(_, last)| *last < cut)
    }

    /// Adds the spans that `cuts` part too often, and returns whether there were any.
    pub(super) fn learn(&mut self, sample: &[KeyAccess<'a>], cuts: &[&[u8]]) -> bool {
        let known = self.0.len();
        for part in parts(sample, cuts).filter(|part| parted_share(part, cuts) > PARTED_MAX) {
            // The widest few are left out: one stray transaction would tie all the tenants between its keys.
            let mut spans = Vec::from_iter(parted(part, cuts));
            spans.sort_by_cached_key(|(first, last)| part_of(last, cuts) - part_of(first, cuts));
            spans.truncate(spans.len() - (part.len() as f64 * PARTED_MAX / 2.0) as usize);
            self.0.extend(spans);
        }
        let has_learned = self.0.len() > known;
        self.0.sort_unstable();
        self.0.dedup_by(|next, kept| {
            let overlaps = next.0 <= kept.1;
            if overlaps {
                kept.1 = kept.1.max(next.1);
            }
            overlaps
        });
        has_learned
    }
}

/// The share of the accesses whose transactions `cuts` part.
fn parted_share(accesses: &[KeyAccess<'_>], cuts: &[&[u8]]) -> f64 {
    parted(accesses, cuts).count() as f64 / accesses.len().max(1) as f64
}

fn parted<'a>(accesses: &[KeyAccess<'a>], cuts: &[&[u8]]) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let spans = accesses.iter().filter_map(|access| access.span);
    spans.filter(|(first, last)| part_of(first, cuts) < part_of(last, cuts))
}
