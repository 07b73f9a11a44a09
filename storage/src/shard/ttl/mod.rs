//! Keys that expire.
//!
//! A row stores its deadline on a replicated clock that advances only by durations which leaders have measured
//! (`clock`), so applying an entry compares no wall clocks. The `table` of deadlines is derived from the
//! newest rows. An entry that asks for expiry names no keys: each replica deletes the same ones (`apply`).

mod apply;
mod clock;
mod table;

pub use apply::{ExpiryStatus, TTL_MS_MAX};
pub(super) use clock::Clock;
pub use clock::{Observation, Reading, Stamp};
pub(super) use table::{DividedDeadlines, Expiries, Expiry, SegmentBody};
