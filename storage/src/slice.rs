//! The bound on one step of long work.
//!
//! Work that grows with the data is done in slices, between which locks are released and other tenants get their
//! turn. A slice counts keys and bytes, not time, so that simulations stay deterministic. Its size is local to a host,
//! and must not decide anything that is replicated.

pub mod guard;

use std::cell::Cell;

/// The keys or events of one slice.
pub const KEYS_MAX: usize = 4096;
/// The bytes of one slice. Its last key may exceed them.
pub const BYTES_MAX: usize = 1 << 20;
/// A full slice of keys costs as much as a full slice of bytes.
const KEY_COST: usize = BYTES_MAX / KEYS_MAX;

thread_local! {
    static THREAD_KEYS_MAX: Cell<usize> = const { Cell::new(KEYS_MAX) };
    static SIMULATED_KEYS_MAX: Cell<Option<fn() -> usize>> = const { Cell::new(None) };
}

/// The keys of a slice that begins on this thread: [`KEYS_MAX`], except in tests.
pub fn keys_max() -> usize {
    SIMULATED_KEYS_MAX
        .get()
        .map_or(THREAD_KEYS_MAX.get(), |keys_max| keys_max())
}

/// Makes this thread's slices smaller, so that a test needs little data to interrupt long work.
pub fn shrink_to(keys: usize) {
    THREAD_KEYS_MAX.set(keys.clamp(1, KEYS_MAX));
}

/// Takes the size of this thread's slices from `keys_max`, since many simulated hosts share the thread, and turns the
/// [`guard`] on.
pub fn simulate(keys_max: fn() -> usize) {
    SIMULATED_KEYS_MAX.set(Some(keys_max));
}

/// What one step has visited.
#[derive(Debug)]
pub struct Slice {
    keys: usize,
    keys_max: usize,
    bytes: usize,
}

impl Default for Slice {
    fn default() -> Self {
        Self {
            keys: 0,
            keys_max: keys_max(),
            bytes: 0,
        }
    }
}

impl Slice {
    /// Counts a key or an event, and the `bytes` that were read or copied for it.
    pub fn visit(&mut self, bytes: usize) {
        self.visit_many(1, bytes);
    }

    /// The same for several, or for one if `keys` is 0.
    pub fn visit_many(&mut self, keys: usize, bytes: usize) {
        self.keys += keys.max(1);
        self.bytes += bytes;
    }

    /// Whether the step must end before its next key. A new slice is never spent.
    pub fn is_spent(&self) -> bool {
        // Seeded bug B163: long work ignores the keys of its slice.
        self.keys >= self.keys_max && !crate::seeded_bug::is_on("B163") || self.bytes >= BYTES_MAX
    }

    /// What the step is charged. Even one that visited nothing costs as much as a key.
    pub fn cost(&self) -> u64 {
        (self.keys.max(1) * KEY_COST + self.bytes) as u64
    }
}
