//! The results, the work and the state that one entry can cause.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use godwit_etcdpb::{PutRequest, RequestOp, command::Write, request_op::Request};
use prost::Message;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use storage::shard::admission::Workload;
use storage::shard::command::{
    Act, Action, DeleteRange, Get, GrantLease, KeyRun, Operation, Put, Scan, Transaction,
};
use storage::shard::intents::{Commit, Part, ReadSpan, Step, StepKind, TxnId};
use storage::shard::{
    Acted, KeyValue, Limits, Outcome, OutcomeKind, Refusal, Rules, ShardOptions, ShardStore,
};
use storage::sim_disk::SimDisk;
use storage::slice::Slice;

use super::support::{
    apply, apply_unheard, at, checkpoint, identity, in_slices, mutation, open_session, options, reopen,
};

const PATH: &str = "/shard";

/// A leader, and a follower that must stay equal to it.
struct Shard {
    disk: Arc<SimDisk>,
    leader: ShardStore,
    follower: ShardStore,
    rules: Rules,
    sequence: u64,
}

impl Shard {
    fn new(rules: Rules) -> Self {
        let create = |disk: Arc<SimDisk>| {
            let limits = Limits {
                lease_keys_max: 3,
                ..Limits::default()
            };
            let store = ShardStore::create(
                disk,
                Path::new(PATH),
                identity(1),
                ShardOptions { limits, ..options() },
            )
            .unwrap();
            apply(&store, 1, &[open_session(1)]);
            store
        };
        let disk = Arc::new(SimDisk::new(0));
        Self {
            leader: create(disk.clone()),
            follower: create(Arc::new(SimDisk::new(0))),
            disk,
            rules,
            sequence: 0,
        }
    }

    /// With the keys below `125 * revisions`.
    fn filled(revisions: u32) -> Self {
        let mut shard = Self::new(Rules::V6);
        let puts = |first: u32| transaction((first..first + 125).map(|number| put(number, 1, 0)));
        let accepted = shard.accepted((0..revisions).map(|revision| puts(125 * revision)));
        assert_eq!(accepted, revisions as usize);
        shard
    }

    fn encode(&mut self, operation: Operation) -> Bytes {
        self.sequence += 1;
        mutation(1, self.sequence, operation).encode_to_vec().into()
    }

    fn apply(&self, mutations: &[Bytes]) -> Vec<Outcome> {
        let (at, entry) = (
            at(self.leader.applied().unwrap().index + 1),
            self.rules.encode_batch(1, mutations.to_vec()),
        );
        let outcomes = self.leader.apply(at, Some(&entry)).unwrap();
        assert_eq!(
            result_bytes(&apply_unheard(&self.follower, at, &entry).into_outcomes()),
            0
        );
        assert_eq!(self.leader.state_hash(), self.follower.state_hash());
        outcomes
    }

    /// How many of them take effect, as one entry.
    fn accepted(&mut self, operations: impl IntoIterator<Item = Operation>) -> usize {
        let mutations = Vec::from_iter(operations.into_iter().map(|operation| self.encode(operation)));
        let outcomes = self.apply(&mutations).into_iter();
        outcomes
            .filter(|outcome| !matches!(outcome.kind, OutcomeKind::Refused(_) | OutcomeKind::Step(_)))
            .count()
    }
}

fn result_bytes(outcomes: &[Outcome]) -> u64 {
    let acted = outcomes.iter().flat_map(|outcome| match &outcome.kind {
        OutcomeKind::Transacted {
            acted: Some(acted), ..
        } => &acted[..],
        _ => &[],
    });
    let pairs = acted.flat_map(|acted| match acted {
        Acted::Changed { previous: pair, .. } | Acted::Read(pair) => pair.as_slice(),
        Acted::Scanned { pairs, .. } => pairs,
        Acted::RangeDeleted { .. } | Acted::Added(_) => &[],
    });
    pairs
        .map(|pair| (size_of::<KeyValue>() + pair.key.len() + pair.value.len()) as u64)
        .sum()
}

fn key(number: u32) -> Bytes {
    format!("k{number:06}").into()
}

fn put(number: u32, value_bytes: usize, lease: u64) -> Act {
    Act::Put(Put {
        key: key(number),
        value: vec![7; value_bytes].into(),
        return_previous: true,
        lease,
        ..Default::default()
    })
}

fn get(number: u32) -> Act {
    Act::Get(Get {
        key: key(number),
        revision: 0,
    })
}

fn scan(from: u32, limit: u32) -> Act {
    Act::Scan(Scan {
        start: key(from),
        limit,
        ..Scan::default()
    })
}

fn actions(acts: impl IntoIterator<Item = Act>) -> Vec<Action> {
    acts.into_iter().map(|act| Action { act: Some(act) }).collect()
}

fn transaction(acts: impl IntoIterator<Item = Act>) -> Operation {
    Operation::Transaction(Transaction {
        then: actions(acts),
        ..Transaction::default()
    })
}

fn step(number: u32, kind: StepKind) -> Operation {
    let id = TxnId {
        anchor: key(number),
        nonce: vec![1; 16].into(),
        ..TxnId::default()
    };
    Operation::Step(Box::new(Step {
        id,
        key: key(number),
        kind: Some(kind),
        ..Step::default()
    }))
}

fn commit(number: u32, others: usize) -> Operation {
    step(
        number,
        StepKind::Commit(Commit {
            others: vec![KeyRun::default(); others],
            ..Commit::default()
        }),
    )
}

fn grant(lease: u64, on: Option<KeyRun>) -> Operation {
    let key = on.as_ref().map_or(key(0), |on| on.start.clone());
    Operation::GrantLease(GrantLease {
        key,
        lease,
        ttl_ms: 1_000,
        on,
    })
}

#[test]
fn estimates_cover_the_results_of_entries_that_are_in_flight_together() {
    for seed in 0..40 {
        let (mut rng, mut shard) = (ChaCha8Rng::seed_from_u64(seed), Shard::new(Rules::V6));
        let mut in_flight = Vec::new();
        for _ in 0..60 {
            let acts = (0..3).map(|_| match (rng.random_range(0..4), rng.random_range(0..20)) {
                (0, number) => get(number),
                (1, number) => scan(number, rng.random_range(0..4)),
                (_, number) => put(number, 1 << rng.random_range(0..17), 0),
            });
            let (encoded, mut workload) = (shard.encode(transaction(acts)), Workload::new(&shard.leader));
            workload.add_mutation(&encoded);
            in_flight.push((encoded, workload));
            while !in_flight.is_empty() && rng.random_bool(0.5) {
                let (encoded, workload) = in_flight.remove(0);
                assert!(
                    result_bytes(&shard.apply(&[encoded])) <= workload.result_bytes(),
                    "seed {seed}"
                );
            }
        }
    }
}

#[test]
fn a_large_value_fills_only_the_entries_that_read_it() {
    let mut shard = Shard::new(Rules::V6);
    let mut in_flight = Workload::new(&shard.leader);
    in_flight.add_mutation(&shard.encode(transaction([put(0, 1 << 20, 0)])));
    in_flight.add_mutation(&shard.encode(transaction(vec![scan(0, 0); 128])));
    assert!(
        in_flight.result_bytes() < 5 << 20,
        "scans end at the transaction's limit"
    );
    let mut room_for = |number| {
        let mut workload = Workload::new(&shard.leader);
        (1..10_000).find(|_| {
            workload.add_mutation(&shard.encode(transaction([get(number)])));
            workload.is_full()
        })
    };
    assert_eq!((room_for(0), room_for(1)), (Some(16), None));
    drop(in_flight);
    assert_eq!(room_for(0), None);
}

#[test]
fn a_slice_of_deleted_keys_fills_an_entry_whose_scans_still_get_room() {
    let mut shard = Shard::filled(33);
    let deletion = |keys: u32| {
        Act::DeleteRange(DeleteRange {
            start: key(0),
            end: key(keys),
        })
    };
    let mut estimate = |acts: Vec<Act>| {
        let mut workload = Workload::new(&shard.leader);
        workload.add_mutation(&shard.encode(transaction(acts)));
        (workload.is_full(), workload.result_bytes())
    };
    assert!(!estimate(vec![deletion(4_000)]).0);
    let (is_full, bytes) = estimate(vec![deletion(4_100), scan(4_100, 0)]);
    assert!(is_full && bytes >= estimate(vec![scan(4_100, 0)]).1);
}

#[test]
fn scans_of_a_queue_share_an_entry_however_many_jobs_were_taken() {
    let mut shard = Shard::filled(40);
    let deletion = |part: u32| {
        transaction([Act::DeleteRange(DeleteRange {
            start: key(900 * part),
            end: key(900 * part + 900),
        })])
    };
    assert_eq!(shard.accepted((0..5).map(deletion)), 5);
    // The first scan finds the run of deleted keys.
    assert_eq!(shard.accepted([transaction([scan(0, 1)])]), 1);
    let (head, mut workload) = (
        shard.encode(transaction([scan(0, 1)])),
        Workload::new(&shard.leader),
    );
    for _ in 0..50 {
        workload.add_mutation(&head);
    }
    assert!(!workload.is_full() && workload.result_bytes() < 50 << 11);

    // A job that returns into the run is not jumped over.
    assert_eq!(shard.accepted([transaction([put(4_400, 1 << 18, 0)])]), 1);
    let before = workload.result_bytes();
    workload.add_mutation(&head);
    assert!((1 << 18..1 << 19).contains(&(workload.result_bytes() - before)));
}

#[test]
fn a_sliced_step_does_not_walk_read_spans_that_overlap() {
    let mut shard = Shard::filled(17);
    let read = ReadSpan {
        start: key(0),
        end: key(2_000),
        revision: shard.leader.revision() - 1,
    };
    let part = Part {
        reads: vec![read; 100],
        writes: Vec::new(),
    };
    let prepare = shard.encode(step(0, StepKind::Prepare(part)));
    let next = at(shard.leader.applied().unwrap().index + 1);
    let entry = shard.rules.encode_batch(1, vec![prepare]);
    let mut sliced = in_slices(&shard.leader, next, &entry).unwrap();
    let ControlFlow::Break(outcomes) = sliced.step(&mut Slice::default()) else {
        panic!("it takes more than one slice");
    };
    assert_eq!(
        outcomes.unwrap().into_outcomes()[0].kind,
        OutcomeKind::Refused(Refusal::Invalid)
    );
}

#[test]
fn an_entry_beyond_the_budget_loses_results_but_executes_each_mutation_once() {
    for reads in [vec![scan(2, 0); 100], vec![get(1); 3]] {
        let mut shard = Shard::new(Rules::V5);
        shard.accepted(
            (1..1_000).map(|number| transaction([put(number, if number == 1 { 1 << 20 } else { 1 }, 0)])),
        );
        let write = transaction(reads.into_iter().chain([put(0, 1, 0)]));
        let mutations = Vec::from_iter((0..40).map(|_| shard.encode(write.clone())));
        let (first, retried) = (shard.apply(&mutations), shard.apply(&mutations));
        assert!((16 << 20..70 << 20).contains(&result_bytes(&first)));
        assert_eq!(first.last(), retried.last());
        assert_eq!(shard.follower.get(&key(0)).unwrap().unwrap().version, 40);
    }
}

#[test]
fn a_lease_counts_all_puts_of_a_transaction_and_those_that_are_prepared() {
    for (rules, beyond) in [(Rules::V5, 1), (Rules::V6, 0)] {
        let mut shard = Shard::new(rules);
        let puts = |numbers: std::ops::Range<u32>, lease| numbers.map(move |number| put(number, 1, lease));
        let prepare = |number, numbers| {
            step(
                number,
                StepKind::Prepare(Part {
                    writes: actions(puts(numbers, 2)),
                    reads: Vec::new(),
                }),
            )
        };
        assert_eq!(
            shard.accepted([grant(1, None), grant(2, None), prepare(1, 10..12)]),
            3
        );
        assert_eq!(shard.accepted([transaction(puts(0..4, 1))]), beyond);
        assert_eq!(
            shard.accepted([transaction(puts(0..3, 1)), transaction(puts(0..3, 1))]),
            2
        );
        assert_eq!(shard.accepted([prepare(2, 12..14)]), beyond);
        assert_eq!(shard.accepted([prepare(3, 14..15)]), 1);
        assert_eq!(
            shard.accepted([Operation::Put(Put {
                key: key(20),
                lease: 2,
                ..Put::default()
            })]),
            beyond
        );
    }
}

#[test]
fn the_ranges_of_leases_locks_and_records_are_bounded_from_version_6_on() {
    let long = KeyRun::new(&key(0), &vec![b'l'; 128 << 10].into());
    let read = |number| ReadSpan {
        start: key(number),
        end: key(number + 1),
        revision: 0,
    };
    let lock = |part: u32| {
        let reads = (0..1_000).map(|number| read(part * 1_000 + number)).collect();
        step(
            part,
            StepKind::Prepare(Part {
                reads,
                writes: Vec::new(),
            }),
        )
    };
    for (operations, limit) in [
        (
            Vec::from_iter((1..70).map(|lease| grant(lease, Some(long.clone())))),
            63,
        ),
        (
            Vec::from_iter((0..300).map(|number| grant(1, Some(KeyRun::single(&key(number)))))),
            256,
        ),
        (Vec::from_iter((0..130).map(|number| commit(number, 1_024))), 128),
        (Vec::from_iter((0..7).map(lock)), 5),
    ] {
        assert_eq!(
            Shard::new(Rules::V5).accepted(operations.clone()),
            operations.len()
        );
        let mut shard = Shard::new(Rules::V6);
        assert_eq!(shard.accepted(operations), limit);
        assert_eq!(
            shard.accepted([grant(99, Some(KeyRun::new(&"a".into(), &"".into())))]),
            1
        );
    }
}

#[test]
fn one_users_unfinished_transactions_leave_room_for_the_others() {
    let of = |owner, mut operation| {
        if let Operation::Step(step) = &mut operation {
            step.id.owner = owner;
        }
        operation
    };
    let records = |owner| (0..130).map(move |number| of(owner, commit(number, 1_024)));
    let mut shard = Shard::new(Rules::V6);
    assert_eq!(
        [1, 2, 3].map(|owner| shard.accepted(records(owner))),
        [128, 128, 0]
    );
    shard.accepted([of(2, step(0, StepKind::Forget(())))]);
    assert_eq!([1, 3].map(|owner| shard.accepted(records(owner))), [0, 1]);
}

#[test]
fn long_lease_ranges_leave_room_for_short_ones() {
    let mut shard = Shard::new(Rules::V6);
    // Each counts as exactly 128 KiB.
    let long = KeyRun::new(&key(0), &vec![b'l'; (128 << 10) - 128 - key(0).len()].into());
    assert_eq!(
        shard.accepted((1..70).map(|lease| grant(lease, Some(long.clone())))),
        64
    );
    assert_eq!(shard.accepted([grant(99, Some(KeyRun::single(&key(0))))]), 1);
}

#[test]
fn an_old_record_with_too_many_ranges_is_recovered_as_one() {
    let mut shard = Shard::new(Rules::V5);
    shard.accepted([commit(0, 20_000)]);
    assert!(shard.leader.intents()[0].spans == [KeyRun::default()]);
}

#[test]
fn rules_survive_older_batches_and_a_restart() {
    let shard = Shard::new(Rules::V6);
    assert_eq!(shard.leader.rules(), Rules::V5);
    shard.apply(&[]);
    apply(&shard.leader, 2, &[]);
    checkpoint(&shard.leader);
    drop(shard.leader);
    assert_eq!(reopen(shard.disk, Path::new(PATH)).rules(), Rules::V6);
}

#[test]
fn a_put_that_keeps_its_value_is_charged_for_it() {
    let mut shard = Shard::new(Rules::V6);
    shard.accepted([transaction([put(0, 1 << 20, 0)])]);
    let mebibytes = [false, true].map(|ignore_value| {
        let request = Some(Request::RequestPut(PutRequest {
            key: key(0),
            ignore_value,
            ..PutRequest::default()
        }));
        shard.leader.bytes_added(&Write::Op(RequestOp { request })) >> 20
    });
    assert_eq!(mebibytes, [0, 1]);
}
