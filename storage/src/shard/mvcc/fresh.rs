//! Rows that no checkpoint has written yet, by revision and key. They live in memory only: the Raft log
//! holds what made them.
//!
//! Most revisions changed one key; the further keys of a transaction's revision lie apart, so that a look-up by revision
//! costs no more for them. A [listed](super::listed) deletion stays a sorted list of keys, which share one row.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use super::key::Key;
use crate::shard::record::Row;

/// What a row costs in memory beside its key and value, in bytes, roughly.
const ROW_OVERHEAD_BYTES: u64 = 96;

/// The same for a key in a list. The bytes of a long one are shared with the index.
const DELETED_KEY_BYTES: u64 = size_of::<Key>() as u64;

/// Smaller values are copied out of their log entry.
const SHARED_BYTES_MIN: usize = 256 << 10;

/// A value to keep. As a slice, a small one would hold its whole log entry in memory, uncounted.
pub(crate) fn unpinned(value: Bytes) -> Bytes {
    if value.len() < SHARED_BYTES_MIN {
        Bytes::copy_from_slice(&value)
    } else {
        value
    }
}

/// One row on its way to the file.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct FreshRow<K = Key, R = Row> {
    pub(crate) key: K,
    pub(crate) row: R,
}

/// A row that is held by [`FreshRows`].
pub(crate) type HeldRow<'a> = FreshRow<&'a Key, &'a Row>;

impl HeldRow<'_> {
    pub(crate) fn cloned(&self) -> FreshRow {
        FreshRow {
            key: self.key.clone(),
            row: self.row.clone(),
        }
    }
}

impl FreshRow {
    pub(crate) fn held(&self) -> HeldRow<'_> {
        FreshRow {
            key: &self.key,
            row: &self.row,
        }
    }

    fn bytes(&self) -> u64 {
        (self.key.len() + self.row.value.len()) as u64 + ROW_OVERHEAD_BYTES
    }
}

/// Keys that one operation has deleted.
#[derive(Debug, Clone)]
struct Deleted {
    /// Ascending.
    keys: Arc<[Key]>,
    tombstone: Row,
    /// Which of them were removed; empty if none was.
    is_removed: Vec<bool>,
    left: usize,
}

impl Deleted {
    fn is_held(&self, at: usize) -> bool {
        self.is_removed.get(at) != Some(&true)
    }

    fn position(&self, key: &[u8]) -> Option<usize> {
        let at = self.keys.binary_search_by(|own| (**own).cmp(key)).ok()?;
        self.is_held(at).then_some(at)
    }

    fn starting_at<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = HeldRow<'a>> + use<'a> {
        let first = self.keys.partition_point(|own| **own < *key);
        let held = (first..self.keys.len()).filter(move |at| self.is_held(*at));
        held.map(move |at| FreshRow {
            key: &self.keys[at],
            row: &self.tombstone,
        })
    }
}

/// Rows by revision and key.
#[derive(Debug, Clone, Default)]
pub(crate) struct FreshRows {
    /// Every revision that has rows, usually with one of them.
    first: BTreeMap<u64, Option<FreshRow>>,
    /// The others.
    further: BTreeMap<u64, BTreeMap<Key, FreshRow>>,
    /// By their last keys. Those of one revision do not overlap.
    deleted: BTreeMap<u64, BTreeMap<Key, Deleted>>,
    count: u64,
    bytes: u64,
}

/// Copies of the rows on both sides of a split's key, as far as [`FreshRows::divide`] has come.
#[derive(Debug, Default)]
pub(crate) struct DividedRows {
    halves: [FreshRows; 2],
    /// How many rows there were when it began.
    count: u64,
    /// The next of the rows that are in no list.
    next: Option<(u64, Key)>,
    lists: Vec<(u64, Deleted)>,
}

impl FreshRows {
    /// Adds a row. Its revision and key must not be here yet.
    pub(crate) fn insert(&mut self, revision: u64, row: FreshRow) {
        self.bytes += row.bytes();
        self.count += 1;
        let first = self.first.entry(revision).or_default();
        if first.is_none() {
            *first = Some(row);
        } else {
            let further = self.further.entry(revision).or_default();
            further.insert(row.key.clone(), row);
        }
    }

    /// Adds the tombstones of ascending keys. No other list of the revision may have a key between the first and the last.
    pub(crate) fn insert_deleted(&mut self, revision: u64, keys: Arc<[Key]>, ordinal: u32) {
        let Some(last) = keys.last().cloned() else { return };
        self.count += keys.len() as u64;
        self.bytes += keys.len() as u64 * DELETED_KEY_BYTES;
        let deleted = Deleted {
            left: keys.len(),
            keys,
            tombstone: Row {
                ordinal,
                ..Row::default()
            },
            is_removed: Vec::new(),
        };
        self.first.entry(revision).or_default();
        self.deleted.entry(revision).or_default().insert(last, deleted);
    }

    pub(crate) fn get(&self, revision: u64, key: &[u8]) -> Option<&Row> {
        let first = self
            .first
            .get(&revision)?
            .as_ref()
            .filter(|first| *first.key == *key);
        let own = first.or_else(|| self.further.get(&revision)?.get(key));
        own.map(|fresh| &fresh.row).or_else(|| {
            let (_, deleted) = self.deleted.get(&revision)?.range::<[u8], _>(from(key)).next()?;
            deleted.position(key).map(|_| &deleted.tombstone)
        })
    }

    pub(crate) fn has_more_than(&self, rows: usize, revision: u64) -> bool {
        self.count_of(revision) > rows
    }

    fn count_of(&self, revision: u64) -> usize {
        let deleted = self.deleted.get(&revision).into_iter().flat_map(BTreeMap::values);
        usize::from(self.first.get(&revision).is_some_and(Option::is_some))
            + self.further.get(&revision).map_or(0, BTreeMap::len)
            + deleted.map(|deleted| deleted.left).sum::<usize>()
    }

    /// Forgets a row; false if it was not here.
    pub(crate) fn remove(&mut self, revision: u64, key: &[u8]) -> bool {
        let Some(first) = self.first.get_mut(&revision) else {
            return false;
        };
        let own = first.take_if(|first| *first.key == *key);
        let has_first = first.is_some();
        let own = own
            .or_else(|| self.take_further(revision, key))
            .map(|row| row.bytes());
        let Some(bytes) = own.or_else(|| self.take_deleted(revision, key)) else {
            return false;
        };
        self.bytes -= bytes;
        self.count -= 1;
        if !has_first && !self.further.contains_key(&revision) && !self.deleted.contains_key(&revision) {
            self.first.remove(&revision);
        }
        true
    }

    fn take_further(&mut self, revision: u64, key: &[u8]) -> Option<FreshRow> {
        let further = self.further.get_mut(&revision)?;
        let row = further.remove(key);
        if further.is_empty() {
            self.further.remove(&revision);
        }
        row
    }

    /// Returns the bytes that the key was counted with.
    fn take_deleted(&mut self, revision: u64, key: &[u8]) -> Option<u64> {
        let lists = self.deleted.get_mut(&revision)?;
        let (last, deleted) = lists.range_mut::<[u8], _>(from(key)).next()?;
        let at = deleted.position(key)?;
        deleted.is_removed.resize(deleted.keys.len(), false);
        deleted.is_removed[at] = true;
        deleted.left -= 1;
        if deleted.left == 0 {
            let last = last.clone();
            lists.remove(&last);
        }
        if lists.is_empty() {
            self.deleted.remove(&revision);
        }
        Some(DELETED_KEY_BYTES)
    }

    /// Prepares [`Self::split_divided`] for so many rows, or for one list. Returns their number, which is 0 at the end.
    pub(crate) fn divide(&self, key: &[u8], divided: &mut DividedRows, rows_max: usize) -> usize {
        // It begins again if a checkpoint has failed, and given its rows back.
        if divided.count != self.count {
            *divided = DividedRows {
                halves: Default::default(),
                count: self.count,
                next: Some((0, Key::EMPTY)),
                lists: Vec::from_iter(self.lists().map(|(at, list)| (at, list.clone()))),
            };
        }
        if let Some((revision, deleted)) = divided.lists.pop() {
            let keys = deleted.starting_at(&[]).map(|held| held.key.clone());
            let (below, above): (Vec<Key>, Vec<Key>) = keys.partition(|own| **own < *key);
            for (half, keys) in divided.halves.iter_mut().zip([below, above]) {
                half.insert_deleted(revision, keys.into(), deleted.tombstone.ordinal);
            }
            return deleted.keys.len();
        }
        let Some((revision, start)) = divided.next.take() else {
            return 0;
        };
        let mut rest = self.first.range(revision..).flat_map(|(&at, first)| {
            let start: &[u8] = if at == revision { &start } else { &[] };
            self.own_of_revision(at, first.as_ref(), start)
                .map(move |held| (at, held))
        });
        for (at, held) in rest.by_ref().take(rows_max) {
            divided.halves[usize::from(**held.key >= *key)].insert(at, held.cloned());
        }
        divided.next = rest.next().map(|(at, held)| (at, held.key.clone()));
        rows_max
    }

    /// Takes out the upper rows, once [`Self::divide`] has ended. The undivided ones are left in `divided`.
    pub(crate) fn split_divided(&mut self, divided: &mut DividedRows) -> FreshRows {
        std::mem::swap(self, &mut divided.halves[0]);
        std::mem::take(&mut divided.halves[1])
    }

    /// Takes back rows that were to be written.
    pub(crate) fn absorb(&mut self, rows: &FreshRows) {
        for (revision, row) in rows.own_rows() {
            self.insert(revision, row.clone());
        }
        for (revision, deleted) in rows.lists() {
            let keys = match deleted.is_removed.is_empty() {
                true => deleted.keys.clone(),
                false => deleted.starting_at(&[]).map(|held| held.key.clone()).collect(),
            };
            self.insert_deleted(revision, keys, deleted.tombstone.ordinal);
        }
    }

    /// The rows by revision and key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, HeldRow<'_>)> {
        self.uncounted(0, &[])
    }

    /// The rows of higher revisions than this, by revision and key.
    pub(crate) fn after(&self, revision: u64) -> impl Iterator<Item = (u64, HeldRow<'_>)> {
        self.starting_at(revision.saturating_add(1), &[])
    }

    /// The rows from a revision's key on, by revision and key.
    pub(crate) fn starting_at<'a>(
        &'a self,
        revision: u64,
        key: &'a [u8],
    ) -> impl Iterator<Item = (u64, HeldRow<'a>)> {
        self.uncounted(revision, key)
            .inspect(|_| crate::slice::guard::visit())
    }

    /// A checkpoint passes all rows, and holds no lock.
    fn uncounted<'a>(&'a self, revision: u64, key: &'a [u8]) -> impl Iterator<Item = (u64, HeldRow<'a>)> {
        self.first.range(revision..).flat_map(move |(&at, first)| {
            let key: &[u8] = if at == revision { key } else { &[] };
            self.of_revision(at, first.as_ref(), key)
        })
    }

    /// The rows of the highest revision first.
    pub(crate) fn newest_first(&self) -> impl Iterator<Item = (u64, HeldRow<'_>)> {
        let revisions = self.first.iter().rev();
        revisions.flat_map(move |(&at, first)| self.of_revision(at, first.as_ref(), &[]))
    }

    fn of_revision<'a>(
        &'a self,
        revision: u64,
        first: Option<&'a FreshRow>,
        key: &'a [u8],
    ) -> impl Iterator<Item = (u64, HeldRow<'a>)> {
        let deleted = self.deleted.get(&revision).into_iter();
        let deleted = deleted.flat_map(move |lists| lists.range::<[u8], _>(from(key)));
        let deleted = deleted.flat_map(move |(_, list)| list.starting_at(key));
        let own = self.own_of_revision(revision, first, key);
        merge(own, deleted, |held: &HeldRow<'a>| held.key).map(move |held| (revision, held))
    }

    fn own_of_revision<'a>(
        &'a self,
        revision: u64,
        first: Option<&'a FreshRow>,
        key: &'a [u8],
    ) -> impl Iterator<Item = HeldRow<'a>> {
        let first = first.filter(|first| *first.key >= *key).map(FreshRow::held);
        let further = self.further.get(&revision).into_iter();
        let further =
            further.flat_map(move |rows| rows.range::<[u8], _>(from(key)).map(|(_, row)| row.held()));
        merge(first.into_iter(), further, |held: &HeldRow<'a>| held.key)
    }

    /// The rows that are in no list.
    fn own_rows(&self) -> impl Iterator<Item = (u64, &FreshRow)> {
        let first = self
            .first
            .iter()
            .filter_map(|(&at, row)| Some((at, row.as_ref()?)));
        let further = self.further.iter();
        first.chain(further.flat_map(|(&at, rows)| rows.values().map(move |row| (at, row))))
    }

    fn lists(&self) -> impl Iterator<Item = (u64, &Deleted)> {
        let deleted = self.deleted.iter();
        deleted.flat_map(|(&at, lists)| lists.values().map(move |list| (at, list)))
    }

    pub(crate) fn first_revision(&self) -> Option<u64> {
        self.first.keys().next().copied()
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Memory held, in bytes, roughly.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}

fn from(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Included(key), Bound::Unbounded)
}

/// Merges two sequences that ascend in `order`. Of equal items, that of `one` comes first.
pub(crate) fn merge<T, K: Ord>(
    one: impl Iterator<Item = T>,
    other: impl Iterator<Item = T>,
    order: impl Fn(&T) -> K,
) -> impl Iterator<Item = T> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || {
        let earlier = one.next_if(|own| other.peek().is_none_or(|next| order(own) <= order(next)));
        earlier.or_else(|| other.next())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &str, version: u64) -> FreshRow {
        FreshRow {
            key: Key::from(key.as_bytes()),
            row: Row {
                create_revision: 1,
                version,
                value: bytes::Bytes::from_static(b"v"),
                lease: 0,
                ordinal: 0,
                expiry: None,
            },
        }
    }

    #[test]
    fn listed_deletions_are_rows_in_the_order_of_their_keys() {
        let names = |rows: &FreshRows, from: &str| {
            let held = rows.starting_at(2, from.as_bytes());
            String::from_iter(held.map(|(_, held)| char::from(held.key[0])))
        };
        let mut rows = FreshRows::default();
        rows.insert_deleted(2, ["e", "f"].map(|key| row(key, 0).key).into(), 7);
        rows.insert_deleted(2, ["a", "c"].map(|key| row(key, 0).key).into(), 8);
        assert_eq!(rows.bytes(), 4 * 40);
        ["d", "b"].into_iter().for_each(|key| rows.insert(2, row(key, 1)));
        assert_eq!([names(&rows, ""), names(&rows, "c")], ["abcdef", "cdef"]);
        assert_eq!(
            rows.get(2, b"c").map(|row| (row.version, row.ordinal)),
            Some((0, 8))
        );
        assert!(rows.has_more_than(5, 2) && !rows.has_more_than(6, 2));
        assert!(rows.remove(2, b"e") && !rows.remove(2, b"e") && rows.get(2, b"e").is_none());
        let mut lower = FreshRows::default();
        lower.absorb(&rows);
        let mut divided = DividedRows::default();
        lower.divide(b"c", &mut divided, 1);
        // The rows of a failed checkpoint may come back meanwhile.
        lower.insert(1, row("z", 1));
        while lower.divide(b"c", &mut divided, 1) > 0 {}
        let upper = lower.split_divided(&mut divided);
        assert_eq!((lower.count(), upper.count()), (2, 4));
        assert_eq!([names(&lower, ""), names(&upper, "")], ["ab", "cdf"]);
        assert!(
            ["d", "a", "b", "c", "f"]
                .iter()
                .all(|key| rows.remove(2, key.as_bytes()))
        );
        assert_eq!((rows.first_revision(), rows.count(), rows.bytes()), (None, 0, 0));
    }

    #[test]
    fn a_revision_may_have_changed_several_keys() {
        let mut rows = FreshRows::default();
        rows.insert(1, row("a", 1));
        for (number, key) in ["b", "a", "c"].into_iter().enumerate() {
            rows.insert(2, row(key, number as u64 + 2));
        }
        let version = |rows: &FreshRows, revision, key: &str| {
            let row = rows.get(revision, key.as_bytes());
            row.map(|row| row.version)
        };
        assert_eq!((rows.count(), rows.iter().count()), (4, 4));
        assert_eq!(version(&rows, 1, "a"), Some(1));
        assert_eq!(version(&rows, 1, "b"), None);
        assert_eq!(
            ["b", "a", "c", "d"].map(|key| version(&rows, 2, key)),
            [Some(2), Some(3), Some(4), None]
        );
        let mut copy = FreshRows::default();
        copy.absorb(&rows);
        for key in ["b", "c", "a"] {
            assert!(!rows.remove(2, b"d") && !rows.remove(3, key.as_bytes()));
            assert!(rows.remove(2, key.as_bytes()), "{key}");
            assert!(!rows.remove(2, key.as_bytes()), "{key} is gone");
            assert_eq!(version(&rows, 2, key), None);
        }
        assert_eq!((rows.count(), version(&rows, 1, "a")), (1, Some(1)));
        assert!(rows.remove(1, b"a"));
        assert_eq!((rows.count(), rows.bytes(), rows.further.len()), (0, 0, 0));
        assert_eq!((copy.count(), version(&copy, 2, "c")), (4, Some(4)));
    }
}
