//! An ordered map with densely filled leaves, as in a B*-tree.
//!
//! The nodes of a [`BTreeMap`] are a third to a half empty, so here it only finds the leaf, a sorted array. A full leaf
//! passes entries to a neighbor, and splits only if both are full. A leaf that is under two thirds full is dissolved
//! into its neighbors. All leaves have one size, so the allocator can reuse any that is freed.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::key::Key;
use crate::slice::guard;

/// Just below mimalloc's size class of 3,072 bytes, since an exact fit would take the next class.
const LEAF_BYTES_MAX: usize = 3_071;
/// The room that the neighbors of a dissolved leaf must have left, or the next inserts would split them again.
const SPARE_ENTRIES: usize = 4;
/// A search compares every so many entries first. Unlike those of a binary search, its cache misses overlap.
const STRIDE: usize = 4;
const COVERED: &str = "the first leaf starts at the least key";

type Leaf<K, V> = Vec<(K, V)>;

/// A map from `K`, whose default is its least value, to `V`.
#[derive(Debug, Clone)]
pub(in crate::shard) struct KeyMap<V, K = Key> {
    /// By the start of their ranges. The first starts at the least key, and only it may be empty.
    leaves: BTreeMap<K, Leaf<K, V>>,
}

impl<V> KeyMap<V> {
    /// The map's own copy of a key, and its value.
    pub(super) fn get(&self, key: &[u8]) -> Option<&(Key, V)> {
        // A short key is compared faster as a `Key` than as bytes.
        match Key::inline(key) {
            Some(short) => self.find(&short),
            None => self.find(key),
        }
    }

    /// The entries of `[start, end)`.
    pub(super) fn range<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a V)> {
        // BTreeMap refuses a range that runs backwards.
        let end = end.map(|end| end.max(start));
        let bounds = (Included(&**self.leaf(start).0), end.map_or(Unbounded, Excluded));
        let parts = self.leaves.range::<[u8], _>(bounds).flat_map(move |(_, leaf)| {
            let end = end.filter(|end| leaf.last().is_some_and(|(last, _)| **last >= **end));
            &leaf[count_below(leaf, start)..end.map_or(leaf.len(), |end| count_below(leaf, end))]
        });
        parts.map(|(key, value)| (key, value)).inspect(|_| guard::visit())
    }

    /// Takes out the keys from `key` on.
    pub(super) fn split_off(&mut self, key: &[u8]) -> Self {
        if key.is_empty() {
            return std::mem::take(self);
        }
        let (mut leaves, key) = (self.leaves.split_off(key), Key::from(key));
        let last = self.leaf_mut(&key);
        leaves.insert(Key::EMPTY, last.split_off(count_below(last, &key)));
        self.dissolve(&key);
        Self { leaves }
    }

    /// Takes in a map whose keys all lie above these. Requests wait meanwhile, so it moves leaves and no entries.
    pub(super) fn append(&mut self, mut upper: Self) {
        while let Some((_, leaf)) = upper.leaves.pop_first() {
            if let Some((first, _)) = leaf.first() {
                let is_above = self.range(first, None).next().is_none();
                assert!(is_above, "the ranges of two indexes overlap");
                upper.leaves.insert(first.clone(), leaf);
                return self.leaves.append(&mut upper.leaves);
            }
        }
    }

    /// Moves about `entries` entries into newly allocated leaves, from the leaf at `start` on. Returns where to continue.
    ///
    /// After most entries were removed, the remaining leaves are scattered over the allocator's pages, and keep all of them.
    pub(super) fn reallocate(&mut self, start: &Key, entries: usize) -> Option<Key> {
        let mut leaves = self.leaves.range_mut::<Key, _>(start..);
        for (_, leaf) in leaves.by_ref().take(entries.div_ceil(leaf_entries::<Key, V>())) {
            let mut fresh = Vec::with_capacity(leaf_entries::<Key, V>());
            fresh.append(leaf);
            *leaf = fresh;
        }
        leaves.next().map(|(next, _)| next.clone())
    }
}

impl<V, K: Ord + Clone + Default> KeyMap<V, K> {
    pub(in crate::shard) fn at_or_after<'a>(
        &'a self,
        start: &K,
    ) -> impl DoubleEndedIterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
        let (own, leaf) = self.leaf(start);
        let later = self.leaves.range::<K, _>((Excluded(own), Unbounded));
        let entries = leaf[count_below(leaf, start)..]
            .iter()
            .chain(later.flat_map(|(_, leaf)| leaf));
        entries.map(|(key, value)| (key, value))
    }

    #[cfg(test)]
    pub(in crate::shard) fn leaf_bytes(&self) -> usize {
        self.leaves.len() * (LEAF_BYTES_MAX + size_of::<(K, Leaf<K, V>)>())
    }

    pub(in crate::shard) fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.leaves.values().flatten().map(|(key, _)| key)
    }

    pub(super) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let leaf = self.leaf_mut(key);
        search(leaf, key).ok().map(|at| &mut leaf[at].1)
    }

    /// Calls `change` with the map's own copy of the key and its value. If there is no value, inserts the one that `change`
    /// returns.
    pub(in crate::shard) fn upsert<R>(
        &mut self,
        key: K,
        change: impl FnOnce(&K, Option<&mut V>) -> (Option<V>, R),
    ) -> R {
        let leaf = self.leaf_mut(&key);
        let at = match search(leaf, &key) {
            Ok(at) => {
                let (own, value) = &mut leaf[at];
                return change(own, Some(value)).1;
            }
            Err(at) => at,
        };
        let (value, result) = change(&key, None);
        match value {
            Some(value) if leaf.len() < leaf_entries::<K, V>() => reserved(leaf).insert(at, (key, value)),
            Some(value) => {
                self.make_room(&key);
                let leaf = reserved(self.leaf_mut(&key));
                leaf.insert(count_below(leaf, &key), (key, value));
            }
            None => {}
        }
        result
    }

    pub(in crate::shard) fn remove(&mut self, key: &K) -> Option<V> {
        let leaf = self.leaf_mut(key);
        let (_, value) = leaf.remove(search(leaf, key).ok()?);
        if leaf.len() < leaf_entries::<K, V>() * 2 / 3 {
            self.dissolve(key);
        }
        Some(value)
    }

    pub(in crate::shard) fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&(K, V)>
    where
        K: Borrow<Q>,
    {
        let (_, leaf) = self.leaf(key);
        search(leaf, key).ok().map(|at| &leaf[at])
    }

    /// The leaf in which a key belongs, and its start.
    fn leaf<Q: Ord + ?Sized>(&self, key: &Q) -> (&K, &Leaf<K, V>)
    where
        K: Borrow<Q>,
    {
        let mut below = self.leaves.range::<Q, _>((Unbounded, Included(key)));
        below.next_back().expect(COVERED)
    }

    fn leaf_mut(&mut self, key: &K) -> &mut Leaf<K, V> {
        self.leaves
            .range_mut::<K, _>(..=key)
            .next_back()
            .expect(COVERED)
            .1
    }

    /// The starts and free entries of the leaf before that of `key`, of that leaf, and of the one after it. A missing
    /// neighbor has no room.
    fn neighborhood(&self, key: &K) -> [(K, usize); 3] {
        let mut below = self.leaves.range::<K, _>(..=key);
        let (own, lower) = (below.next_back(), below.next_back());
        let upper = self.leaves.range::<K, _>((Excluded(key), Unbounded)).next();
        [lower, own, upper].map(|found| {
            found.map_or((K::default(), 0), |(start, leaf)| {
                (start.clone(), leaf_entries::<K, V>() - leaf.len())
            })
        })
    }

    /// Makes room for `key`, whose leaf is full.
    fn make_room(&mut self, key: &K) {
        let [(_, lower_room), (own, _), (upper, upper_room)] = self.neighborhood(key);
        match lower_room.max(upper_room) / 2 {
            0 => self.split_leaf(key),
            count if lower_room >= upper_room => self.shift_down(&own, count),
            count => self.shift_up(&upper, count),
        }
    }

    /// A key above all in its leaf starts a new one, so that ascending keys leave full leaves behind.
    fn split_leaf(&mut self, key: &K) {
        let (leaf, mut upper) = (self.leaf_mut(key), Vec::with_capacity(leaf_entries::<K, V>()));
        if leaf.last().is_some_and(|(last, _)| key < last) {
            upper.extend(leaf.drain(leaf_entries::<K, V>() / 2..));
        }
        let start = upper.first().map_or(key, |(first, _)| first).clone();
        self.leaves.insert(start, upper);
    }

    /// Removes the leaf of `key` if it is empty, or if its neighbors can take its entries.
    fn dissolve(&mut self, key: &K) {
        let [(_, lower_room), (own, room), (upper, upper_room)] = self.neighborhood(key);
        let count = leaf_entries::<K, V>() - room;
        if own != K::default() && (count == 0 || count + SPARE_ENTRIES <= lower_room + upper_room) {
            if count > lower_room {
                self.shift_up(&upper, count - lower_room);
            }
            // If all entries moved up, the upper leaf may have taken this one's place.
            if self.leaves[&own].len() <= lower_room {
                self.shift_down(&own, count.min(lower_room));
            }
        }
    }

    /// Moves `count` entries from the leaf at `start` to the one before it.
    fn shift_down(&mut self, start: &K, count: usize) {
        self.move_boundary(start, |lower, upper| reserved(lower).extend(upper.drain(..count)));
    }

    /// Moves `count` entries into the leaf at `start` from the one before it.
    fn shift_up(&mut self, start: &K, count: usize) {
        self.move_boundary(start, |lower, upper| {
            reserved(upper).splice(..0, lower.drain(lower.len() - count..));
        });
    }

    fn move_boundary(&mut self, start: &K, shift: impl FnOnce(&mut Leaf<K, V>, &mut Leaf<K, V>)) {
        let mut upper = self.leaves.remove(start).expect("a leaf starts there");
        shift(self.leaf_mut(start), &mut upper);
        if let Some((first, _)) = upper.first() {
            self.leaves.insert(first.clone(), upper);
        }
    }
}

impl<V, K: Ord + Default> Default for KeyMap<V, K> {
    fn default() -> Self {
        Self {
            leaves: BTreeMap::from([(K::default(), Vec::new())]),
        }
    }
}

const fn leaf_entries<K, V>() -> usize {
    LEAF_BYTES_MAX / size_of::<(K, V)>()
}

/// A leaf that is new, cloned or split off lacks its full capacity, and doubling would exceed it.
fn reserved<K, V>(leaf: &mut Leaf<K, V>) -> &mut Leaf<K, V> {
    leaf.reserve_exact(leaf_entries::<K, V>() - leaf.len());
    leaf
}

fn count_below<K, V, Q: Ord + ?Sized>(leaf: &[(K, V)], key: &Q) -> usize
where
    K: Borrow<Q>,
{
    let mut at = 0;
    for step in [STRIDE, 1] {
        while leaf
            .get(at + step - 1)
            .is_some_and(|(own, _)| own.borrow().cmp(key).is_lt())
        {
            at += step;
        }
    }
    at
}

/// The position of a key, or else where it belongs.
fn search<K, V, Q: Ord + ?Sized>(leaf: &[(K, V)], key: &Q) -> Result<usize, usize>
where
    K: Borrow<Q>,
{
    let at = count_below(leaf, key);
    match leaf.get(at) {
        Some((own, _)) if own.borrow().cmp(key).is_eq() => Ok(at),
        _ => Err(at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::SplitMix64;

    /// Empty, inline or shared, and ordered as the numbers are.
    fn key(number: u64) -> Key {
        let copies = number.min(1 + number % 6) as usize;
        Key::from(&number.to_be_bytes().repeat(copies)[..])
    }

    impl KeyMap<u64> {
        fn insert(&mut self, key: Key, value: u64) -> Option<u64> {
            self.upsert(key, |_, old| {
                (Some(value), old.map(|old| std::mem::replace(old, value)))
            })
        }

        fn fill_percent(&self) -> usize {
            self.range(&[], None).count() * 100 / self.leaves.values().map(Vec::capacity).sum::<usize>()
        }
    }

    #[test]
    fn leaves_behave_as_one_map() {
        for (seed, keys) in [3, 40, 150, 600].into_iter().enumerate() {
            println!("seed {seed}");
            let mut chance = SplitMix64::new(seed as u64);
            let (mut map, mut model) = (KeyMap::<u64>::default(), BTreeMap::<Key, u64>::new());
            for step in 0..12_000 {
                let is_sequential = step / 3_000 % 2 == 1;
                let number = if is_sequential {
                    step % keys
                } else {
                    chance.below(keys)
                };
                let [key, end] = [number, chance.below(keys)].map(key);
                if chance.one_in(100) {
                    let upper = map.split_off(&end);
                    assert!(upper.range(&[], None).eq(model.range(end.clone()..)));
                    map.append(upper);
                } else if chance.below(100) < [5, 50, 97][step as usize / 1_000 % 3] {
                    assert_eq!(map.remove(&key), model.remove(&key));
                } else {
                    assert_eq!(map.insert(key.clone(), step), model.insert(key.clone(), step));
                }
                assert_eq!(map.get(&end).map(|(_, value)| value), model.get(&end));
                assert!(map.range(&[], None).eq(model.iter()));
                let within = model.iter().filter(|(own, _)| key <= **own && **own < end);
                assert!(map.range(&key, Some(&end[..])).rev().eq(within.rev()));
                assert!(map.leaves.values().skip(1).all(|leaf| !leaf.is_empty()));
            }
        }
    }

    #[test]
    fn leaves_are_dense_in_any_order_of_inserts_and_after_removals() {
        const KEYS: u64 = 20_000;
        let mut chance = SplitMix64::new(1);
        let random = Vec::from_iter((0..KEYS).map(|_| chance.below(1 << 60)));
        let mut batched = random.clone();
        batched.chunks_mut(2_000).for_each(<[u64]>::sort);
        for (order, numbers) in [
            ("ascending", (0..KEYS).collect()),
            ("descending", (0..KEYS).rev().collect()),
            ("interleaved", (0..KEYS).map(|at| at % 16 * KEYS + at).collect()),
            ("random", random),
            ("sorted batches", batched),
        ] {
            let mut map = KeyMap::default();
            for number in &numbers {
                map.insert(key(*number), 0);
            }
            assert!(map.fill_percent() >= 80, "{order}: {} %", map.fill_percent());
            for number in numbers.iter().filter(|_| !chance.one_in(4)) {
                map.remove(&key(*number));
            }
            assert!(map.fill_percent() >= 60, "{order}: {} %", map.fill_percent());
        }
    }
}
