//! The bound on the points that a follower has taken and not yet begun to upload.

use std::sync::Arc;

use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Small points share 1 GiB, and each takes at least one slot.
const SLOTS: u32 = 16_384;
const SLOT_BYTES: u64 = 64 << 10;

/// Room for many small points and one large one.
///
/// A large point must not keep small ones out while it waits. The cluster's history would run out meanwhile, so the next
/// point would be large as well, and so on for ever.
pub(crate) struct QueueRoom {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

impl Default for QueueRoom {
    fn default() -> Self {
        Self {
            small: Arc::new(Semaphore::new(SLOTS as usize)),
            large: Arc::new(Semaphore::new(1)),
        }
    }
}

impl QueueRoom {
    /// Waits until there is room for a point of this size.
    pub(crate) async fn reserve(&self, bytes: u64) -> Result<OwnedSemaphorePermit, AcquireError> {
        match u32::try_from(bytes.div_ceil(SLOT_BYTES).max(1)) {
            Ok(slots) if slots <= SLOTS / 2 => self.small.clone().acquire_many_owned(slots).await,
            _ => self.large.clone().acquire_owned().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn small_points_pass_a_large_one_up_to_their_own_bound() {
        let room = QueueRoom::default();
        let reserve = |bytes| room.reserve(bytes).now_or_never().map(Result::unwrap);
        let large = reserve(5 << 30);
        assert!(large.is_some() && reserve(1 << 30).is_none());
        let small = Vec::from_iter(std::iter::from_fn(|| reserve(100)));
        assert_eq!(small.len(), SLOTS as usize);
        drop(large);
        assert!(reserve(u64::MAX).is_some());
    }
}
