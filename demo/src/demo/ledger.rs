//! What clients know of their own writes: the basis for finding lost ones.
//!
//! Each key's writes carry rising sequence numbers. A write is obsolete once it and a later one are
//! acknowledged, unless the two overlapped. A key with an acknowledged write must hold one that is not obsolete.

use std::collections::BTreeMap;

use crate::replay::Stamp;

/// One key's writes.
#[derive(Debug, Clone, Default)]
struct Written {
    attempted: u64,
    /// The highest sequence number that was acknowledged.
    acknowledged: u64,
    /// Writes that are not obsolete, each with the last one that began before it was acknowledged.
    possible: BTreeMap<u64, u64>,
}

/// All keys' writes, and operations that failed.
pub(crate) struct Ledger {
    keys: Vec<Written>,
    errors: u64,
}

impl Ledger {
    pub(crate) fn new(keys: usize) -> Self {
        Self {
            keys: vec![Written::default(); keys],
            errors: 0,
        }
    }

    /// The next write of a key.
    pub(crate) fn attempt(&mut self, key: usize) -> Stamp {
        let written = &mut self.keys[key];
        written.attempted += 1;
        written.possible.insert(written.attempted, u64::MAX);
        Stamp {
            key: key as u64,
            sequence: written.attempted,
        }
    }

    pub(crate) fn acknowledge(&mut self, stamp: Stamp) {
        let written = &mut self.keys[stamp.key as usize];
        written.acknowledged = written.acknowledged.max(stamp.sequence);
        written.possible.insert(stamp.sequence, written.attempted);
        written
            .possible
            .retain(|_, overlaps| *overlaps >= written.acknowledged);
    }

    pub(crate) fn fail(&mut self) {
        self.errors += 1;
    }

    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }

    /// The keys with an acknowledged write.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = usize> + '_ {
        self.keys
            .iter()
            .enumerate()
            .filter(|(_, written)| written.acknowledged > 0)
            .map(|(key, _)| key)
    }

    /// Whether what was read of a key can be: `None` is an absent key.
    pub(crate) fn admits(&self, key: usize, read: Option<Stamp>) -> bool {
        let written = &self.keys[key];
        match read {
            Some(stamp) => stamp.key == key as u64 && written.possible.contains_key(&stamp.sequence),
            None => written.acknowledged == 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_of_two_overlapping_writes_may_win_until_a_third() {
        let mut ledger = Ledger::new(1);
        let both = [ledger.attempt(0), ledger.attempt(0)];
        both.into_iter().for_each(|stamp| ledger.acknowledge(stamp));
        assert_eq!(both.map(|stamp| ledger.admits(0, Some(stamp))), [true; 2]);
        let third = ledger.attempt(0);
        ledger.acknowledge(third);
        assert_eq!(both.map(|stamp| ledger.admits(0, Some(stamp))), [false; 2]);
    }

    #[test]
    fn a_lost_or_foreign_write_is_noticed_and_an_unknown_one_admitted() {
        let mut ledger = Ledger::new(2);
        assert!(ledger.admits(0, None));
        let first = ledger.attempt(0);
        ledger.acknowledge(first);
        let unknown = ledger.attempt(0);
        assert!(ledger.admits(0, Some(first)) && ledger.admits(0, Some(unknown)));
        assert!(!ledger.admits(0, None), "an acknowledged write is lost");
        ledger.acknowledge(unknown);
        assert!(
            !ledger.admits(0, Some(first)),
            "the newest acknowledged write is lost"
        );
        assert!(!ledger.admits(1, Some(unknown)), "another key's value");
        assert_eq!(ledger.acknowledged().collect::<Vec<_>>(), [0]);
    }
}
