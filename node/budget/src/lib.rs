//! A host's memory budget for its clients' requests, replies and watch events.
//!
//! The [`Budget`] has a pool for each [`Stage`]. A connection draws on them through an [`Account`], and holds
//! bytes as [`Reservation`]s.
//!
//! - **Shares** are dynamic thresholds, as in the buffers of a switch: an account may reserve while it and its
//!   tenant, added up, hold less than the pool has free. One connection thus gets a third and one tenant half.
//!   The size of a reservation does not count, so a large one cannot starve, and a pool may exceed its limit by one.
//! - **What tenants keep** (stored memory, connections and watches) follows the weighted rule of [`Resource`].
//! - **Small reservations** fall back on a spare pool. Half of it also takes one larger result of a connection.
//! - **No deadlock**: work waits only for a stage in which it holds nothing, and the plain service waits in
//!   other stages than the native requests that it makes.
//! - **Eviction**: a connection that holds contested memory and does not read or send is closed.
//!
//! Without contention a reservation takes no lock. Raft does not pass through the budget.

mod account;
mod pools;
mod shares;
#[cfg(test)]
mod tests;
mod turns;
mod window;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use account::{
    Account, AwaitingClient, Exhausted, NEGLIGIBLE_BYTES, Reservation, SMALL_BYTES, Socket, with_guard,
};
pub use pools::{Budget, EVICTION_INTERVAL, Pressure, Stage};
pub use shares::{Claim, Resource, Usage};
pub use turns::{Ticket, Turn};
pub use window::{Slot, Window};

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
