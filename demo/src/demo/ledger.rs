//! What clients know of their own writes: the basis for finding lost ones.
//!
//! Each key's writes carry rising sequence numbers. A write is obsolete once it and a later one are
//! acknowledged, unless the two overlapped. A key with an acknowledged write must hold one that is not obsolete.

use std::collections::BTreeMap;

use crate::replay::Stamp;

/// One key's writes. It is small, since `bench` checks tens of millions of keys.
#[derive(Debug, Clone, Default)]
struct Written {
    attempted: u32,
    /// The highest sequence number that was acknowledged.
    acknowledged: u32,
    /// Whether that write was a put.
    has_value: bool,
}

/// A write that is not obsolete.
struct Possible {
    /// The last write that began before it was acknowledged.
    overlaps: u32,
    is_put: bool,
}

/// All keys' writes, and operations that failed.
pub struct Ledger {
    keys: Vec<Written>,
    /// By key and sequence number. A key's highest acknowledged write is left out if no later one overlapped it.
    possible: BTreeMap<(usize, u32), Possible>,
    errors: u64,
}

/// What a key may hold at one moment.
pub struct Expected {
    key: usize,
    attempted: u32,
    puts: Vec<u32>,
    may_be_absent: bool,
}

impl Ledger {
    /// For the keys that are numbered below `keys`, all absent.
    pub fn new(keys: usize) -> Self {
        Self {
            keys: vec![Written::default(); keys],
            possible: BTreeMap::new(),
            errors: 0,
        }
    }

    /// The next write of a key.
    pub fn attempt(&mut self, key: usize) -> Stamp {
        self.begin(key, true)
    }

    /// The same for a deletion. It must not begin during a read of the key.
    pub fn attempt_deletion(&mut self, key: usize) -> Stamp {
        self.begin(key, false)
    }

    fn begin(&mut self, key: usize, is_put: bool) -> Stamp {
        let (written, overlaps) = (&mut self.keys[key], u32::MAX);
        written.attempted += 1;
        self.possible
            .insert((key, written.attempted), Possible { overlaps, is_put });
        Stamp {
            key: key as u64,
            sequence: written.attempted.into(),
        }
    }

    /// Notes that an attempted write has succeeded.
    pub fn acknowledge(&mut self, stamp: Stamp) {
        let (key, sequence) = (stamp.key as usize, stamp.sequence as u32);
        let written = &mut self.keys[key];
        let Some(write) = self.possible.get_mut(&(key, sequence)) else {
            return;
        };
        write.overlaps = written.attempted;
        if sequence > written.acknowledged {
            (written.acknowledged, written.has_value) = (sequence, write.is_put);
        }
        let highest = written.acknowledged;
        let needless = self
            .possible
            .extract_if((key, 0)..=(key, highest), |(_, sequence), write| {
                write.overlaps < highest || (*sequence, write.overlaps) == (highest, highest)
            });
        needless.for_each(drop);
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
        self.admits_since(&self.expected(key), read)
    }

    /// What a read that begins now may find, apart from later writes.
    pub fn expected(&self, key: usize) -> Expected {
        let written = &self.keys[key];
        let mut expected = Expected {
            key,
            attempted: written.attempted,
            puts: Vec::from_iter(written.has_value.then_some(written.acknowledged)),
            may_be_absent: !written.has_value,
        };
        for ((_, sequence), write) in self.possible.range((key, 0)..=(key, u32::MAX)) {
            expected.puts.extend(write.is_put.then_some(*sequence));
            expected.may_be_absent |= !write.is_put;
        }
        expected
    }

    /// Whether a read that began at `expected`, and has ended, can have found this.
    pub fn admits_since(&self, expected: &Expected, read: Option<Stamp>) -> bool {
        let Some(stamp) = read else {
            return expected.may_be_absent;
        };
        let later = expected.attempted + 1..=self.keys[expected.key].attempted;
        let is_possible = |sequence| expected.puts.contains(&sequence) || later.contains(&sequence);
        stamp.key == expected.key as u64 && u32::try_from(stamp.sequence).is_ok_and(is_possible)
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
    fn a_read_may_find_any_write_that_it_overlaps() {
        let mut ledger = Ledger::new(1);
        let write = |ledger: &mut Ledger| {
            let stamp = ledger.attempt(0);
            ledger.acknowledge(stamp);
            stamp
        };
        let [first, second] = [(); 2].map(|()| write(&mut ledger));
        let expected = ledger.expected(0);
        let [third, fourth] = [(); 2].map(|()| write(&mut ledger));
        let unsent = Stamp { key: 0, sequence: 5 };
        let admitted =
            [first, second, third, fourth, unsent].map(|it| ledger.admits_since(&expected, Some(it)));
        assert_eq!(admitted, [false, true, true, true, false]);
        assert!(ledger.possible.is_empty(), "a key at rest takes no entry");
    }

    #[test]
    fn a_key_may_be_absent_after_a_deletion_and_must_be_after_an_acknowledged_one() {
        let mut ledger = Ledger::new(1);
        let put = ledger.attempt(0);
        ledger.acknowledge(put);
        let deletion = ledger.attempt_deletion(0);
        assert!(ledger.admits(0, Some(put)) && ledger.admits(0, None));
        ledger.acknowledge(deletion);
        assert!(!ledger.admits(0, Some(put)) && ledger.admits(0, None));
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
