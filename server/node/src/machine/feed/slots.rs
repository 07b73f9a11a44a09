//! The limits on the watches of one host.

use std::sync::Arc;

use godwit_http::budget::{Account, Exhausted, Reservation, Stage};
use tokio::sync::OwnedSemaphorePermit;

/// Longer keys are not covered by the limit on the number of watches.
const KEY_BYTES_FREE: usize = 512;

/// The right to run one watch, until its last clone is dropped.
#[derive(Debug, Clone)]
pub struct WatchSlot {
    pub(crate) _permit: Arc<OwnedSemaphorePermit>,
    pub(crate) _keys: Option<Arc<Reservation>>,
}

impl WatchSlot {
    /// Also reserves memory for the bounds of the watched range, which have `bytes`.
    pub fn with_keys(mut self, account: &Account, bytes: usize) -> Result<Self, TooManyWatches> {
        if bytes > KEY_BYTES_FREE {
            self._keys = Some(Arc::new(account.try_reserve(Stage::Call, 2 * bytes)?));
        }
        Ok(self)
    }
}

/// Why a host takes no further watch.
#[derive(Debug, thiserror::Error)]
pub enum TooManyWatches {
    /// It serves as many as it may.
    #[error("too many watches: this host allows {0} (watch.host_watches_max)")]
    Count(u64),
    /// The client's watches have too many long keys.
    #[error("too many watches: {0}")]
    Memory(#[from] Exhausted),
}
