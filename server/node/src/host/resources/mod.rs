//! Limits on disk space, memory, descriptors and watches.

pub(super) mod descriptors;
pub(super) mod memory_guard;
pub(super) mod space;

use std::sync::Arc;

use godwit_http::budget::{Account, Budget, Stage};
use space::Space;
use tokio::sync::Semaphore;

use super::Host;
use crate::config::HostConfig;
use crate::machine::feed::{TooManyWatches, WatchSlot};
use crate::net::ConnectionLimit;

/// Longer keys are not covered by the limit on the number of watches.
const WATCH_KEY_BYTES_FREE: usize = 512;

pub(super) struct State {
    budget: Arc<Budget>,
    watch_slots: Arc<Semaphore>,
    space: Space,
    memory: Space,
    write_budget: memory_guard::WriteBudget,
    connections: ConnectionLimit,
}

impl State {
    pub(super) fn new(config: &HostConfig) -> Self {
        let watches = config.watch.host_watches_max.min(Semaphore::MAX_PERMITS as u64);
        Self {
            budget: Budget::new(
                config.limits.memory_bytes_max as usize,
                config.limits.in_flight_bytes_max as usize,
            ),
            watch_slots: Arc::new(Semaphore::new(watches as usize)),
            space: Default::default(),
            memory: Default::default(),
            write_budget: Default::default(),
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

    /// Counts a new watch, whose range has `key_bytes`, against the host's limits.
    pub fn watch_slot(&self, account: &Account, key_bytes: usize) -> Result<WatchSlot, TooManyWatches> {
        let take = || {
            let permit = self.shared.resources.watch_slots.clone().try_acquire_owned();
            let permit = permit.map_err(|_| TooManyWatches::Count(self.config().watch.host_watches_max))?;
            let keys =
                (key_bytes > WATCH_KEY_BYTES_FREE).then(|| account.try_reserve(Stage::Call, 2 * key_bytes));
            Ok(WatchSlot {
                _held: Arc::new((permit, keys.transpose()?)),
            })
        };
        take().inspect_err(|_| self.metrics().refused_watches.inc())
    }

    pub(crate) fn memory(&self) -> &Space {
        &self.shared.resources.memory
    }
}
