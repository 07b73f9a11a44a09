//! Unions of key ranges.

use crate::KeyRange;

/// A set of keys, as sorted ranges that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet(Vec<KeyRange>);

impl FromIterator<KeyRange> for KeySet {
    fn from_iter<I: IntoIterator<Item = KeyRange>>(ranges: I) -> Self {
        let mut sorted = Vec::from_iter(ranges);
        sorted.retain(|range| range.contains(&range.start));
        sorted.sort_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<KeyRange> = Vec::new();
        for mut range in sorted {
            // No key is empty, so these two starts mean the same.
            if range.start == [0] {
                range.start.clear();
            }
            match merged.last_mut() {
                Some(last) if last.end.as_ref().is_none_or(|end| range.start <= *end) => {
                    last.end = last.end.take().zip(range.end).map(|(a, b)| a.max(b));
                }
                _ => merged.push(range),
            }
        }
        Self(merged)
    }
}

impl KeySet {
    /// Every key.
    pub fn all() -> Self {
        Self(vec![KeyRange {
            start: Vec::new(),
            end: None,
        }])
    }

    /// Whether it holds no key.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether it holds `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.covers(key, Some(key))
    }

    /// Whether it holds `start` and all later keys before `end`.
    pub fn covers(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let before = &self.0[..self.0.partition_point(|range| range.start[..] <= *start)];
        let reaches = |limit: &[u8]| start < limit && end.is_some_and(|end| end <= limit);
        before
            .last()
            .is_some_and(|range| range.end.as_deref().is_none_or(reaches))
    }

    /// Whether it holds all keys of `other`.
    pub fn includes(&self, other: &Self) -> bool {
        other
            .0
            .iter()
            .all(|range| self.covers(&range.start, range.end.as_deref()))
    }

    /// Whether some key lies in both.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.0.iter().any(|range| {
            let later = other.0.partition_point(|theirs| theirs.start <= range.start);
            other.contains(&range.start) || other.0.get(later).is_some_and(|next| range.contains(&next.start))
        })
    }

    /// The number of ranges that it consists of.
    pub fn range_count(&self) -> usize {
        self.0.len()
    }

    /// Adds the keys of `other`.
    pub fn add(&mut self, other: &Self) {
        if !self.includes(other) {
            *self = self.0.iter().chain(&other.0).cloned().collect();
        }
    }

    /// The ranges of all other keys.
    pub fn gaps(&self) -> Vec<KeyRange> {
        let starts = std::iter::once(Vec::new()).chain(self.0.iter().filter_map(|range| range.end.clone()));
        let ends = self.0.iter().map(|range| Some(range.start.clone())).chain([None]);
        let gaps = starts.zip(ends).map(|(start, end)| KeyRange { start, end });
        gaps.filter(|gap| gap.contains(&gap.start)).collect()
    }
}
