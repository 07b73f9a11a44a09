//! The limit on the watches of one host.

use std::sync::Arc;

use tokio::sync::OwnedSemaphorePermit;

/// The right to run one watch, until its last clone is dropped.
#[derive(Debug, Clone)]
pub struct WatchSlot {
    pub(crate) _permit: Arc<OwnedSemaphorePermit>,
}

/// The host serves as many watches as it may.
#[derive(Debug, thiserror::Error)]
#[error("too many watches: this host allows {0} (watch.host_watches_max)")]
pub struct TooManyWatches(pub(crate) u64);
