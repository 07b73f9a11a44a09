//! The rule for shares of what tenants keep: stored memory, connections and watches.
//!
//! A holder may take more while it holds less than a multiple of what is free. The largest holder is therefore refused
//! first, and leaves room for the others. Nobody has to know how many holders there are.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::pools::{Budget, Held};

/// Something that a host's tenants share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// Bytes of indexes, memtables and leases. A lone holder gets two thirds.
    Memory,
    /// Connections of clients. A lone holder gets seven eighths.
    Connections,
    /// Watches. A lone holder gets seven eighths.
    Watches,
}

impl Resource {
    /// Whether a holder may take more.
    pub fn allows(self, held: u64, free: u64) -> bool {
        self.room(held, free) > 0
    }

    /// How much more brings a holder to its share.
    pub fn room(self, held: u64, free: u64) -> u64 {
        let weight: u64 = match self {
            Self::Memory => 2,
            Self::Connections | Self::Watches => 7,
        };
        let below = free.saturating_mul(weight).saturating_sub(held);
        below.div_ceil(weight + 1)
    }
}

/// What one tenant takes of a host.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    /// The name that was given to [`Budget::open`].
    pub tenant: String,
    /// Its indexes, memtables and leases, as last measured.
    pub stored_bytes: u64,
    /// Its reservations in all pools.
    pub reserved_bytes: u64,
    /// Its admitted connections.
    pub connections: u64,
    /// Its watches.
    pub watches: u64,
    /// The cost of all its long work so far.
    pub work: u64,
}

/// One connection or watch of a tenant, until it is dropped.
#[must_use]
pub struct Claim {
    budget: Arc<Budget>,
    tenant: Arc<Held>,
    resource: Resource,
}

impl Claim {
    /// `free` is given the number of the host's other claims. A claim is counted before it is judged, so that those
    /// made at the same moment see each other.
    pub(super) fn new(
        budget: Arc<Budget>,
        tenant: Arc<Held>,
        resource: Resource,
        free: impl FnOnce(u64) -> u64,
    ) -> Option<Self> {
        let [held, all] = [&*tenant, &budget.held].map(|level| level.kept(resource).fetch_add(1, SeqCst));
        let claim = Self {
            budget,
            tenant,
            resource,
        };
        resource.allows(held, free(all)).then_some(claim)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        for level in [&*self.tenant, &self.budget.held] {
            level.kept(self.resource).fetch_sub(1, SeqCst);
        }
    }
}

impl std::fmt::Debug for Claim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Claim").field(&self.resource).finish()
    }
}
