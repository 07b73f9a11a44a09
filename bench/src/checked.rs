//! The check for lost writes: the demo's [`Ledger`], with values that cannot be compressed.
//!
//! A value is its [`Stamp`], followed by random bytes that depend on the stamp and the length.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use godwit_demo::demo::{Expected, Ledger};
use godwit_demo::replay::{STAMP_BYTES, Stamp};

use crate::workload::random_bytes;

/// What numbered keys may hold. A write that is never acknowledged may take effect at any time.
pub(crate) struct CheckedKeys {
    ledger: Mutex<Ledger>,
    padding: Bytes,
    wrong_reads: AtomicU64,
}

impl CheckedKeys {
    /// Values of another seed count as wrong.
    pub(crate) fn new(count: usize, seed: u64) -> Self {
        Self {
            ledger: Mutex::new(Ledger::new(count)),
            padding: random_bytes(seed),
            wrong_reads: AtomicU64::new(0),
        }
    }

    /// The next put of a key, and its value. `value_bytes` must exceed [`STAMP_BYTES`].
    pub(crate) fn attempt(&self, key: usize, value_bytes: usize) -> (Stamp, Bytes) {
        let stamp = self.ledger().attempt(key);
        let value = [&stamp.value(STAMP_BYTES)[..], self.padding(stamp, value_bytes)].concat();
        (stamp, value.into())
    }

    /// Checks what a read found. `expected` is from before the read began.
    pub(crate) fn check(&self, expected: &Expected, found: Option<Bytes>) {
        let is_right = match found.map(|value| self.stamp_of(&value)) {
            Some(None) => false,
            stamp => self.ledger().admits_since(expected, stamp.flatten()),
        };
        self.wrong_reads.fetch_add(u64::from(!is_right), Relaxed);
    }

    /// Checks what a key holds while no write of it is in flight.
    pub(crate) fn check_at_rest(&self, key: usize, found: Option<Bytes>) {
        let expected = self.ledger().expected(key);
        self.check(&expected, found);
    }

    /// Reads that returned an outdated or damaged value, or none.
    pub(crate) fn wrong_reads(&self) -> u64 {
        self.wrong_reads.load(Relaxed)
    }

    pub(crate) fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stamp_of(&self, value: &[u8]) -> Option<Stamp> {
        let (stamp, padding) = value.split_at_checked(STAMP_BYTES)?;
        let is_whole = |stamp: &Stamp| padding == self.padding(*stamp, value.len());
        Stamp::of(stamp)
            .filter(|_| (1..self.padding.len()).contains(&padding.len()))
            .filter(is_whole)
    }

    fn padding(&self, stamp: Stamp, value_bytes: usize) -> &[u8] {
        let length = value_bytes - STAMP_BYTES;
        let from = (stamp.key + stamp.sequence) as usize * value_bytes % (self.padding.len() - length);
        &self.padding[from..from + length]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_value_of_the_right_write_is_right() {
        let keys = CheckedKeys::new(2, 1);
        let [old, new, other] = [0, 0, 1].map(|key| {
            let (stamp, value) = keys.attempt(key, 100);
            keys.ledger().acknowledge(stamp);
            value
        });
        let (cut, foreign) = (new.slice(..99), CheckedKeys::new(2, 2).attempt(1, 100).1);
        keys.check_at_rest(0, Some(new));
        keys.check_at_rest(1, Some(other.clone()));
        assert_eq!(keys.wrong_reads(), 0);
        for (key, found) in [
            (0, Some(old)),
            (0, Some(other)),
            (0, Some(cut)),
            (0, None),
            (1, Some(foreign)),
        ] {
            keys.check_at_rest(key, found);
        }
        assert_eq!(keys.wrong_reads(), 5);
    }
}
