//! Where a lease was granted, and when it was last kept there.
//!
//! Shards are split and merged while a lease is kept, so times are remembered by key: a split leaves each side with the
//! time of the whole, and a keeping that one side has confirmed says nothing of the other.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;

use crate::operation::KeyRange;

/// Where a lease was granted, and when it was last kept there. Times are on the client's clock, and those at which
/// requests that were confirmed had been sent: a lease never ends sooner than its length after that.
#[derive(Debug, Default)]
pub(crate) struct Granted {
    /// The ranges of the shards on which it was granted, as they were then.
    ranges: Vec<KeyRange>,
    /// When it was last kept, or granted, from each of these keys to the next one.
    kept: BTreeMap<Bytes, Duration>,
}

impl Granted {
    pub(crate) fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Notes that it was granted on a range.
    pub(crate) fn add(&mut self, mut range: KeyRange, sent: Duration) {
        if range.start.is_empty() {
            // There is no empty key, so nothing is kept there.
            range.start = Bytes::from_static(&[0]);
        }
        self.keep(&range, sent);
        self.ranges.push(range);
    }

    /// Notes that it was kept on a range.
    pub(crate) fn keep(&mut self, range: &KeyRange, sent: Duration) {
        if !range.end.is_empty() {
            let beyond = self.kept_at(&range.end);
            self.kept.insert(range.end.clone(), beyond);
        }
        self.kept.retain(|key, _| !range.contains(key));
        self.kept.insert(range.start.clone(), sent);
    }

    /// When it was last kept where that is longest ago; `None`: it was granted nowhere.
    pub(crate) fn kept_last(&self) -> Option<Duration> {
        self.ranges.iter().map(|range| self.kept_last_on(range)).min()
    }

    fn kept_last_on(&self, range: &KeyRange) -> Duration {
        let within = self.kept.iter().filter(|(key, _)| range.contains(key));
        let sent = within.map(|(_, sent)| *sent);
        sent.fold(self.kept_at(&range.start), Duration::min)
    }

    fn kept_at(&self, key: &Bytes) -> Duration {
        let before = self.kept.range(..=key.clone()).next_back();
        before.map_or(Duration::ZERO, |(_, sent)| *sent)
    }

    /// The keys around `key` on which it was not granted; `None`: it was granted at `key`.
    pub(crate) fn gap_at(&self, key: &[u8]) -> Option<KeyRange> {
        if self.ranges.iter().any(|range| range.contains(key)) {
            return None;
        }
        let before = self.ranges.iter().filter(|range| *range.start <= *key);
        let after = self.ranges.iter().filter(|range| *range.start > *key);
        Some(KeyRange {
            start: before.map(|range| range.end.clone()).max().unwrap_or_default(),
            end: after.map(|range| range.start.clone()).min().unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange {
            start: start.into(),
            end: end.into(),
        }
    }

    fn granted(ranges: &[(&'static str, &'static str)], at_s: u64) -> Granted {
        let mut granted = Granted::default();
        for (start, end) in ranges {
            granted.add(range(start, end), Duration::from_secs(at_s));
        }
        granted
    }

    #[test]
    fn a_gap_reaches_to_the_next_ranges() {
        let some = granted(&[("t", ""), ("b", "d"), ("f", "h")], 1);
        for (key, gap) in [
            ("a", Some(range("", "b"))),
            ("b", None),
            ("d", Some(range("d", "f"))),
            ("e", Some(range("d", "f"))),
            ("m", Some(range("h", "t"))),
            ("z", None),
        ] {
            assert_eq!(some.gap_at(key.as_bytes()), gap, "at {key}");
        }
        assert_eq!(Granted::default().gap_at(b"a"), Some(KeyRange::all()));
    }

    #[test]
    fn it_was_kept_everywhere_only_once_all_parts_were() {
        assert_eq!(Granted::default().kept_last(), None);
        let mut granted = granted(&[("b", "m"), ("t", "")], 1);
        // The first shard is split while the lease is kept, and merged again.
        for (start, end, at_s, last_s) in [
            ("t", "", 2, 1),
            ("b", "f", 3, 1),
            ("f", "m", 4, 2),
            ("t", "", 5, 3),
            ("b", "m", 6, 5),
        ] {
            granted.keep(&range(start, end), Duration::from_secs(at_s));
            let last = granted.kept_last().unwrap();
            assert_eq!(last.as_secs(), last_s, "after {start} to {end} at {at_s}");
        }
        assert_eq!(granted.kept.len(), 3, "{granted:?}");
    }

    #[test]
    fn the_first_shard_is_kept_from_its_first_key_on() {
        let mut granted = granted(&[("", "m")], 1);
        granted.keep(&range("\0", "m"), Duration::from_secs(2));
        assert_eq!(granted.kept_last(), Some(Duration::from_secs(2)));
    }
}
