//! Memory accounting for the watches that a host runs for its callers.
//!
//! A watch asks before it keeps events, and never waits for memory: if it gets none, it drops them and ends
//! with [`WatchError::NoMemory`](super::WatchError::NoMemory). Its position is still before them.

use std::fmt::Debug;
use std::sync::Arc;

use crate::Client;

/// For hosts: counts the bytes that watches hold.
#[doc(hidden)]
pub trait Meter: Debug + Send + Sync {
    /// False if there is no room for them.
    fn try_take(&self, bytes: usize) -> bool;

    /// Releases bytes that were taken.
    fn give_back(&self, bytes: usize);
}

pub(crate) struct Meters {
    received: Arc<dyn Meter>,
    reordered: Arc<dyn Meter>,
}

/// Bytes of a meter, until it is dropped. Without a meter, any number fits.
#[derive(Debug, Default)]
pub(crate) struct Charge {
    meter: Option<Arc<dyn Meter>>,
    bytes: usize,
}

impl Client {
    /// For hosts: a handle whose watches count what they hold. `received` has the events that are not yet
    /// handed out, and `reordered` those of a collection that wait for other shards.
    #[doc(hidden)]
    #[must_use]
    pub fn with_watch_meters(&self, received: Arc<dyn Meter>, reordered: Arc<dyn Meter>) -> Self {
        let mut client = self.clone();
        client.meters = Some(Arc::new(Meters { received, reordered }));
        client
    }
}

impl Charge {
    pub(crate) fn for_received(client: &Client) -> Self {
        Self::of(client.meters.as_ref().map(|meters| &meters.received))
    }

    pub(crate) fn for_reordered(client: &Client) -> Self {
        Self::of(client.meters.as_ref().map(|meters| &meters.reordered))
    }

    fn of(meter: Option<&Arc<dyn Meter>>) -> Self {
        Self {
            meter: meter.cloned(),
            bytes: 0,
        }
    }

    /// False, and unchanged, if there is no room.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        match &self.meter {
            Some(meter) if bytes > self.bytes && !meter.try_take(bytes - self.bytes) => return false,
            Some(meter) if bytes < self.bytes => meter.give_back(self.bytes - bytes),
            _ => {}
        }
        self.bytes = bytes;
        true
    }

    pub(super) fn try_grow(&mut self, bytes: usize) -> bool {
        self.try_resize(self.bytes + bytes)
    }

    /// Moves its bytes to a new charge of the same meter.
    pub(super) fn split_off(&mut self) -> Self {
        Self {
            meter: self.meter.clone(),
            bytes: std::mem::take(&mut self.bytes),
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.try_resize(0);
    }
}
