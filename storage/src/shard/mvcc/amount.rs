//! The measure of garbage collection: rows cost memory and bytes cost disk space, so both are bounded.

use std::iter::Sum;
use std::ops::{Add, AddAssign, Sub, SubAssign};

/// About what a row takes in the file besides its key and value: revision, checksum and counters.
/// A keyspace's compactions depend on it, so a change needs a cluster version.
const ROW_OVERHEAD_BYTES: u64 = 20;

/// A number of versions and their size in the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
}

impl Amount {
    pub(crate) const NONE: Amount = Amount { rows: 0, bytes: 0 };

    /// Rows whose keys and values have `pair_bytes` in all.
    pub(crate) fn of(rows: u64, pair_bytes: u64) -> Amount {
        let bytes = pair_bytes + rows * ROW_OVERHEAD_BYTES;
        Amount { rows, bytes }
    }

    pub(crate) fn percent(self, percent: u64) -> Amount {
        Amount {
            rows: self.rows.saturating_mul(percent) / 100,
            bytes: self.bytes.saturating_mul(percent) / 100,
        }
    }

    /// Whether either measure is above the limit.
    pub(crate) fn exceeds(self, limit: Amount) -> bool {
        self - limit != Amount::NONE
    }
}

impl Add for Amount {
    type Output = Amount;

    fn add(self, other: Amount) -> Amount {
        Amount {
            rows: self.rows + other.rows,
            bytes: self.bytes + other.bytes,
        }
    }
}

impl Sub for Amount {
    type Output = Amount;

    /// Saturates at zero in each measure.
    fn sub(self, other: Amount) -> Amount {
        Amount {
            rows: self.rows.saturating_sub(other.rows),
            bytes: self.bytes.saturating_sub(other.bytes),
        }
    }
}

impl AddAssign for Amount {
    fn add_assign(&mut self, other: Amount) {
        *self = *self + other;
    }
}

impl SubAssign for Amount {
    fn sub_assign(&mut self, other: Amount) {
        *self = *self - other;
    }
}

impl Sum for Amount {
    fn sum<I: Iterator<Item = Amount>>(amounts: I) -> Amount {
        amounts.fold(Amount::NONE, Add::add)
    }
}
