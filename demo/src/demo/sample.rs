//! Leaves key ranges out of a scenario. A hash of their first keys chooses them, so the choice knows nothing of what a
//! policy would gain.

use std::collections::BTreeSet;

use ml::KeyRanges;

use super::Scenario;

/// Drops the accesses to all but `count` of the ranges, from the history too. Returns ranges that divide the remaining
/// keys as before.
pub(super) fn keep(scenario: &mut Scenario, all: &KeyRanges, count: usize, seed: u64) -> KeyRanges {
    let starts = chosen_starts(all, count, seed);
    let kept = BTreeSet::from_iter(starts.iter().map(|start| all.shard_of(start)));
    scenario
        .trace
        .retain_keys(|key| kept.contains(&all.shard_of(key.as_bytes())));
    scenario.replan();
    KeyRanges::new(starts.into_iter().skip(1).collect())
}

/// In key order.
fn chosen_starts(all: &KeyRanges, count: usize, seed: u64) -> Vec<Vec<u8>> {
    let mut starts = [&[Vec::new()], all.splits()].concat();
    starts.sort_by_cached_key(|start| crc32c::crc32c(&[&seed.to_be_bytes(), &start[..]].concat()));
    starts.truncate(count);
    starts.sort();
    starts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::{HOUR_MS, Source, to_csv};
    use crate::replay::ReplayPlan;

    #[test]
    fn a_kept_range_has_all_its_accesses_and_a_shard_of_its_own() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let key = |row: u64| format!("{}/{}", row % 10, row / 10 % 2);
        let rows = (0..120 * 20).map(|row| (row / 20 * HOUR_MS, "u", key(row), "jfk", "get", 1));
        std::fs::write(&file, to_csv(&ml::COLUMNS.join(","), rows)).unwrap();
        let source = Source {
            trace: Some(file.path().to_owned()),
            ..Source::default()
        };
        let mut scenario = Scenario::read(&source, |trace| ReplayPlan::typical(trace, 1, HOUR_MS)).unwrap();
        let all = KeyRanges::new((1..10).map(|range| format!("{range}/").into()).collect());

        let kept = keep(&mut scenario, &all, 3, 1);
        let Scenario { trace, plan, .. } = &scenario;
        assert_eq!((plan.training.len(), plan.rows()), (72 * 6, 24 * 6));
        let keys = trace.rows().iter().map(|row| trace.key(row).as_bytes());
        let pairs = BTreeSet::from_iter(keys.map(|key| (all.shard_of(key), kept.shard_of(key))));
        assert!(pairs.iter().map(|(_, shard)| *shard).eq(kept.shards()));
        assert_eq!(kept.count(), 3);
        assert!((2..9).any(|seed| chosen_starts(&all, 3, seed) != chosen_starts(&all, 3, 1)));
    }
}
