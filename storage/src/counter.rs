//! The bound on counters that are read from disk or network.

/// The highest accepted revision, range version, log index or sequence. Counting never gets here, so a
/// higher value is corruption, and one that passed this check can be incremented without overflow.
pub(crate) const COUNTER_MAX: u64 = i64::MAX as u64;
