//! The limit on the watches of one host.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

use crate::host::Host;

/// The right to run one watch, until its last clone is dropped.
#[derive(Debug, Clone)]
pub struct WatchSlot {
    _permit: Arc<OwnedSemaphorePermit>,
}

/// The host serves as many watches as it may.
#[derive(Debug, thiserror::Error)]
#[error("too many watches: this host allows {0} (watch.host_watches_max)")]
pub struct TooManyWatches(u64);

impl Host {
    /// Counts a new watch against the host's limit.
    pub fn watch_slot(&self) -> Result<WatchSlot, TooManyWatches> {
        match self.shared.watch_slots.clone().try_acquire_owned() {
            Ok(permit) => Ok(WatchSlot {
                _permit: Arc::new(permit),
            }),
            Err(_) => {
                self.metrics().refused_watches.inc();
                Err(TooManyWatches(self.config().watch.host_watches_max))
            }
        }
    }
}
