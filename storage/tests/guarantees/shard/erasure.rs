//! What a shard holds from before an erasure's mark.

use std::path::Path;

use bytes::Bytes;
use prost::Message;
use storage::disk::Disk;
use storage::shard::command::{Mutation, Operation, Put};
use storage::shard::intents::{Commit, Step, StepKind, StepOutcome, TxnId};
use storage::shard::ttl::Stamp;
use storage::shard::{Erase, OutcomeKind, REQUEST_ID_LIFE_MS, Refusal, Residue, ShardStore, Upkeep};

use super::merges::{pair, write};
use super::support::*;

const PATH: &str = "/shard";

fn erase(store: &ShardStore, id: u64, stamped_ms: u64) {
    let entry = Erase {
        stamped_ms,
        id,
        r#gen: store.generation(),
        ..Erase::default()
    };
    apply_entry(store, &entry.payload());
}

fn stamped(store: &ShardStore, uptime_ms: u64, mutations: &[Mutation]) -> Option<OutcomeKind> {
    let stamp = Stamp {
        term: 1,
        uptime_ms,
        ..Stamp::default()
    };
    let encoded = mutations.iter().map(|it| Bytes::from(it.encode_to_vec()));
    let outcome = apply_entry(store, &stamp.encode_batch(1, encoded)).pop();
    outcome.map(|it| it.kind)
}

fn add(sequence: u64) -> Mutation {
    let put = Put {
        key: "n".into(),
        add: Some(5),
        ..Put::default()
    };
    mutation(7, sequence, Operation::Put(put))
}

#[test]
fn a_mark_survives_a_restart_and_ignores_later_deletions() {
    let (disk, store) = simulated(PATH);
    apply(
        &store,
        1,
        &[open_session(7), put(7, 1, "a", b"1"), put(7, 2, "a", b"2")],
    );
    assert_eq!(store.residue(1), Residue::Unmarked);
    erase(&store, 1, 100);
    apply(&store, 400, &[delete(7, 3, "a")]);
    checkpoint(&store);
    let hash = store.state_hash();
    drop(store);
    let store = reopen(disk, Path::new(PATH));
    assert_eq!(store.state_hash(), hash);
    assert!(matches!(store.residue(1), Residue::Versions { revision: 2, .. }));
    erase(&store, 1, 600);
    assert_eq!(store.residue(1), Residue::None);
}

#[test]
fn a_mark_after_a_merge_does_not_depend_on_what_a_replica_has_swept() {
    let [swept, unswept] = [true, false].map(|sweeps| {
        let pair = pair();
        write(&pair.right, 1, &[compact(9, 4, "n", 3)]);
        if sweeps {
            pair.right.sweep_all();
        }
        pair.merge();
        erase(&pair.left, 1, 1);
        pair.left.state_hash()
    });
    assert_eq!(swept, unswept);
}

#[test]
fn a_merged_shard_keeps_the_later_mark_and_only_those_of_both_halves() {
    let pair = pair();
    write(&pair.right, 1, &[put(9, 4, "n", b"new")]);
    for (store, id) in [
        (&pair.left, 1),
        (&pair.right, 1),
        (&pair.left, 2),
        (&pair.right, 3),
    ] {
        erase(store, id, 1);
    }
    let revision = pair.right.revision();
    pair.merge();
    assert!(matches!(pair.left.residue(1), Residue::Versions { revision: it, .. } if it == revision));
    assert_eq!([2, 3].map(|id| pair.left.residue(id)), [Residue::Unmarked; 2]);
}

#[test]
fn an_entry_for_another_range_sets_no_mark() {
    let (_, store) = simulated(PATH);
    let outdated = Erase {
        id: 1,
        r#gen: store.generation() - 1,
        ..Erase::default()
    };
    apply_entry(&store, &outdated.payload());
    assert_eq!(store.residue(1), Residue::Unmarked);
}

#[test]
fn a_session_forgets_its_sum_after_the_longest_deadline_and_the_add_never_runs_again() {
    let (_, store) = simulated(PATH);
    stamped(&store, 0, &[open_session(7), add(1)]);
    erase(&store, 1, 1);
    erase(&store, 1, 400);
    assert_eq!(stamped(&store, 0, &[add(1)]), Some(OutcomeKind::Added(5)));
    assert_eq!(store.residue(1), Residue::Retries { expiry_ms: 401 });
    erase(&store, 1, 401);
    assert_eq!(store.residue(1), Residue::None);
    let forgotten = OutcomeKind::Refused(Refusal::SequenceForgotten);
    assert_eq!(stamped(&store, 0, &[add(1)]), Some(forgotten));
}

#[test]
fn the_sum_of_a_request_id_is_waited_for() {
    let (_, store) = simulated(PATH);
    apply_entry(&store, &Upkeep::default().payload());
    let with_id = Mutation {
        request_id: vec![1; 24].into(),
        ..add(1)
    };
    stamped(&store, 0, &[open_session(7), with_id]);
    erase(&store, 1, 1);
    erase(&store, 1, 600);
    stamped(&store, REQUEST_ID_LIFE_MS / 2, &[]);
    assert_eq!(store.residue(1), Residue::RequestIds);
    stamped(&store, 2 * REQUEST_ID_LIFE_MS, &[]);
    assert_eq!(store.residue(1), Residue::None);
}

#[test]
fn the_anchor_of_an_aborted_transaction_leaves_the_file_and_it_still_cannot_commit() {
    let (disk, store) = simulated(PATH);
    let step = |sequence, kind| {
        let id = TxnId {
            anchor: "secret".into(),
            nonce: vec![1; 16].into(),
            ..TxnId::default()
        };
        let step = Step {
            key: id.anchor.clone(),
            id,
            kind: Some(kind),
            ..Step::default()
        };
        mutation(7, sequence, Operation::Step(Box::new(step)))
    };
    let has_anchor = || {
        checkpoint(&store);
        store.rewrite().unwrap();
        disk.read(Path::new(PATH))
            .unwrap()
            .windows(6)
            .any(|it| it == b"secret")
    };
    stamped(&store, 0, &[open_session(7), step(1, StepKind::Decide(()))]);
    assert!(has_anchor());
    erase(&store, 1, 1);
    assert!(!has_anchor());
    let commit = StepKind::Commit(Commit {
        others: vec![Default::default()],
        ..Commit::default()
    });
    let outcome = stamped(&store, 0, &[step(2, commit)]);
    assert!(
        matches!(outcome, Some(OutcomeKind::Step(StepOutcome::Conflict { .. }))),
        "{outcome:?}"
    );
}
