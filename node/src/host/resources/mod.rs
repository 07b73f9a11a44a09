//! Limits on disk space, memory, descriptors and watches.

mod capacity;
pub(super) mod descriptors;
pub(super) mod disk_claims;
pub(super) mod memory_guard;
pub(super) mod shard_account;
pub(super) mod space;
pub(super) mod stored;
mod tombstones;
mod work;

use std::sync::Arc;

use godwit_budget::{Account, Budget};
use godwit_net::ConnectionLimit;
use placement::ShardId;
use shard_account::ShardAccount;
use space::Space;

use super::Host;
use crate::config::HostConfig;
use crate::machine::feed::{TooManyWatches, WatchSlot};

/// The name of the holder of all native keys in the budget.
pub const NATIVE_TENANT: &str = "native keys";

/// The name under which a keyspace and all of its clients share in the budget, also during its import.
pub fn keyspace_tenant(keyspace: &str) -> String {
    format!("keyspace {}", placement::Keyspace::final_name(keyspace))
}

pub(super) struct State {
    budget: Arc<Budget>,
    volume_bytes: std::sync::OnceLock<Option<u64>>,
    space: Space,
    disk_claims: std::sync::Mutex<disk_claims::DiskClaims>,
    memory: Space,
    stored: stored::Stored,
    tombstones: std::sync::Mutex<tombstones::Allowance>,
    /// Memory that the key indexes have freed and the allocator may still hold.
    reusable_bytes: std::sync::atomic::AtomicU64,
    connections: ConnectionLimit,
}

impl State {
    pub(super) fn new(config: &HostConfig) -> Self {
        Self {
            budget: Budget::new(
                config.limits.memory_bytes_max as usize,
                config.limits.in_flight_bytes_max as usize,
            ),
            volume_bytes: Default::default(),
            space: Default::default(),
            disk_claims: Default::default(),
            memory: Default::default(),
            stored: Default::default(),
            tombstones: Default::default(),
            reusable_bytes: Default::default(),
            connections: Default::default(),
        }
    }
}

impl Host {
    /// What is known of the space on this host's disk and on others'.
    pub(crate) fn space(&self) -> &Space {
        &self.shared.resources.space
    }

    /// The memory for clients' requests and replies.
    pub fn budget(&self) -> &Arc<Budget> {
        &self.shared.resources.budget
    }

    /// Opens an account for the holder of a shard's data: its keyspace, or the one holder of native keys.
    pub fn shard_account(&self, shard: ShardId) -> Account {
        ShardAccount::new(self, shard).current().clone()
    }

    /// Counts a client's new watch, whose range's bounds have `bytes`, against its share of the host's limit.
    pub fn watch_slot(&self, account: &Account, bytes: usize) -> Result<WatchSlot, TooManyWatches> {
        let slot = WatchSlot::new(account, self.watches_max(), bytes);
        if matches!(slot, Err(TooManyWatches::Count(_) | TooManyWatches::Share(_))) {
            self.metrics().refused_watches.inc();
        }
        slot
    }

    pub(crate) fn watches_max(&self) -> u64 {
        self.memory_sizes().watches_max
    }

    /// The holders of this host's stored memory.
    pub(crate) fn stored(&self) -> &stored::Stored {
        &self.shared.resources.stored
    }

    pub(crate) fn is_disk_hung(&self) -> bool {
        self.folder().is_disk_hung()
    }

    pub(crate) fn memory(&self) -> &Space {
        &self.shared.resources.memory
    }
}
