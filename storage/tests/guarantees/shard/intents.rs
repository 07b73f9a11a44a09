//! Corners of transactions over shards. `jepsen search` checks the protocol as a whole.

use std::path::Path;
use std::sync::Arc;

use prost::Message;
use storage::shard::command::{Act, Action, Get, GrantLease, KeyRun, Mutation, Operation, Put, Transaction};
use storage::shard::intents::{Commit, Part, Step, StepKind, StepOutcome, TxnId};
use storage::shard::{EndedLease, OutcomeKind, Refusal, ShardStore, encode_ended_leases, encode_step_batch};
use storage::sim_disk::SimDisk;

use super::support::{apply, at, create, mutation, open_session, put, with_request_id};

fn shard() -> ShardStore {
    let store = create(Arc::new(SimDisk::new(1)), Path::new("/shard"));
    apply(&store, 1, &[open_session(1)]);
    store
}

fn next_index(store: &ShardStore) -> u64 {
    store.applied().unwrap().index + 1
}

fn enter(store: &ShardStore, mutation: &Mutation) -> OutcomeKind {
    let payload = encode_step_batch(1, [mutation.encode_to_vec().into()]);
    store
        .apply(at(next_index(store)), Some(&payload))
        .unwrap()
        .remove(0)
        .kind
}

fn step(store: &ShardStore, anchor: &str, fence: u64, kind: StepKind) -> Mutation {
    let id = TxnId {
        anchor: anchor.to_owned().into(),
        fence,
        nonce: vec![1; 16].into(),
        owner: 0,
    };
    let step = Step {
        key: id.anchor.clone(),
        id,
        gate: 0,
        kind: Some(kind),
    };
    mutation(1, next_index(store), Operation::Step(Box::new(step)))
}

fn succeeds(store: &ShardStore, anchor: &str, fence: u64, kind: StepKind) -> bool {
    matches!(
        enter(store, &step(store, anchor, fence, kind)),
        OutcomeKind::Transacted { .. }
    )
}

fn part(key: &'static str, lease: u64) -> Part {
    let put = Put {
        key: key.into(),
        value: "ten bytes.".into(),
        return_previous: false,
        lease,
        ..Default::default()
    };
    Part {
        reads: Vec::new(),
        writes: vec![Action {
            act: Some(Act::Put(put)),
        }],
    }
}

fn commit() -> StepKind {
    StepKind::Commit(Commit {
        part: part("k", 0),
        others: vec![KeyRun::single(b"z")],
        succeeded: true,
    })
}

#[test]
fn entries_of_older_versions_keep_their_outcomes() {
    let store = shard();
    assert_eq!(
        apply(&store, 1, &[step(&store, "a", 0, commit())])[0].kind,
        OutcomeKind::Refused(Refusal::Invalid)
    );
    let own_reads = |key: &'static str| {
        let gets = vec![
            Action {
                act: Some(Act::Get(Get {
                    key: key.into(),
                    revision: 0
                }))
            };
            3
        ];
        let transaction = Transaction {
            then: [part(key, 0).writes, gets].concat(),
            ..Transaction::default()
        };
        mutation(1, next_index(&store), Operation::Transaction(transaction))
    };
    assert!(matches!(
        apply(&store, 1, &[own_reads("b")])[0].kind,
        OutcomeKind::Transacted { .. }
    ));
    assert_eq!(
        enter(&store, &own_reads("c")),
        OutcomeKind::Refused(Refusal::TooLarge)
    );
}

#[test]
fn an_abort_fences_its_own_anchor_for_ever() {
    let store = shard();
    let decide = |anchor: &str, fence| {
        let decided = enter(&store, &step(&store, anchor, fence, StepKind::Decide(())));
        assert_eq!(decided, OutcomeKind::Step(StepOutcome::Aborted));
    };
    decide("a", 0);
    decide("b", u64::MAX);
    assert!(!succeeds(&store, "a", 0, commit()) && !succeeds(&store, "b", u64::MAX, commit()));
    assert!(succeeds(&store, "a", 1, commit()) && succeeds(&store, "b", 0, commit()));
    (1..1_000).for_each(|fence| decide(&format!("c{fence}"), fence));
    assert!(!succeeds(&store, "a", 0, commit()) && !succeeds(&store, "c5", 5, commit()));
    assert!(succeeds(&store, "a", 1_000, commit()));
}

#[test]
fn a_request_id_outlasts_conflicts_and_marks_other_attempts_as_duplicates() {
    let store = shard();
    store
        .apply(
            at(next_index(&store)),
            Some(&storage::shard::Upkeep::default().payload()),
        )
        .unwrap();
    let attempt = |fence| with_request_id(9, step(&store, "a", fence, commit()));
    assert_eq!(
        enter(&store, &attempt(5)),
        OutcomeKind::Step(StepOutcome::Conflict { fence: 0 })
    );
    let executed = attempt(0);
    for _ in 0..2 {
        assert!(matches!(enter(&store, &executed), OutcomeKind::Transacted { .. }));
    }
    assert_eq!(
        enter(&store, &attempt(0)),
        OutcomeKind::Step(StepOutcome::Duplicate { succeeded: true })
    );
    assert_eq!(store.revision(), 1);
}

#[test]
fn a_cancel_settles_an_unanswered_mutation_either_way() {
    let store = shard();
    let cancel = |sequence| {
        enter(
            &store,
            &Mutation {
                sequence,
                ..step(&store, "a", 0, StepKind::Cancel(()))
            },
        )
    };
    enter(&store, &put(1, 1, "a", b"early"));
    assert!(matches!(cancel(1), OutcomeKind::Applied { .. }));
    assert_eq!(cancel(2), enter(&store, &put(1, 2, "a", b"late")));
    assert_eq!(store.get(b"a").unwrap().unwrap().value, "early");
}

#[test]
fn an_expired_lease_takes_no_new_locks_and_ends_with_the_last() {
    let store = shard();
    let grant = GrantLease {
        key: "a".into(),
        lease: 5,
        ttl_ms: 1,
        on: None,
    };
    enter(&store, &mutation(1, 1, Operation::GrantLease(grant)));
    assert!(succeeds(&store, "a", 0, StepKind::Prepare(part("k", 5))));
    let expiry = encode_ended_leases(
        1,
        vec![EndedLease {
            id: 5,
            renewals: store.leases()[0].renewals,
        }],
    );
    store.apply(at(next_index(&store)), Some(&expiry)).unwrap();
    assert!(store.has_leases() && !succeeds(&store, "b", 0, StepKind::Prepare(part("l", 5))));
    enter(&store, &step(&store, "a", 0, StepKind::Resolve(true)));
    assert_eq!(
        (store.has_leases(), store.get(b"k").unwrap(), store.revision()),
        (false, None, 2)
    );
}
