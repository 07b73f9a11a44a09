//! Corners of appends: prepared parts, clocks that go back, sliced deletions and entries of earlier rules.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use storage::shard::command::{Act, Action, DeleteRange, Mutation, Operation, Put, Transaction};
use storage::shard::intents::{Part, ReadSpan, Step, StepKind, TxnId, Validity};
use storage::shard::ttl::Stamp;
use storage::shard::{Append, Limits, Outcome, OutcomeKind, Refusal, Rules, ShardStore, Upkeep};
use storage::sim_disk::SimDisk;
use storage::slice::Slice;

use super::support::*;

const NOW_MS: u64 = 1_000;

fn shard(disk: Arc<SimDisk>) -> ShardStore {
    let mut options = options();
    options.limits = Limits::default();
    let store = ShardStore::create(disk, Path::new("/7"), identity(1), options).unwrap();
    apply(&store, 1, &[open_session(1)]);
    store.apply(at(2), Some(&Upkeep::default().payload())).unwrap();
    store
}

fn entry(rules: Rules, unix_ms: u64, mutation: &Mutation) -> Bytes {
    let stamp = Stamp {
        unix_ms,
        ..Stamp::default()
    };
    stamp.encode_under(rules, 1, [Bytes::from(mutation.encode_to_vec())])
}

fn next(store: &ShardStore, operation: Operation) -> Mutation {
    mutation(1, store.applied().unwrap().index, operation)
}

fn run(store: &ShardStore, operation: Operation) -> Outcome {
    enter(store, entry(Rules::V9, NOW_MS, &next(store, operation)))
}

fn append(prefix: &str, receipt: &[u8]) -> Action {
    let append = Append {
        receipt: Bytes::copy_from_slice(receipt),
        number_min: 0,
    };
    let act = Some(Act::Put(Put {
        key: format!("{prefix}~ffffffffffffffff").into(),
        append: Some(Box::new(append)),
        ..Put::default()
    }));
    Action { act }
}

fn transaction(then: Vec<Action>) -> Operation {
    Operation::Transaction(Transaction {
        then,
        ..Transaction::default()
    })
}

fn step(nonce: u8, kind: StepKind) -> Operation {
    let id = TxnId {
        anchor: "z".into(),
        nonce: vec![nonce; 16].into(),
        ..TxnId::default()
    };
    Operation::Step(Box::new(Step {
        id,
        key: "q".into(),
        gate: 0,
        kind: Some(kind),
    }))
}

fn prepare(store: &ShardStore, nonce: u8, reads: Vec<ReadSpan>, writes: Vec<Action>) -> bool {
    let outcome = run(store, step(nonce, StepKind::Prepare(Part { reads, writes })));
    matches!(outcome.kind, OutcomeKind::Transacted { .. })
}

fn key(number: u64) -> String {
    format!("q/~{number:016x}")
}

#[test]
fn a_prepared_append_stops_readers_but_no_append_and_gets_its_key_at_the_resolve() {
    let store = shard(Arc::new(SimDisk::new(1)));
    let old = run(&store, transaction(vec![append("q/", b"")])).append_number;
    let scan = || {
        vec![ReadSpan {
            start: "q/".into(),
            end: "q0".into(),
            revision: store.revision(),
        }]
    };
    assert!(prepare(&store, 1, Vec::new(), vec![append("q/", &[1; 24])]));
    assert!(prepare(&store, 2, Vec::new(), vec![append("q/", &[2; 24])]));
    let overtaking = run(&store, transaction(vec![append("q/", b"")])).append_number;
    assert_eq!(store.validate(&scan()).unwrap().0, Validity::Locked);
    assert!(!prepare(&store, 3, scan(), Vec::new()));
    assert!(!store.is_write_locked(&key(old).into()));

    let receipt = |byte: u8| {
        let cancel = Mutation {
            request_id: vec![byte; 24].into(),
            ..next(&store, step(9, StepKind::Cancel(())))
        };
        enter(&store, entry(Rules::V9, NOW_MS, &cancel)).append_number
    };
    assert_eq!(receipt(1), 0);
    run(&store, step(1, StepKind::Resolve(true)));
    run(&store, step(2, StepKind::Resolve(false)));
    assert_eq!((receipt(1), receipt(2)), (overtaking + 1, 0));
    let keys = Vec::from_iter(pairs(&store).into_iter().map(|(key, _)| key));
    assert_eq!(keys, [old, overtaking, overtaking + 1].map(key));

    assert!(prepare(&store, 4, scan(), Vec::new()));
    let blocked = run(&store, transaction(vec![append("q/", b"")]));
    assert_eq!(blocked.kind, OutcomeKind::Refused(Refusal::Locked));
    assert!(!prepare(&store, 5, Vec::new(), vec![append("q/", b"")]));
}

#[test]
fn numbers_rise_and_are_replayed_after_a_restart_with_a_clock_that_went_back() {
    let disk = Arc::new(SimDisk::new(1));
    let store = shard(disk.clone());
    let first = next(&store, transaction(vec![append("q/", b""); 3]));
    let number = enter(&store, entry(Rules::V9, 9 * NOW_MS, &first)).append_number;
    checkpoint(&store);
    drop(store);
    let store = reopen(disk, Path::new("/7"));
    let replayed = enter(&store, entry(Rules::V9, NOW_MS, &first));
    assert_eq!((replayed.replayed, replayed.append_number), (true, number));
    assert_eq!(
        run(&store, transaction(vec![append("q/", b"")])).append_number,
        number + 3
    );
    let recovery = storage::shard::NewGroup {
        r#gen: store.generation() + 1,
        ..Default::default()
    };
    enter(&store, storage::shard::encode_new_group(recovery));
    assert!(
        store.append_floor() > number + 1_000_000,
        "lost appends may have been read"
    );
}

fn putting(key: String) -> Action {
    let act = Some(Act::Put(Put {
        key: key.into(),
        ..Put::default()
    }));
    Action { act }
}

#[test]
fn only_imported_keys_raise_the_floor_and_earlier_floors_stay() {
    let store = shard(Arc::new(SimDisk::new(1)));
    let put = |number| next(&store, transaction(vec![putting(key(number))]));
    let [old, ordinary, imported] = [1 << 40, 1 << 41, 1 << 42];
    enter(&store, entry(Rules::V9, NOW_MS, &put(old)));
    enter(&store, entry(Rules::V10, NOW_MS, &put(ordinary)));
    assert_eq!(store.append_floor(), old);

    let mut stamp = Stamp {
        unix_ms: NOW_MS,
        ..Stamp::default()
    };
    for number in [imported, ordinary, u64::MAX - 1] {
        stamp.note_imported_key(key(number).as_bytes());
    }
    apply_entry(&store, &stamp.encode_under(Rules::V10, 1, []));
    assert_eq!(store.append_floor(), imported);
}

#[test]
fn an_append_replaces_no_ordinary_key_and_shares_no_revision_with_one() {
    let store = shard(Arc::new(SimDisk::new(1)));
    let run = |then| {
        enter(
            &store,
            entry(Rules::V10, NOW_MS, &next(&store, transaction(then))),
        )
        .append_number
    };
    let first = run(vec![append("q/", b"")]);
    let second = run(vec![
        putting(key(first + 2)),
        append("q/", b""),
        append("q/", b""),
    ]);
    assert!(second > first + 2);

    let taken = second + 2;
    run(vec![putting(key(taken))]);
    let act = Some(Act::DeleteRange(DeleteRange {
        start: key(taken).into(),
        end: "q0".into(),
    }));
    let third = run(vec![Action { act }, append("q/", b"")]);
    assert!(third > taken);
    let keys = Vec::from_iter(pairs(&store).into_iter().map(|(key, _)| key));
    assert_eq!(keys, [first, first + 2, second, second + 1, third].map(key));
}

#[test]
fn in_an_entry_of_earlier_rules_an_append_is_the_put_that_older_replicas_see() {
    let store = shard(Arc::new(SimDisk::new(1)));
    let early = next(&store, transaction(vec![append("q/", b"")]));
    assert_eq!(enter(&store, entry(Rules::V8, NOW_MS, &early)).append_number, 0);
    assert_eq!(
        (pairs(&store).remove(0).0, store.append_floor()),
        (key(u64::MAX), 0)
    );
}

#[test]
fn a_key_that_is_appended_within_a_sliced_deletion_is_visible_between_the_slices() {
    let store = shard(Arc::new(SimDisk::new(1)));
    run(&store, transaction(vec![putting("e".to_owned())]));
    for first in (0..10_000).step_by(125) {
        let puts =
            (first..first + 125).map(|number| putting(format!("e\0{}{number}", ["a", "z"][number % 2])));
        run(&store, transaction(puts.collect()));
    }
    let act = Some(Act::DeleteRange(DeleteRange {
        start: "e\0".into(),
        end: "e\x01".into(),
    }));
    let replace = next(&store, transaction(vec![Action { act }, append("e\0b/", b"")]));
    let (payload, before) = (entry(Rules::V9, NOW_MS, &replace), store.revision());
    let position = at(store.applied().unwrap().index + 1);
    let (mut sliced, mut checks) = (in_slices(&store, position, &payload).unwrap(), 0);
    while let ControlFlow::Continue(_) = sliced.step(&mut Slice::default()) {
        if store.revision() > before {
            let key = format!("e\0b/~{:016x}", store.append_floor());
            assert!(value(&store, &key).is_some());
            checks += 1;
        }
    }
    assert!(checks > 0);
    assert_eq!(pairs(&store).len(), 2);
}
