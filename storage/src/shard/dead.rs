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
/// How many fewer may be left after each sweep, where there are too many: readers wait while they leave the index.
const DRAIN_ROWS: u64 = 8_192;

/// How many dead rows may stay in a shard's file while the shard is written to. One that is left alone gives them all up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SweepLimits {
    /// A file with fewer rows keeps none: it has few pages to write.
    pub rows_min: u64,
    /// Their share of the file's rows, 0 to 100.
    pub dead_percent_max: u64,
}

impl Default for SweepLimits {
    fn default() -> SweepLimits {
        SweepLimits {
            rows_min: 32_768,
            dead_percent_max: 25,
        }
    }
}

impl SweepLimits {
    /// How many dead a sweep leaves in a file of so many `rows`, of which `dead` were left before, and to which `new` are added.
    pub(super) fn left_max(&self, rows: u64, dead: u64, new: u64) -> u64 {
        let share = match new > 0 && rows >= self.rows_min {
            true => rows.saturating_mul(self.dead_percent_max) / 100,
            false => 0,
        };
        share.max(dead.saturating_sub(DRAIN_ROWS))
    }
}

/// The dead, by where they lie.
#[derive(Debug, Clone, Default)]
pub(super) struct Dead {
    /// By a version's revision, divided by [`STRETCH_REVISIONS`].
    stretches: BTreeMap<u64, Vec<Dying>>,
    count: u64,
    /// The stretch that the sweep comes to next.
    hand: u64,
}

impl Dead {
    pub(super) fn push(&mut self, dead: Dying) {
        let stretch = self.stretches.entry(dead.revision / STRETCH_REVISIONS);
        stretch.or_default().push(dead);
        self.count += 1;
    }

    /// Takes out the next stretch, if there are more dead than `left_max`.
    pub(super) fn sweep(&mut self, left_max: u64) -> Option<Vec<Dying>> {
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
    pub(super) fn take(&mut self) -> impl Iterator<Item = Dying> + use<> {
        std::mem::take(self).stretches.into_values().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::key::Key;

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

    #[test]
    fn a_share_is_left_of_what_is_large_and_written_to_and_the_rest_goes_step_by_step() {
        let limits = SweepLimits::default();
        assert_eq!(limits.left_max(1_000_000, 0, 1), 250_000);
        assert_eq!(limits.left_max(1_000, 0, 1), 0);
        assert_eq!(limits.left_max(1_000_000, 250_000, 0), 250_000 - DRAIN_ROWS);
        assert_eq!(limits.left_max(1_000_000, 600_000, 1), 600_000 - DRAIN_ROWS);
    }
}
