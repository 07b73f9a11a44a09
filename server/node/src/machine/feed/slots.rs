//! The limits on the watches of one host.

use std::sync::Arc;

use godwit_http::budget::{Exhausted, Reservation};
use tokio::sync::OwnedSemaphorePermit;

/// The right to run one watch, until its last clone is dropped.
#[derive(Debug, Clone)]
pub struct WatchSlot {
    pub(crate) _held: Arc<(OwnedSemaphorePermit, Option<Reservation>)>,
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
