//! Versions that nobody sees any more and that are still in the file, until it pays to remove them.
//!
//! Rows lie in the order in which they were written and die in another, so those that die within one checkpoint's interval are
//! each on a page of their own, and removing one writes its page and the branch above it. So the dead lie for a while, and a sweep
//! goes round and round through the revisions and takes all that it finds: neighbours then, often whole pages.
//!
//! Which of the dead a replica still has is its own affair: no reader sees them, and a file that is opened finds them dying again.

use std::collections::BTreeMap;

use super::dying::Dying;

/// Revisions whose dead are taken together.
const STRETCH_REVISIONS: u64 = 256;

/// The dead, by where they lie.
#[derive(Debug, Clone, Default)]
pub(in crate::shard) struct Dead {
    /// By a version's revision, divided by [`STRETCH_REVISIONS`].
    stretches: BTreeMap<u64, Vec<Dying>>,
    count: u64,
    /// The stretch that the sweep comes to next.
    hand: u64,
}

impl Dead {
    pub(in crate::shard) fn push(&mut self, dead: Dying) {
        let stretch = self.stretches.entry(dead.revision / STRETCH_REVISIONS);
        stretch.or_default().push(dead);
        self.count += 1;
    }

    /// Takes out the next stretch, if there are more dead than `left_max`.
    pub(in crate::shard) fn sweep(&mut self, left_max: u64) -> Option<Vec<Dying>> {
        if self.count <= left_max {
            return None;
        }
        let ahead = self.stretches.range(self.hand..).next();
        let next = *ahead.or(self.stretches.first_key_value())?.0;
        let swept = self.stretches.remove(&next)?;
        self.hand = next + 1;
        self.count -= swept.len() as u64;
        Some(swept)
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
        });
    }

    fn sweep(dead: &mut Dead, left_max: u64) -> Option<u64> {
        Some(dead.sweep(left_max)?[0].revision / STRETCH_REVISIONS)
    }

    #[test]
    fn the_sweep_goes_on_where_it_stopped_and_then_begins_again() {
        let mut dead = Dead::default();
        [5, 2, 9, 2]
            .into_iter()
            .for_each(|stretch| push(&mut dead, stretch));
        assert_eq!(sweep(&mut dead, 4), None);
        assert_eq!((sweep(&mut dead, 3), dead.count), (Some(2), 2));
        push(&mut dead, 1);
        let rest: Vec<_> = std::iter::from_fn(|| sweep(&mut dead, 0)).collect();
        assert_eq!(rest, [5, 9, 1]);
    }
}
