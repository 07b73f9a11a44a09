//! An ordered map that is joined to the next one without visiting its keys.
//!
//! Requests wait while a merge joins two indexes, and [`BTreeMap::append`] moves every entry. So each side keeps its tree,
//! and a lookup first chooses the tree. A shard that is opened or installed has one tree again.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::key::Key;

/// Trees of consecutive ranges of keys.
#[derive(Debug, Clone)]
pub(super) struct KeyMap<V> {
    /// At least one, in the order of their keys.
    trees: Vec<BTreeMap<Key, V>>,
    /// Where each tree but the first begins.
    starts: Vec<Key>,
}

impl<V> KeyMap<V> {
    /// The tree in which a key belongs.
    #[inline]
    pub(super) fn tree(&self, key: &[u8]) -> &BTreeMap<Key, V> {
        &self.trees[self.position(key)]
    }

    /// The same, in which no other key may be inserted.
    #[inline]
    pub(super) fn tree_mut(&mut self, key: &[u8]) -> &mut BTreeMap<Key, V> {
        let at = self.position(key);
        &mut self.trees[at]
    }

    /// The entries of `[start, end)`.
    pub(super) fn range<'a>(
        &'a self,
        start: &'a [u8],
        end: Option<&'a [u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a Key, &'a V)> {
        // BTreeMap refuses a range that runs backwards.
        let end = end.map(|end| end.max(start));
        let last = end.map_or(self.starts.len(), |end| self.position(end));
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        let trees = self.trees[self.position(start)..=last].iter();
        trees.flat_map(move |tree| tree.range::<[u8], _>((Bound::Included(start), end)))
    }

    /// Takes out the keys from `key` on.
    pub(super) fn split_off(&mut self, key: &[u8]) -> Self {
        let mut lower = std::mem::take(&mut self.trees);
        let upper = lower.iter_mut().map(|tree| tree.split_off(key)).collect();
        *self = Self::of(lower);
        Self::of(upper)
    }

    /// Takes in a map whose keys all lie above these.
    pub(super) fn append(&mut self, upper: Self) {
        let mut trees = std::mem::take(&mut self.trees);
        trees.extend(upper.trees);
        *self = Self::of(trees);
    }

    fn of(mut trees: Vec<BTreeMap<Key, V>>) -> Self {
        trees.retain(|tree| !tree.is_empty());
        assert!(
            trees.is_sorted_by(|lower, upper| lower.keys().next_back() < upper.keys().next()),
            "the ranges of two indexes overlap"
        );
        if trees.is_empty() {
            trees.push(BTreeMap::new());
        }
        let starts = trees[1..].iter().filter_map(|tree| tree.keys().next());
        let starts = starts.cloned().collect();
        Self { trees, starts }
    }

    #[inline]
    fn position(&self, key: &[u8]) -> usize {
        self.starts.partition_point(|start| **start <= *key)
    }
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self::of(Vec::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seed::SplitMix64;

    #[test]
    fn many_trees_behave_as_one() {
        const SEED: u64 = 7;
        println!("seed {SEED}");
        let mut chance = SplitMix64::new(SEED);
        let (mut map, mut model) = (KeyMap::<u64>::default(), BTreeMap::<Key, u64>::new());
        for step in 0..5_000 {
            let [key, end] = [(); 2].map(|()| Key::from(&[chance.below(40) as u8][..]));
            match chance.below(5) {
                0 => {
                    let upper = map.split_off(&key);
                    assert!(upper.range(&[], None).eq(model.range(key.clone()..)));
                    map.append(upper);
                }
                1 | 2 => assert_eq!(map.tree_mut(&key).remove(&key), model.remove(&key)),
                _ => assert_eq!(
                    map.tree_mut(&key).insert(key.clone(), step),
                    model.insert(key.clone(), step)
                ),
            }
            assert_eq!(map.tree(&end).get(&end), model.get(&end));
            assert!(map.range(&[], None).eq(model.iter()));
            let within = model.iter().filter(|(own, _)| key <= **own && **own < end);
            assert!(map.range(&key, Some(&end[..])).rev().eq(within.rev()));
        }
    }
}
