//! The limits on the watches of one host.

use std::sync::Arc;

use godwit_http::budget::{Account, CountedWatch, Exhausted, Reservation, Stage};
use tokio::sync::OwnedSemaphorePermit;

/// Longer keys are not covered by the limit on the number of watches.
const KEY_BYTES_FREE: usize = 512;
/// One user or keyspace cannot take this last part of the host's watches.
const RESERVE_DIVISOR: u64 = 8;

/// The right to run one watch, until its last clone is dropped.
#[derive(Debug, Clone)]
pub struct WatchSlot {
    permit: Arc<OwnedSemaphorePermit>,
    /// Of the host.
    watches_max: u64,
    _counted: Option<Arc<CountedWatch>>,
    _keys: Option<Arc<Reservation>>,
}

impl WatchSlot {
    pub(crate) fn new(permit: OwnedSemaphorePermit, watches_max: u64) -> Self {
        Self {
            permit: Arc::new(permit),
            watches_max,
            _counted: None,
            _keys: None,
        }
    }

    /// Charges it to a client, with memory for the bounds of the watched range, which have `bytes`. The host's last
    /// slots go only to tenants that have fewer watches than are left.
    pub fn for_client(mut self, account: &Account, bytes: usize) -> Result<Self, TooManyWatches> {
        let (counted, left) = (account.count_watch(), self.permit.semaphore().available_permits());
        if (left as u64) < self.watches_max / RESERVE_DIVISOR && counted.others() > left {
            return Err(TooManyWatches::Share(self.watches_max));
        }
        self._counted = Some(Arc::new(counted));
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
    /// The slots that are left are kept for others.
    #[error(
        "too many watches: this host allows {0} (watch.host_watches_max), and keeps the rest for other users"
    )]
    Share(u64),
    /// The client's watches have too many long keys.
    #[error("too many watches: {0}")]
    Memory(#[from] Exhausted),
}

#[cfg(test)]
mod tests {
    use godwit_http::budget::Budget;
    use tokio::sync::Semaphore;

    use super::*;

    #[test]
    fn one_tenant_leaves_slots_for_the_next() {
        let (budget, slots) = (Budget::new(0, 0), Arc::new(Semaphore::new(80)));
        let accounts = ["ann", "bob"].map(|tenant| budget.open(tenant, None));
        let taken = accounts.each_ref().map(|account| {
            let slot = || {
                WatchSlot::new(slots.clone().try_acquire_owned().ok()?, 80)
                    .for_client(account, 0)
                    .ok()
            };
            Vec::from_iter(std::iter::from_fn(slot))
        });
        assert_eq!(taken.each_ref().map(Vec::len), [70, 5]);
    }
}
