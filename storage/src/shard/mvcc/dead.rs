//! Versions that nobody sees any more and that are still in the file, until it pays to remove them.
//!
//! Rows lie in the order in which they were written and die in another, so those that die within one checkpoint's interval are
//! each on a page of their own, and removing one writes its page and the branch above it. So the dead lie for a while, and a sweep
//! goes round and round through the revisions and takes all that it finds: neighbours then, often whole pages.
//!
//! Which of the dead a replica still has is its own affair: no reader sees them, and a file that is opened finds them dying again.

use std::collections::{BTreeMap, VecDeque};

use super::amount::Amount;
use super::dying::Dying;

/// Revisions whose dead are taken together.
const STRETCH_REVISIONS: u64 = 256;
/// The most that are taken at once: a single revision can delete any number of keys.
const TAKEN_MAX: usize = 512;

/// The dead, by where they lie.
#[derive(Debug, Clone, Default)]
pub(in crate::shard) struct Dead {
    /// By a version's revision, divided by [`STRETCH_REVISIONS`].
    stretches: BTreeMap<u64, VecDeque<Dying>>,
    amount: Amount,
    /// The stretch that the sweep comes to next.
    hand: u64,
}

impl Dead {
    pub(in crate::shard) fn push(&mut self, dead: Dying) {
        let stretch = self.stretches.entry(dead.revision / STRETCH_REVISIONS);
        self.amount += dead.amount();
        stretch.or_default().push_back(dead);
    }

    pub(in crate::shard) fn amount(&self) -> Amount {
        self.amount
    }

    /// Takes out the next stretch or a part of it, if there are more dead than `left_max`.
    pub(in crate::shard) fn sweep(&mut self, left_max: Amount) -> Option<Vec<Dying>> {
        if !self.amount.exceeds(left_max) {
            return None;
        }
        let ahead = self.stretches.range(self.hand..).next();
        let next = *ahead.or(self.stretches.first_key_value())?.0;
        let stretch = self.stretches.get_mut(&next)?;
        let swept: Vec<Dying> = stretch.drain(..stretch.len().min(TAKEN_MAX)).collect();
        self.hand = next;
        if stretch.is_empty() {
            self.stretches.remove(&next);
            self.hand += 1;
        }
        self.amount -= swept.iter().map(Dying::amount).sum();
        Some(swept)
    }

    /// Takes out one for a split, which then replaces the whole. It still counts until then.
    pub(in crate::shard) fn pop_for_split(&mut self) -> Option<Dying> {
        let mut stretch = self.stretches.first_entry()?;
        let dead = stretch.get_mut().pop_front();
        if stretch.get().is_empty() {
            stretch.remove();
        }
        dead
    }

    /// Takes out all.
    pub(in crate::shard) fn take(&mut self) -> impl Iterator<Item = Dying> + use<> {
        std::mem::take(self).stretches.into_values().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::mvcc::key::Key;

    fn push(dead: &mut Dead, stretch: u64) {
        dead.push(Dying {
            revision: stretch * STRETCH_REVISIONS,
            died_at: u64::MAX,
            key: Key::from(&b"k"[..]),
            value_len: 0,
        });
    }

    fn sweep(dead: &mut Dead, left_max: u64) -> Option<u64> {
        Some(dead.sweep(Amount::of(left_max, left_max))?[0].revision / STRETCH_REVISIONS)
    }

    #[test]
    fn the_sweep_goes_on_where_it_stopped_and_then_begins_again() {
        let mut dead = Dead::default();
        [5, 2, 9, 2]
            .into_iter()
            .for_each(|stretch| push(&mut dead, stretch));
        assert_eq!(sweep(&mut dead, 4), None);
        assert_eq!((sweep(&mut dead, 3), dead.amount.rows), (Some(2), 2));
        push(&mut dead, 1);
        let rest: Vec<_> = std::iter::from_fn(|| sweep(&mut dead, 0)).collect();
        assert_eq!(rest, [5, 9, 1]);
    }

    #[test]
    fn a_mass_deletion_is_swept_in_parts() {
        let mut dead = Dead::default();
        (0..=2 * TAKEN_MAX).for_each(|_| push(&mut dead, 1));
        let parts = std::iter::from_fn(|| dead.sweep(Amount::NONE)).map(|part| part.len());
        assert!(parts.eq([TAKEN_MAX, TAKEN_MAX, 1]));
    }
}
