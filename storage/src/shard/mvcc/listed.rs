//! Deletions of many keys, which take effect in one short step.
//!
//! The keys are first collected in a [`KeyList`], which changes nothing. Deleting them only hands the list to the index
//! and to the memtable. The index then records their tombstones a few at a time, which changes no answer: until a key's
//! tombstone is recorded, every lookup finds it in the list.
//!
//! What must hold:
//! - no key changes between its listing and its deletion, nor from then until it is recorded;
//! - whoever reads [`Versions`](super::versions::Versions) for a client asks [`KeyIndex::hides`] too;
//! - the floor does not rise, and nothing is captured, while a deletion is unrecorded.

use std::collections::VecDeque;
use std::sync::Arc;

use super::dying::Dying;
use super::index::{Head, KeyIndex, head_fingerprint};
use super::key::Key;
use super::scan::ScanOrder;
use crate::seeded_bug;
use crate::shard::command::KeyRun;
use crate::shard::entity::fits_revision;
use crate::shard::machine::State;
use crate::shard::record::Row;
use crate::shard::staged::is_hidden;

/// Whose keys a list has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    Range(KeyRun),
    Lease(u64),
}

/// Keys that exist, collected from the last to the first.
#[derive(Debug, Clone)]
pub(crate) struct KeyList {
    pub(crate) target: Target,
    /// Each ascends, and is what one revision takes of an entity.
    pieces: Vec<Arc<[Key]>>,
    /// The next piece. It descends.
    open: Vec<Key>,
    open_bytes: usize,
    count: u64,
    hidden: u64,
    pair_bytes: u64,
    print_sum: u64,
}

/// The lists of an index. All are empty between two entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct Lists {
    /// How many staged keys are recorded ahead of the next change, at its revision.
    pub(crate) arrived: usize,
    /// Until that change, the last revision that anybody sees.
    pub(crate) published: Option<u64>,
    /// Ascending in revision. None is empty.
    unrecorded: VecDeque<Unrecorded>,
    /// Versions that later changes have ended. They wait, since the queue of the dying ascends.
    postponed: VecDeque<Dying>,
}

#[derive(Debug, Clone)]
struct Unrecorded {
    revision: u64,
    piece: Arc<[Key]>,
    recorded: usize,
    /// It has every key that existed between its first and its last.
    is_range: bool,
}

impl KeyList {
    pub(crate) fn new(target: Target) -> Self {
        Self {
            target,
            pieces: Vec::new(),
            open: Vec::new(),
            open_bytes: 0,
            count: 0,
            hidden: 0,
            pair_bytes: 0,
            print_sum: 0,
        }
    }

    /// Adds a key below all others.
    pub(crate) fn push(&mut self, key: Key, head: &Head) {
        if !fits_revision(self.open.len() + 1, self.open_bytes + key.len()) {
            self.close_piece();
        }
        self.count += 1;
        self.hidden += u64::from(is_hidden(&key));
        self.pair_bytes += key.len() as u64 + u64::from(head.value_len);
        self.print_sum = self.print_sum.wrapping_add(head_fingerprint(&key, head));
        self.open_bytes += key.len();
        self.open.push(key);
    }

    /// Must be called where a key of the range is left out, and at the end.
    pub(crate) fn close_piece(&mut self) {
        if !self.open.is_empty() {
            self.pieces.push(self.open.drain(..).rev().collect());
            self.open_bytes = 0;
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Whether its deletion takes at most one revision.
    pub(crate) fn is_one_piece(&self) -> bool {
        self.pieces.len() <= 1
    }

    /// The count without the chunks of staged keys.
    pub(crate) fn visible(&self) -> u64 {
        self.count - self.hidden
    }
}

impl Lists {
    #[inline]
    pub(super) fn published(&self) -> u64 {
        self.published.unwrap_or(u64::MAX)
    }
}

impl Unrecorded {
    fn keys(&self) -> &[Key] {
        &self.piece[self.recorded..]
    }

    fn spans(&self, key: &[u8]) -> bool {
        *self.piece[self.recorded] <= *key && self.piece.last().is_some_and(|last| *key <= **last)
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.spans(key) && self.keys().binary_search_by(|own| (**own).cmp(key)).is_ok()
    }
}

impl KeyIndex {
    /// Whether a key that its recorded versions show as existing at `revision` is deleted by then.
    #[inline]
    pub(crate) fn hides(&self, key: &[u8], revision: u64) -> bool {
        self.hidden_with(key, revision).is_some()
    }

    /// If it [hides](Self::hides) a key, the run of keys that a scan may jump over with it. That is empty for a lease.
    #[inline]
    pub(super) fn hidden_with(&self, key: &[u8], revision: u64) -> Option<&[Key]> {
        let mut unrecorded = self.lists.unrecorded.iter();
        let found = unrecorded
            .find(|it| it.revision <= revision && (it.is_range && it.spans(key) || it.contains(key)))?;
        // Seeded bug B160: readers see only the tombstones that are recorded.
        (!seeded_bug::is_on("B160")).then(|| if found.is_range { found.keys() } else { &[] })
    }

    /// Call it before a new key is stored within a range that the same mutation has deleted.
    pub(crate) fn exempt_from_listed(&mut self, key: &[u8]) {
        for deletion in &mut self.lists.unrecorded {
            let spans = deletion.spans(key);
            deletion.is_range &= !spans;
        }
    }

    /// The revision of a key's unrecorded deletion, if that is at most `revision`.
    #[inline]
    pub(super) fn unrecorded_at(&self, key: &[u8], revision: u64) -> Option<u64> {
        let mut unrecorded = self.lists.unrecorded.iter();
        let found = unrecorded.find(|it| it.revision <= revision && it.contains(key))?;
        Some(found.revision)
    }

    /// Whether a deletion above `revision` has an unrecorded key in `[start, end)`. Memory need not know that key.
    pub(crate) fn has_unrecorded(&self, start: &[u8], end: Option<&[u8]>, revision: u64) -> bool {
        let later = self.lists.unrecorded.iter().filter(|it| it.revision > revision);
        later.map(Unrecorded::keys).any(|keys| {
            let first = keys.get(keys.partition_point(|key| **key < *start));
            first.is_some_and(|key| end.is_none_or(|end| **key < *end))
        })
    }

    /// The keys of `[start, end)` that are in memory, deleted ones included.
    pub(crate) fn resident_keys<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
        order: ScanOrder,
    ) -> impl Iterator<Item = &'a Key> {
        let mut keys = self.keys.range(start, end);
        std::iter::from_fn(move || order.next(&mut keys).map(|(key, _)| key))
    }

    /// The revision of the version with which a key existed at `revision`. Only for keyspaces, which never fold.
    pub(crate) fn live_at(&self, key: &[u8], revision: u64) -> Option<u64> {
        let stamp = self.keys.get(key)?.1.stamp_at(revision)?;
        (stamp.is_live() && !self.hides(key, revision)).then(|| stamp.revision())
    }

    /// Looks up the next keys to be recorded, so that a folded index notes those that it lacks. Returns their number.
    pub(crate) fn touch_unrecorded(&self, keys_max: usize) -> usize {
        let mut count = 0;
        for key in self
            .lists
            .unrecorded
            .iter()
            .flat_map(Unrecorded::keys)
            .take(keys_max)
        {
            if let Some(base) = self.base_for(key) {
                base.get(key);
            }
            count += 1;
        }
        count
    }

    pub(super) fn push_dying(&mut self, dying: Dying) {
        match self.lists.unrecorded.front() {
            Some(next) if next.revision < dying.died_at => self.lists.postponed.push_back(dying),
            _ => self.dying.push(dying),
        }
    }

    /// Records the next tombstone, and returns its key.
    fn record_next(&mut self) -> Option<Key> {
        let next = self.lists.unrecorded.front()?;
        let (revision, key) = (next.revision, next.keys().first()?.clone());
        let (key, before) = self.succeed(&key, |_| Head::new(revision, &Row::default()));
        // It has left the counts with its list.
        if let Some(before) = before {
            self.count(&key, &before, 1);
        }
        let next = self.lists.unrecorded.front_mut()?;
        next.recorded += 1;
        if next.keys().is_empty() {
            self.lists.unrecorded.pop_front();
            for dying in std::mem::take(&mut self.lists.postponed) {
                self.push_dying(dying);
            }
        }
        Some(key)
    }
}

impl State {
    /// Deletes the keys of a list, each piece at the next of `revisions`. The time does not depend on their number.
    pub(crate) fn delete_listed(
        &mut self,
        list: KeyList,
        revisions: impl Iterator<Item = u64>,
        ordinal: u32,
    ) {
        let keys = &mut self.keys;
        keys.live_keys -= list.count;
        keys.live_bytes -= list.pair_bytes;
        keys.print_sum = keys.print_sum.wrapping_sub(list.print_sum);
        let is_range = matches!(list.target, Target::Range(_));
        for (piece, revision) in list.pieces.into_iter().zip(revisions) {
            self.revision = revision;
            self.fresh.insert_deleted(revision, piece.clone(), ordinal);
            keys.lists.unrecorded.push_back(Unrecorded {
                revision,
                piece,
                recorded: 0,
                is_range,
            });
        }
    }

    /// Records so many tombstones of listed deletions, if there are as many.
    pub(crate) fn record_deletions(&mut self, keys_max: usize) {
        for key in (0..keys_max).map_while(|_| self.keys.record_next()) {
            self.leases.attach(&key, 0);
            self.expiries.set(&key, None);
        }
    }
}
