//! What a folded shard keeps in memory, and what it reads from its file.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use storage::shard::command::{Act, Delete, DeleteRange, KeyRun, Operation, Put, Transaction};
use storage::shard::ttl::Stamp;
use storage::shard::{
    Limits, RowCache, Rules, ScanContent, ScanOrder, ScanQuery, ShardOptions, ShardStore, Sweep, from_memory,
};
use storage::sim_disk::SimDisk;
use storage::slice;

use super::entries::{actions, limits};
use crate::shard::support::*;

pub(super) const PATH: &str = "/shard";
pub(super) const KEYS: u64 = 6_000;

pub(super) fn key(number: u64) -> String {
    format!(
        "key/{number:05}/{:016x}",
        number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
    )
}

fn cached() -> ShardOptions {
    let limits = Limits {
        transaction_pairs_max: KEYS,
        ..limits()
    };
    ShardOptions {
        row_cache: RowCache::new(1 << 20),
        cache_bytes: 32 << 10,
        limits,
        ..options()
    }
}

pub(super) fn execute(store: &ShardStore, operation: Operation) -> Bytes {
    let sequence = store.applied().unwrap().index;
    batch(store.clock_ms(), &[answered(mutation(1, sequence, operation))])
}

pub(super) fn transact(store: &ShardStore, acts: impl IntoIterator<Item = Act>) {
    let transaction = Transaction {
        then: actions(acts),
        ..Transaction::default()
    };
    enter(store, execute(store, Operation::Transaction(transaction)));
}

/// Applies the empty entries that a leader would.
pub(super) fn let_retention_pass(store: &ShardStore) {
    while let Some(due_ms) = store.retention_due_ms() {
        apply(store, due_ms, &[]);
    }
}

/// A shard that was filled, left idle, and then folded.
pub(super) fn folded(value_bytes: usize) -> (Arc<SimDisk>, ShardStore) {
    folded_with(cached(), key, value_bytes)
}

fn folded_with(
    options: ShardOptions,
    key: fn(u64) -> String,
    value_bytes: usize,
) -> (Arc<SimDisk>, ShardStore) {
    let disk = Arc::new(SimDisk::new(1));
    let store = ShardStore::create(disk.clone(), Path::new(PATH), identity(1), options).unwrap();
    apply(&store, 1, &[open_session(1)]);
    let put = |number| Put {
        key: key(number).into(),
        value: vec![b'v'; value_bytes].into(),
        ..Put::default()
    };
    for first in (0..KEYS).step_by(100) {
        transact(&store, (first..first + 100).map(put).map(Act::Put));
    }
    let_retention_pass(&store);
    let whole_bytes = store.index_bytes();
    assert_eq!(store.fold_gain().unwrap().memory_bytes, whole_bytes);
    store.request_fold();
    checkpoint(&store);
    assert_eq!((store.index_bytes(), store.live_index_bytes()), (0, whole_bytes));
    (disk, store)
}

fn range_bytes(store: &ShardStore, range: DeleteRange) -> u64 {
    let deletion = Operation::Transaction(Transaction {
        then: actions([Act::DeleteRange(range)]),
        ..Transaction::default()
    });
    let mut count = store.range_deletions(&deletion).unwrap();
    let mut worst = u64::MAX;
    while !count.step(&mut slice::Slice::default()).unwrap() {
        worst = count.bytes_at_worst();
    }
    // The first keys may be shorter than the mean.
    assert!(count.bytes() / 100 * 99 <= worst, "{} > {worst}", count.bytes());
    count.bytes()
}

#[test]
fn all_folded_keys_of_an_entity_count_for_its_destruction() {
    let name = |number: u64| match number {
        0 => "w".to_owned(),
        _ => format!("w\0{number:05}"),
    };
    let options = ShardOptions {
        limits: limits(),
        ..cached()
    };
    let (_disk, store) = folded_with(options, name, 0);
    apply_entry(
        &store,
        &Stamp::default().encode_under(Rules::V8, store.clock_ms(), []),
    );
    let whole = DeleteRange {
        start: "w".into(),
        end: "w\x01".into(),
    };
    let bound = range_bytes(&store, whole.clone());
    assert_eq!(bound / KEYS, 518);
    transact(&store, [Act::DeleteRange(whole.clone())]);
    assert!((1..=bound).contains(&store.memory_use().index_bytes));
    assert_eq!(range_bytes(&store, whole), 0);
}

#[test]
fn only_deletions_of_folded_keys_count_as_growth() {
    let (_disk, store) = folded(1);
    let recent = Put {
        key: "recent".into(),
        ..Put::default()
    };
    transact(&store, [Act::Put(recent)]);
    let of_key = |key: &str| {
        store.deletion_bytes(&Operation::Delete(Delete {
            key: key.to_owned().into(),
            return_previous: false,
        }))
    };
    let of_range = |start: &'static str, end: &'static str| {
        let range = DeleteRange {
            start: start.into(),
            end: end.into(),
        };
        range_bytes(&store, range)
    };
    assert_eq!((of_key("recent"), of_range("r", "s")), (0, 0));
    let (estimate, before) = (of_range("key/", "key0"), store.memory_use().index_bytes);
    assert!(of_key(&key(1)) > 0 && estimate == KEYS * of_key(&key(1)));
    let delete = |number| {
        actions([Act::Delete(Delete {
            key: key(number).into(),
            return_previous: false,
        })])
    };
    let either = Operation::Transaction(Transaction {
        then: delete(1),
        otherwise: delete(2),
        ..Transaction::default()
    });
    assert_eq!(store.deletion_bytes(&either), 2 * of_key(&key(1)));
    assert_eq!(of_range("key/05", "s"), estimate / 6, "with a key in memory");
    let first = DeleteRange {
        start: key(0).into(),
        end: key(1).into(),
    };
    let bound = of_key(&key(0));
    transact(&store, [Act::DeleteRange(first)]);
    assert!((1..=bound).contains(&(store.memory_use().index_bytes - before)));
}

fn bytes_read(disk: &SimDisk, read: impl FnOnce()) -> u64 {
    let before = disk.stats().bytes_read;
    read();
    disk.stats().bytes_read - before
}

#[test]
fn nothing_reads_the_file_from_memory_and_a_cached_row_spares_the_index() {
    let (disk, store) = folded(10);
    let (key, get) = (key(77), |key: &str| store.get(key.as_bytes()).unwrap());
    let previous = Put {
        key: self::key(4_000).into(),
        return_previous: true,
        ..Put::default()
    };
    let (entry, applied) = (
        execute(&store, Operation::Put(previous)),
        store.applied().unwrap(),
    );
    let apply = || {
        store
            .apply(at(applied.index + 1), Some(&entry))
            .map(|mut it| it.remove(0))
    };
    let refused = || {
        assert!(from_memory(|| store.get(key.as_bytes())).is_none());
        assert!(from_memory(|| store.get(b"absent")).is_none());
        assert!(from_memory(|| store.scan(b"k", None, 1, 1)).is_none());
        assert!(from_memory(apply).is_none());
    };
    assert_eq!((bytes_read(&disk, refused), store.applied()), (0, Some(applied)));
    let pair = get(&key).unwrap();
    store.prefetch(&decode(&entry), true);
    let served = || {
        assert_eq!(from_memory(|| get(&key)), Some(Some(pair)));
        assert!(describe(&from_memory(apply).unwrap().unwrap()).contains("vvvvvvvvvv"));
    };
    assert_eq!(bytes_read(&disk, served), 0);
}

#[test]
fn a_long_scan_is_refused_even_if_it_is_cached() {
    let (_, store) = folded(10);
    store.unfold().unwrap();
    let scan = |limit| {
        store
            .scan(b"", None, limit, usize::MAX)
            .map(|page| page.pairs.len())
            .ok()
    };
    assert_eq!(scan(1_000), Some(1_000));
    assert_eq!(
        [50, 1_000].map(|limit| from_memory(|| scan(limit))),
        [Some(Some(50)), None]
    );
}

#[test]
fn opening_skips_the_old_rows_and_verification_reads_them() {
    let (disk, store) = folded(1_000);
    let hash = store.state_hash();
    drop(store);
    let store = reopen(disk.clone(), Path::new(PATH));
    assert!(store.state_hash() == hash && store.is_unverified());
    assert!(store.verify_base().is_ok() && !store.is_unverified());
    drop(store);

    let image = disk.image(Path::new(PATH)).unwrap();
    let value = image
        .windows(1_000)
        .position(|bytes| bytes.iter().all(|byte| *byte == b'v'));
    disk.flip(Path::new(PATH), value.unwrap() as u64, 0).unwrap();
    let store = reopen(disk, Path::new(PATH));
    assert!(store.state_hash() == hash && store.corruption().is_none());
    assert!(store.verify_base().is_err() && store.corruption().is_some());
}

#[test]
fn the_head_of_a_queue_is_found_without_passing_its_deleted_keys_again() {
    let (disk, store) = folded(10);
    let (start, end) = (key(0).into(), key(KEYS - 10).into());
    transact(&store, [Act::DeleteRange(DeleteRange { start, end })]);
    let head = || assert_eq!(store.scan(b"", None, 1, 1).unwrap().pairs[0].key, key(KEYS - 10));
    let first = bytes_read(&disk, head);
    assert!(bytes_read(&disk, head) < first / 5);
}

#[test]
fn the_first_walk_over_a_long_run_of_deleted_keys_is_left_to_a_thread_that_may_block() {
    for order in [ScanOrder::Ascending, ScanOrder::Descending] {
        for is_folded in [false, true] {
            let (_disk, store) = folded(1);
            if !is_folded {
                store.unfold().unwrap();
            }
            let (start, end) = (key(1).into(), key(KEYS - 1).into());
            transact(&store, [Act::DeleteRange(DeleteRange { start, end })]);
            let query = ScanQuery {
                order,
                content: ScanContent::Keys,
                ..ScanQuery::of(KeyRun::new(&Bytes::new(), &Bytes::new()))
            };
            let count = || {
                store
                    .scan_page(&query)
                    .ok()
                    .flatten()
                    .map(|page| page.pairs.len())
            };
            slice::shrink_to(100);
            assert_eq!(from_memory(count), None);
            assert_eq!(count(), Some(2));
            assert_eq!(from_memory(count), (!is_folded).then_some(Some(2)));
            slice::shrink_to(slice::KEYS_MAX);
        }
    }
}

#[test]
fn a_fold_for_garbage_counts_the_rows_that_it_moves_and_can_be_postponed() {
    let mut options = cached();
    options.sweep.dead_percent_max = 25;
    let (_disk, store) = folded_with(options, key, 400);
    assert_eq!(store.own_fold_gain(), None);
    for first in (0..KEYS).step_by(100) {
        let (start, end) = (key(first).into(), key(first + 50).into());
        transact(&store, [Act::DeleteRange(DeleteRange { start, end })]);
    }
    let_retention_pass(&store);
    assert!(store.own_fold_gain().unwrap().written_bytes > store.stats().bytes);
    let base = store.base_revision();
    store.postpone_own_folds();
    checkpoint(&store);
    assert_eq!(store.base_revision(), base);
    store.resume_own_folds();
    checkpoint(&store);
    assert!(store.base_revision() > base);
}

#[test]
fn an_erasure_leaves_no_name_of_a_deleted_key() {
    let (disk, store) = folded(10);
    for first in (0..KEYS).step_by(1_000) {
        let (start, end) = (key(first).into(), key(first + 200).into());
        transact(&store, [Act::DeleteRange(DeleteRange { start, end })]);
    }
    let_retention_pass(&store);
    assert!(matches!(store.sweep_all(), Sweep::Done(_)) && store.awaits_fold());
    checkpoint(&store);
    store.rewrite().unwrap();
    let file = String::from_utf8_lossy(&disk.image(Path::new(PATH)).unwrap()).into_owned();
    let names = file
        .split("key/")
        .filter_map(|rest| rest.get(..6)?.strip_suffix('/')?.parse::<u64>().ok());
    let names = Vec::from_iter(names);
    assert!(!names.is_empty() && names.iter().all(|number| number % 1_000 >= 200));
    assert_eq!((store.stats().versions, store.index_bytes()), (KEYS / 5 * 4, 0));
}
