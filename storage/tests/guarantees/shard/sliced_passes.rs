//! Erasures, splits, merges, estimates and refused deletions pass the guard that counts the keys of each step.

use std::ops::ControlFlow;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use storage::failpoint::HostFailpoints;
use storage::shard::admission::Workload;
use storage::shard::command::{Act, DeleteRange, GrantLease, Mutation, Operation, Put, Scan};
use storage::shard::intents::{Part, StepKind};
use storage::shard::ttl::Stamp;
use storage::shard::{
    Absorb, Acted, Erase, Freeze, KeyValue, Limits, MergeStep, Outcome, OutcomeKind, Refusal, Rules,
    ShardIdentity, ShardStore, Split, StagedKeys, Successor, Upkeep, encode_merge_step, encode_split,
};
use storage::slice::{Slice, simulate};

use super::folds::entries::{actions, limits};
use super::sliced_entries::{Replica, transaction};
use super::sliced_work::{empty, step};
use super::support::*;

const SESSIONS: u64 = 70;

/// Runs `work` in slices of 16 keys, and panics if a step visits more than the guard's floor.
fn guarded<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let run = || {
        simulate(|| 16);
        work()
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

fn key(number: u64) -> Bytes {
    format!("k{number:04}").into()
}

/// Applies mutations for any version of the range.
fn write(store: &ShardStore, now_ms: u64, mutations: impl IntoIterator<Item = Mutation>) -> Vec<Outcome> {
    let stamp = Stamp {
        term: 1,
        uptime_ms: now_ms,
        unix_ms: now_ms,
        ..Stamp::default()
    };
    let encode = |it| Bytes::from(of_gen(0, it).encode_to_vec());
    let encoded = Vec::from_iter(mutations.into_iter().map(encode));
    apply_entry(store, &stamp.encode_under(Rules::V8, now_ms, encoded))
}

fn accept(store: &ShardStore, now_ms: u64, mutations: impl IntoIterator<Item = Mutation>) {
    for outcome in write(store, now_ms, mutations) {
        let has_failed = matches!(outcome.kind, OutcomeKind::Refused(_) | OutcomeKind::Step(_));
        assert!(!has_failed, "{outcome:?}");
    }
}

fn expiring(key: Bytes) -> Put {
    Put {
        key,
        value: vec![7; 100].into(),
        ttl_ms: 60_000,
        ..Put::default()
    }
}

/// A shard with these keys, all of which have a TTL. Session 1 is open, and has used no sequence above 2,000.
fn filled(keys: impl Iterator<Item = Bytes>) -> ShardStore {
    let store = Replica::new(limits()).store;
    let put = |(sequence, key)| mutation(1, sequence, Operation::Put(expiring(key)));
    accept(
        &store,
        1,
        [open_session(1)].into_iter().chain((1..).zip(keys).map(put)),
    );
    store
}

#[test]
fn an_erasure_finds_chunks_and_locators_among_many_keys_with_a_ttl() {
    // Each prefix begins the next, and most other keys.
    let prefixes = ["k", "k0", "k00"].map(Bytes::from);
    let chunks = prefixes.iter().flat_map(|prefix| {
        let staged = StagedKeys {
            prefix: prefix.clone(),
            ..StagedKeys::default()
        };
        [0, 1].map(|number| staged.key(number))
    });
    let store = filled((0..1_000).map(key).chain(chunks));
    guarded(|| {
        let mut search = store.begin_ttl_search(|key| key.ends_with(b"7"));
        let found = loop {
            if let ControlFlow::Break(found) = search.step(&mut Slice::default()) {
                break found;
            }
        };
        assert_eq!(found, Vec::from_iter((7..1_000).step_by(10).map(key)));
        assert_eq!(store.staged_copies(), prefixes.clone().map(|it| (it, 2)).into());
        let erase = Erase {
            id: 1,
            r#gen: store.generation(),
            abandoned: ["k00", "k", "k00"].map(Bytes::from).into(),
            ..Erase::default()
        };
        apply_entry(&store, &erase.payload());
        assert_eq!(store.staged_copies(), [(Bytes::from("k0"), 2)].into());
        assert_eq!(store.stats().keys, 1_002);
    });
}

#[test]
fn scans_beyond_a_slice_end_their_entry_and_have_room_for_any_result() {
    let store = filled((0..1_000).map(key));
    let scans = |sequence, count: u64| {
        let scan = |number| {
            Act::Scan(Scan {
                start: key(number * 7),
                ..Scan::default()
            })
        };
        mutation(1, sequence, transaction(actions((0..count).map(scan))))
    };
    for (sequence, count, is_long) in [(2_001, 1, false), (2_002, 2, true), (2_003, 128, true)] {
        let (is_full, estimate) = guarded(|| {
            let mut workload = Workload::new(&store);
            workload.add_decoded(&scans(sequence, count));
            (workload.is_full(), workload.result_bytes() as usize)
        });
        let OutcomeKind::Transacted { acted, .. } = write(&store, 1, [scans(sequence, count)]).remove(0).kind
        else {
            panic!("{count} scans were refused");
        };
        let pairs = acted.unwrap().into_iter().flat_map(|acted| match acted {
            Acted::Scanned { pairs, .. } => pairs,
            other => panic!("{other:?}"),
        });
        let bytes: usize = pairs
            .map(|it| size_of::<KeyValue>() + it.key.len() + it.value.len())
            .sum();
        assert!(0 < bytes && bytes <= estimate, "{bytes} of {estimate}");
        assert_eq!(
            (is_full, estimate > 2 * bytes),
            (is_long, count == 2),
            "{count} scans"
        );
    }
}

#[test]
fn the_ranges_of_a_transaction_are_counted_only_up_to_their_common_limit() {
    let store = filled((0..1_000).map(key));
    let deletes = |sequence, count: u64| {
        let delete = |number: u64| {
            Act::DeleteRange(DeleteRange {
                start: key(number * 10),
                end: key(number * 10 + 10),
            })
        };
        let deletes = mutation(1, sequence, transaction(actions((0..count).map(delete))));
        guarded(|| write(&store, 1, [deletes]).remove(0).kind)
    };
    let refused = OutcomeKind::Refused(Refusal::TooLarge);
    assert_eq!(
        [deletes(2_001, 100), deletes(2_002, 9)],
        [refused.clone(), refused]
    );
    assert!(matches!(deletes(2_003, 8), OutcomeKind::Transacted { .. }));
    assert_eq!(store.stats().keys, 920);
}

/// Each session renews or grants a lease, and rewrites a key on it under a request id.
fn use_tables(store: &ShardStore, now_ms: u64, sessions: impl Iterator<Item = u64>) {
    for session in sessions {
        let grant = GrantLease {
            key: key(session),
            lease: session + now_ms,
            ttl_ms: 1_000,
            on: None,
        };
        let put = Put {
            key: key(session),
            lease: grant.lease,
            ..Put::default()
        };
        let granted = mutation(session, 2 * now_ms, Operation::GrantLease(grant));
        let put = answered(mutation(session, 2 * now_ms + 1, Operation::Put(put)));
        let put = with_request_id((session + now_ms) as u8, put);
        accept(store, now_ms, [open_session(session), granted, put]);
    }
}

/// Evicts a session, and leaves a lock and a key with a TTL above `first`.
fn diverge(store: &ShardStore, now_ms: u64, session: u64, first: &str) {
    let [locked, other] = ["1", "2"].map(|end| Bytes::from(format!("{first}{end}")));
    let part = Part {
        reads: Vec::new(),
        writes: actions([empty(locked.clone())]),
    };
    let prepare = mutation(session, 1, step(locked, StepKind::Prepare(part)));
    let put = mutation(session, 2, Operation::Put(expiring(other)));
    accept(store, now_ms, [open_session(session), prepare, put]);
}

/// Applies the next entry, under the guard if it `is_sliced`. Readers see no change until its last step.
fn reshard(store: &ShardStore, payload: &Bytes, is_sliced: bool) {
    let next = at(store.applied().unwrap().index + 1);
    if !is_sliced {
        assert!(in_slices(store, next, payload).is_none());
        return drop(apply_entry(store, payload));
    }
    let seen = || (store.range(), store.leases(), store.intents().len(), pairs(store));
    let (before, mut entry) = (seen(), guarded(|| in_slices(store, next, payload)).unwrap());
    let mut pauses = 0;
    while guarded(|| {
        entry
            .step(&mut Slice::default())
            .map_break(Result::unwrap)
            .is_continue()
    }) {
        assert!(!store.sweep_ahead() && store.capture(Bytes::new()).is_err());
        assert_eq!(seen(), before);
        pauses += 1;
    }
    assert!(pauses > 0);
}

/// The hashes of the halves after a split, and of the shard after their merge.
fn split_and_merge(is_sliced: bool) -> [u64; 3] {
    let Replica { disk, store: lower } = Replica::new(Limits {
        sessions_max: SESSIONS,
        leases_max: 1_000,
        ..limits()
    });
    apply_entry(&lower, &Upkeep::default().payload());
    use_tables(&lower, 1, 1..=SESSIONS);
    diverge(&lower, 2, 101, "b");
    diverge(&lower, 2, 102, "y");
    let split = Split {
        r#gen: 3,
        key: key(SESSIONS / 2),
        shard: 8,
        successors: vec![Successor { of: 1, replica: 21 }],
        mark: Bytes::new(),
    };
    reshard(&lower, &encode_split(2, split), is_sliced);
    let ([heir], path) = (lower.heirs().try_into().unwrap(), Path::new("/child"));
    let child = ShardIdentity {
        shard_id: 8,
        replica_id: 21,
        ..identity(1)
    };
    heir.write(&*disk, path, &child, 1 << 20, &HostFailpoints::disarmed())
        .unwrap();
    let upper = ShardStore::open_heir(disk.clone(), path, &child, options(), &heir).unwrap();
    let halves = [lower.state_hash(), upper.state_hash()];

    use_tables(&lower, 100, 3..20);
    use_tables(&upper, 150, 50..SESSIONS);
    diverge(&lower, 160, 103, "a");
    diverge(&upper, 170, 104, "z");
    enter(
        &upper,
        encode_merge_step(170, MergeStep::Freeze(Freeze { r#gen: 4 })),
    );
    let absorb = Absorb {
        r#gen: 4,
        shard: 8,
        shard_gen: 5,
    };
    checkpoint(&lower);
    let frozen = upper.state_hash();
    lower.prepare_absorb(&absorb, &upper).unwrap();
    // Tombstones of sessions expire with this entry, before the tables are united.
    reshard(
        &lower,
        &encode_merge_step(402, MergeStep::Absorb(absorb)),
        is_sliced,
    );
    assert_eq!((lower.generation(), lower.intents().len()), (6, 4));
    assert_eq!(upper.state_hash(), frozen);
    let merged = lower.state_hash();
    checkpoint(&lower);
    disk.crash();
    assert_eq!(reopen(disk, Path::new("/shard")).state_hash(), merged);
    [halves[0], halves[1], merged]
}

#[test]
fn a_split_and_a_merge_copy_their_tables_without_the_lock_and_equal_whole_ones() {
    let whole = split_and_merge(false);
    println!("{whole:?}");
    assert_eq!(split_and_merge(true), whole);
}
