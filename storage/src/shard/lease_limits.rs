//! The limits of leases that depend on what the shard holds already. They apply from [`Rules::V6`] on.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::command::GrantLease;
use super::extent::{Extent, Span};
use super::limits::Limits;
use super::machine::{Refusal, ShardRange, State};
use super::rules::Rules;
use super::store::ShardStore;

/// The separate ranges on which one lease can be granted in a shard.
pub const LEASE_RANGES_MAX: usize = 256;
/// The size of the ranges of all leases of a shard. Every checkpoint writes them.
pub const LEASE_RANGE_BYTES_MAX: usize = 8 << 20;
/// A lease may always have this much, so that one user's long ranges cannot lock out the others.
const GUARANTEED_RANGE_BYTES: usize = 512;
/// Memory of a range beside its bounds, roughly.
pub(super) const RANGE_BYTES: usize = 128;

/// The value of [`Limits::leases_max`] that leaves the limit to the leader's memory.
pub const LEASES_UNLIMITED: u64 = u32::MAX as u64;
/// What shards have stored as their limit by default, up to release 0.3.
pub const LEASES_FORMER_DEFAULT: u64 = 10_000;

impl Limits {
    pub(super) fn lift_default_of_leases(&mut self) {
        if self.leases_max == LEASES_FORMER_DEFAULT {
            self.leases_max = LEASES_UNLIMITED;
        }
    }
}

impl GrantLease {
    /// The keys that it names, unless those are the whole shard.
    pub(super) fn partial_span(&self, range: &ShardRange) -> Option<Span> {
        let on = self.on.as_ref()?;
        Some(Span::in_range(&on.start, &on.end, range)).filter(|span| *span != Span::of(range))
    }
}

impl ShardStore {
    /// Whether a user holds so few of this shard's leases that a shortage of memory for leases is not its doing.
    pub fn has_few_leases_of(&self, owner: &[u8]) -> bool {
        self.shared.read().state.leases.has_few_of(owner)
    }

    /// A lease that has no room for the keys that these puts would attach to it.
    pub fn overfull_lease<'a>(&self, puts: impl Iterator<Item = (u64, &'a [u8])>) -> Option<u64> {
        self.shared.read().state.overfull_lease(puts)
    }
}

impl State {
    /// Whether these distinct keys fit on their leases together, beside the puts that are prepared.
    pub(super) fn check_lease_keys<'a>(
        &self,
        puts: impl IntoIterator<Item = (u64, &'a Bytes)>,
    ) -> Result<(), Refusal> {
        let puts = puts.into_iter().map(|(lease, key)| (lease, &key[..]));
        let fits = self.rules < Rules::V6 || self.overfull_lease(puts).is_none();
        fits.then_some(()).ok_or(Refusal::TooLarge)
    }

    fn overfull_lease<'a>(&self, puts: impl Iterator<Item = (u64, &'a [u8])>) -> Option<u64> {
        let mut counts = BTreeMap::new();
        for (lease, _) in puts.filter(|(lease, key)| *lease != 0 && self.leases.of(key) != *lease) {
            let held = || self.leases.key_count(lease) + self.intents.prepared_puts(lease) as u64;
            *counts.entry(lease).or_insert_with(held) += 1;
        }
        counts
            .into_iter()
            .find_map(|(lease, keys)| (keys > self.limits.lease_keys_max).then_some(lease))
    }

    /// Merges can exceed the limits, so a grant that needs no more room always passes.
    pub(super) fn check_lease_ranges(&self, grant: &GrantLease) -> Result<(), Refusal> {
        let Some(span) = grant
            .partial_span(&self.range)
            .filter(|_| self.rules >= Rules::V6)
        else {
            return Ok(());
        };
        let before = self
            .leases
            .extent(grant.lease)
            .cloned()
            .unwrap_or(Extent::Parts(Vec::new()));
        let bytes_before = bytes(&before);
        let after = before.with(Extent::Parts(vec![span])).simplified(&self.range);
        let growth = bytes(&after).saturating_sub(bytes_before);
        let fits = growth == 0
            || bytes(&after) <= GUARANTEED_RANGE_BYTES
            || after.parts().len() <= LEASE_RANGES_MAX
                && self.leases.range_bytes() + growth <= LEASE_RANGE_BYTES_MAX;
        fits.then_some(()).ok_or(Refusal::TooLarge)
    }
}

pub(super) fn bytes(extent: &Extent) -> usize {
    let bytes = |span: &Span| RANGE_BYTES + span.start.len() + span.end.as_ref().map_or(0, Bytes::len);
    extent.parts().iter().map(bytes).sum()
}
