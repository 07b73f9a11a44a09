//! The limits on the watches of one host.

use std::sync::Arc;

use godwit_budget::{Account, Claim, Exhausted, Reservation, Stage};

/// Longer keys are not covered by the limit on the number of watches.
const KEY_BYTES_FREE: usize = 512;

/// The right to run one watch, until its last clone is dropped.
#[derive(Debug, Clone)]
pub struct WatchSlot {
    _held: Arc<(Claim, Option<Reservation>)>,
}

impl WatchSlot {
    /// One of the host's `watches_max`, with memory for the bounds of the watched range, which have `bytes`.
    pub(crate) fn new(account: &Account, watches_max: u64, bytes: usize) -> Result<Self, TooManyWatches> {
        let Some(claim) = account.claim_watch(watches_max) else {
            return Err(match account.budget().watches() < watches_max {
                true => TooManyWatches::Share(watches_max),
                false => TooManyWatches::Count(watches_max),
            });
        };
        let keys = (bytes > KEY_BYTES_FREE).then(|| account.try_reserve(Stage::Call, 2 * bytes));
        Ok(Self {
            _held: Arc::new((claim, keys.transpose()?)),
        })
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
    use godwit_budget::Budget;

    use super::*;

    #[test]
    fn one_tenant_leaves_slots_for_the_next() {
        let budget = Budget::new(0, 0);
        let accounts = ["ann", "bob", "eve"].map(|tenant| budget.open(tenant, None));
        let fill = |account: &Account| {
            let slots = Vec::from_iter(std::iter::from_fn(|| WatchSlot::new(account, 80, 0).ok()));
            let is_full = matches!(WatchSlot::new(account, 80, 0), Err(TooManyWatches::Count(80)));
            (slots, is_full)
        };
        let taken = accounts.each_ref().map(fill);
        assert_eq!(
            taken.each_ref().map(|(slots, is_full)| (slots.len(), *is_full)),
            [(70, false), (9, false), (1, true)]
        );
    }
}
