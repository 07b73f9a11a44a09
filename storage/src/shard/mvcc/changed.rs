//! The revisions at which a range has changed, found in the key index.
//!
//! Rows lie by revision, so a [`ChangeWalk`](super::changes::ChangeWalk) of a narrow range would pass the changes of all
//! other keys, once for each watcher. The index has the revisions of each key, and lets it jump from one of its own to the
//! next. A folded index needs no disk for this: all versions above its base are in memory.
//!
//! What must hold: no revision that has changed the range is left out. One too many only costs time.

use std::collections::BTreeSet;

use super::index::KeyIndex;
use super::key::Key;
use crate::slice::Slice;

/// Later revisions are left to the next page.
const REVISIONS_MAX: usize = 1_024;
/// Passing a row costs more than so many visits of a key or a version in the index.
const VISITS_PER_ROW: u64 = 4;
/// The visits that a search may always take: a few revisions can have many rows.
const VISITS_MIN: u64 = 2_048;
/// Each page searches anew, so a search must cost no more than passing a page of rows.
const VISITS_MAX: u64 = 4_096 * VISITS_PER_ROW;

/// A search of a range's keys, and what it has found.
#[derive(Debug)]
pub(super) struct ChangedRevisions {
    /// `None` once all keys are visited.
    next_key: Option<Key>,
    visits_left: u64,
    first: u64,
    /// Falls when more than [`REVISIONS_MAX`] are found.
    last: u64,
    found: BTreeSet<u64>,
}

/// What a slice of the search has come to.
#[derive(Debug)]
pub(super) enum Searched {
    Paused,
    Complete,
    /// The range has too many keys, or memory lacks some of its versions.
    Abandoned,
}

impl ChangedRevisions {
    /// For the keys from `start` on, and the revisions from `first` to `last`, which must be applied.
    pub(super) fn new(start: &[u8], first: u64, last: u64) -> Self {
        let visits = last.saturating_sub(first).saturating_mul(VISITS_PER_ROW);
        Self {
            next_key: Some(Key::from(start)),
            visits_left: visits.clamp(VISITS_MIN, VISITS_MAX),
            first,
            last,
            found: BTreeSet::new(),
        }
    }

    /// Visits a slice of the keys below `end`.
    pub(super) fn search(&mut self, index: &KeyIndex, end: Option<&[u8]>, slice: &mut Slice) -> Searched {
        let Some(start) = self.next_key.clone() else {
            return Searched::Complete;
        };
        let before = self.first.saturating_sub(1);
        if index.base_revision() > before || index.has_unrecorded(&start, end, before) {
            return Searched::Abandoned;
        }
        for (key, versions) in index.keys.range(&start, end) {
            if self.visits_left == 0 {
                return Searched::Abandoned;
            }
            if slice.is_spent() {
                self.next_key = Some(key.clone());
                return Searched::Paused;
            }
            let visits = self.add(versions.revisions_from(self.first)).max(1);
            slice.visit_many(visits, 0);
            self.visits_left = self.visits_left.saturating_sub(visits as u64);
        }
        self.next_key = None;
        Searched::Complete
    }

    /// The first revision from `revision` on that may have changed the range; `None` beyond those that were searched.
    /// The search must be complete.
    pub(super) fn first_from(&self, revision: u64) -> Option<u64> {
        let found = self.found.range(revision..).next().copied();
        (revision <= self.last).then(|| found.unwrap_or(self.last + 1))
    }

    /// Takes in a key's ascending revisions, and returns how many.
    fn add(&mut self, revisions: impl Iterator<Item = u64>) -> usize {
        let mut count = 0;
        for revision in revisions {
            if revision > self.last {
                break;
            }
            count += 1;
            self.found.insert(revision);
            if self.found.len() > REVISIONS_MAX
                && let Some(dropped) = self.found.pop_last()
            {
                self.last = dropped - 1;
            }
        }
        count
    }
}
