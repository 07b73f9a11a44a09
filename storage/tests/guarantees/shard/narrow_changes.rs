//! A walk of a narrow range jumps over the changes of other keys, and tells the same as a walk of all keys.

use storage::seed::SplitMix64;
use storage::shard::command::Mutation;
use storage::shard::{ChangeQuery, ChangeWalk, KeyValue, ShardStore, Walked};
use storage::slice::{self, Slice};

use super::sliced_entries::changes;
use super::support::{apply, checkpoint, compact, delete, open_session, put, simulated};

fn key(number: u64) -> String {
    format!("k{number:04}")
}

fn opened() -> ShardStore {
    let (_, store) = simulated("/shard");
    apply(&store, 1, &[open_session(1)]);
    store
}

/// Applies what `mutation` makes of the session's next sequence number.
fn execute(store: &ShardStore, mutation: impl FnOnce(u64) -> Mutation) {
    let sequence = store.applied().unwrap().index;
    let mut mutation = mutation(sequence);
    mutation.low_water = sequence;
    apply(store, 1, &[mutation]);
}

fn write(store: &ShardStore, number: u64) {
    execute(store, |sequence| put(1, sequence, &key(number), b"value"));
}

fn fold(store: &ShardStore) {
    execute(store, |sequence| compact(1, sequence, "k", store.revision()));
    store.request_fold();
    checkpoint(store);
    assert_eq!(store.base_revision(), Some(store.revision()));
}

/// The changes of the keys `[start, end)`, and the slices that they took. `pause` runs between those.
fn walk(
    store: &ShardStore,
    (start, end): (&str, &str),
    mut after: u64,
    rows_max: usize,
    mut pause: impl FnMut(),
) -> (Vec<KeyValue>, usize) {
    let (mut told, mut slices) = (Vec::new(), 0);
    while after < store.revision() {
        let mut page = ChangeWalk::new(ChangeQuery {
            after,
            start: start.as_bytes(),
            end: Some(end.as_bytes()),
            rows_max,
            bytes_max: usize::MAX,
        });
        let mut slice = Slice::default();
        slices += 1;
        after = loop {
            match page.advance(store, &mut slice).unwrap() {
                Walked::Change(_, change) => told.push(change),
                Walked::Paused => {
                    pause();
                    (slice, slices) = (Slice::default(), slices + 1);
                }
                Walked::End(end) => break end.through,
            }
        };
    }
    (told, slices)
}

/// The same from a walk of all keys, which never jumps.
fn filtered(store: &ShardStore, (start, end): (&str, &str), after: u64) -> Vec<KeyValue> {
    let mut all = changes(store, after, store.revision());
    all.retain(|change| (start.as_bytes()..end.as_bytes()).contains(&&change.key[..]));
    all
}

#[test]
fn a_narrow_walk_tells_what_the_plain_walk_does() {
    const KEYS: u64 = 200;
    for seed in 0..6 {
        println!("seed {seed}");
        let (store, mut chance) = (opened(), SplitMix64::new(seed));
        for step in 0..800 {
            let number = chance.below(KEYS);
            match chance.below(200) {
                _ if step == 200 && seed >= 3 => fold(&store),
                0 => checkpoint(&store),
                1..=50 => execute(&store, |sequence| delete(1, sequence, &key(number))),
                _ => write(&store, number),
            }
        }
        let floor = store.oldest_revision(b"", None);
        for _ in 0..30 {
            let first = chance.below(KEYS);
            let (start, end) = (key(first), key(first + (1 << chance.below(6))));
            let after = floor + chance.below(store.revision() - floor);
            let expected = filtered(&store, (&start, &end), after);
            slice::shrink_to(1 << chance.below(10));
            let (told, _) = walk(&store, (&start, &end), after, 16 << chance.below(8), || {
                if chance.one_in(1_000) {
                    write(&store, KEYS * 2);
                    checkpoint(&store);
                }
            });
            slice::shrink_to(slice::KEYS_MAX);
            assert_eq!(told, expected, "{start} to {end} after {after}");
        }
    }
}

#[test]
fn a_narrow_walk_visits_few_rows_of_other_keys() {
    let store = opened();
    (0..10).for_each(|number| write(&store, number));
    fold(&store);
    let after = store.revision();
    for own in [3, 4] {
        (1_000..2_000).for_each(|number| write(&store, number));
        write(&store, own);
    }
    for place in ["memory", "the file"] {
        for (range, count) in [(("k0003", "k0004"), 1), (("k0", "k1"), 2), (("k5", "k6"), 0)] {
            // Each slice is one row or key.
            slice::shrink_to(1);
            let (told, visits) = walk(&store, range, after, 4_096, || {});
            slice::shrink_to(slice::KEYS_MAX);
            assert_eq!(told.len(), count);
            assert!(visits <= 50, "{visits} visits for {range:?} in {place}");
        }
        checkpoint(&store);
    }
}

#[test]
fn a_range_with_more_keys_or_revisions_than_a_search_takes_is_told_whole() {
    let store = opened();
    for _ in 0..2 {
        (9_000..9_040).for_each(|number| write(&store, number));
        (0..1_100).for_each(|_| write(&store, store.revision()));
    }
    let before_last = store.revision();
    (9_000..9_040).for_each(|number| write(&store, number));
    write(&store, 0);
    for after in [0, before_last] {
        let (told, _) = walk(&store, ("k0", "k9"), after, 4_096, || {});
        assert_eq!(told, filtered(&store, ("k0", "k9"), after));
    }
}
