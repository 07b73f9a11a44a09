//! The versions of one key in the index.
//!
//! A key with one or two versions allocates nothing. That includes most deleted keys, which matters because deleting is a
//! way out of a shortage of memory.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::ops::Range;

use super::index::Head;

/// The newest version of a key, and the revisions of those that it has superseded.
#[derive(Debug, Clone)]
pub(super) enum Versions {
    Short {
        head: Head,
        /// How far the stamp of the only older version lies below the head's.
        distance: Option<NonZeroU32>,
    },
    /// The older versions ascend.
    Long(Box<(Head, VecDeque<Stamp>)>),
}

/// A version's revision, and in the lowest bit whether it is live: counting keys in the past reads no rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stamp(u64);

impl Stamp {
    fn of(head: &Head) -> Stamp {
        Stamp(head.mod_revision << 1 | u64::from(head.is_live()))
    }

    pub(super) fn revision(self) -> u64 {
        self.0 >> 1
    }

    pub(super) fn is_live(self) -> bool {
        self.0 & 1 == 1
    }
}

impl Versions {
    pub(super) fn new(head: Head) -> Self {
        Self::Short { head, distance: None }
    }

    pub(super) fn head(&self) -> &Head {
        match self {
            Self::Short { head, .. } => head,
            Self::Long(long) => &long.0,
        }
    }

    /// The superseded versions, ascending.
    pub(super) fn older(&self) -> impl DoubleEndedIterator<Item = Stamp> + ExactSizeIterator {
        let count = match self {
            Self::Short { distance, .. } => usize::from(distance.is_some()),
            Self::Long(long) => long.1.len(),
        };
        (0..count).map(|at| self.older_at(at))
    }

    /// How many superseded versions have a revision below this one.
    pub(super) fn count_below(&self, revision: u64) -> usize {
        let is_below = |stamp: &Stamp| stamp.revision() < revision;
        match self {
            Self::Short { .. } => self.older().filter(is_below).count(),
            Self::Long(long) => long.1.partition_point(is_below),
        }
    }

    /// The revisions from `first` on, ascending.
    pub(super) fn revisions_from(&self, first: u64) -> impl Iterator<Item = u64> {
        let older = (self.count_below(first)..self.older().len()).map(|at| self.older_at(at).revision());
        let newest = self.head().mod_revision;
        older.chain((newest >= first).then_some(newest))
    }

    /// The revision of the version that was the newest at `revision`.
    pub(super) fn at(&self, revision: u64) -> Option<u64> {
        self.stamp_at(revision).map(Stamp::revision)
    }

    pub(super) fn stamp_at(&self, revision: u64) -> Option<Stamp> {
        if self.head().mod_revision <= revision {
            return Some(Stamp::of(self.head()));
        }
        Some(self.older_at(self.count_below(revision + 1).checked_sub(1)?))
    }

    /// Makes `head` the newest version.
    pub(super) fn push(&mut self, head: Head) {
        let superseded = Stamp::of(self.head());
        match self {
            Self::Short { distance: None, .. } => *self = Self::pair(head, superseded),
            Self::Short { .. } => *self = Self::Long(Box::new((head, [self.older_at(0), superseded].into()))),
            Self::Long(long) => {
                let (newest, older) = &mut **long;
                // Most keys have few versions, so little room is kept for more.
                if older.len() == older.capacity() {
                    older.reserve_exact(2 + older.len() / 2);
                }
                older.push_back(superseded);
                *newest = head;
            }
        }
    }

    /// Adds a version that is older than all others.
    pub(super) fn push_oldest(&mut self, oldest: &Head) {
        let stamp = Stamp::of(oldest);
        match self {
            Self::Short { head, distance: None } => *self = Self::pair(*head, stamp),
            Self::Short { head, .. } => {
                *self = Self::Long(Box::new((*head, [stamp, self.older_at(0)].into())))
            }
            Self::Long(long) => long.1.push_front(stamp),
        }
    }

    /// Removes the superseded versions at these positions, and passes their revisions to `removed`.
    pub(super) fn remove(&mut self, positions: Range<usize>, mut removed: impl FnMut(u64)) {
        positions
            .clone()
            .for_each(|at| removed(self.older_at(at).revision()));
        match self {
            _ if positions.is_empty() => {}
            Self::Short { distance, .. } => *distance = None,
            Self::Long(long) => {
                let (head, older) = &mut **long;
                older.drain(positions);
                match older.len() {
                    0 => *self = Self::new(*head),
                    1 => *self = Self::pair(*head, older[0]),
                    count if count <= older.capacity() / 4 => older.shrink_to(count * 2),
                    _ => {}
                }
            }
        }
    }

    fn pair(head: Head, older: Stamp) -> Self {
        let distance = Stamp::of(&head).0.checked_sub(older.0);
        match distance.and_then(|distance| NonZeroU32::new(distance.try_into().ok()?)) {
            None => Self::Long(Box::new((head, [older].into()))),
            distance => Self::Short { head, distance },
        }
    }

    fn older_at(&self, at: usize) -> Stamp {
        match self {
            Self::Short { head, distance } => {
                Stamp(Stamp::of(head).0 - u64::from(distance.map_or(0, NonZeroU32::get)))
            }
            Self::Long(long) => long.1[at],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::SplitMix64;
    use crate::shard::mvcc::key::Key;
    use crate::shard::record::Row;

    /// The size of a leaf and the index's estimate of its memory depend on it.
    #[test]
    fn an_entry_of_the_index_takes_80_bytes() {
        assert_eq!(size_of::<(Key, Versions)>(), 80);
    }

    #[test]
    fn versions_are_kept_at_any_distance() {
        let mut chance = SplitMix64::new(1);
        let mut head = Head::new(1, &Row::default());
        let (mut versions, mut model) = (Versions::new(head), Vec::new());
        for _ in 0..5_000 {
            if chance.one_in(2) {
                model.push(Stamp::of(&head));
                head.mod_revision += 1 << chance.below(40);
                head.version = chance.below(2);
                versions.push(head);
            } else {
                let end = chance.below(model.len() as u64 + 1);
                let (positions, mut removed) = (chance.below(end + 1) as usize..end as usize, Vec::new());
                versions.remove(positions.clone(), |revision| removed.push(revision));
                assert!(model.drain(positions).map(Stamp::revision).eq(removed));
            }
            assert_eq!(
                (versions.head(), &Vec::from_iter(versions.older())),
                (&head, &model)
            );
            assert!(
                model
                    .iter()
                    .all(|stamp| versions.stamp_at(stamp.revision()) == Some(*stamp))
            );
        }
    }
}
