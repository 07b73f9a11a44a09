//! The bound on the events that are queued for one watch stream.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Account, Reservation, Stage};

/// A part of an account with a limit of its own. An item above that limit fits when the window is empty.
#[derive(Debug, Clone)]
pub struct Window {
    account: Account,
    stage: Stage,
    free: Arc<Semaphore>,
    bytes_max: u32,
}

/// Room for one item in a [`Window`].
#[derive(Debug)]
pub struct Slot {
    _permit: OwnedSemaphorePermit,
    /// Its part of the budget.
    pub reservation: Reservation,
}

impl Window {
    /// A window of `bytes_max` bytes.
    pub fn new(account: Account, stage: Stage, bytes_max: u64) -> Self {
        let bytes_max = u32::try_from(bytes_max).unwrap_or(u32::MAX).max(1);
        Self {
            account,
            stage,
            free: Arc::new(Semaphore::new(bytes_max as usize)),
            bytes_max,
        }
    }

    /// The account that it is part of.
    pub fn account(&self) -> &Account {
        &self.account
    }

    /// Takes room if both the window and the budget have some.
    pub fn try_reserve(&self, bytes: usize) -> Option<Slot> {
        Some(Slot {
            _permit: self
                .free
                .clone()
                .try_acquire_many_owned(self.permits(bytes))
                .ok()?,
            reservation: self.account.try_reserve(self.stage, bytes).ok()?,
        })
    }

    /// Waits for room.
    pub async fn reserve(&self, bytes: usize) -> Slot {
        let permit = self.free.clone().acquire_many_owned(self.permits(bytes)).await;
        Slot {
            _permit: permit.expect("the semaphore is never closed"),
            reservation: self.account.wait_for(self.stage, bytes).await,
        }
    }

    /// Waits until the window is empty.
    pub async fn drained(&self) {
        drop(self.free.acquire_many(self.bytes_max).await);
    }

    fn permits(&self, bytes: usize) -> u32 {
        u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes_max)
    }
}
