//! The marker check of writes to entities, and staged keys.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use storage::shard::command::{Act, Action, Delete, Mutation, Operation, Put};
use storage::shard::intents::{Commit, Part, Step, StepKind, StepOutcome, TxnId};
use storage::shard::ttl::Stamp;
use storage::shard::{EntityWrite, OutcomeKind, Refusal, Rules, ShardStore, StagedKeys, Upkeep};
use storage::sim_disk::SimDisk;

use super::support::*;

#[test]
fn a_miss_is_final_for_its_sequence_and_leaves_the_request_id_unused() {
    let store = create(Arc::new(SimDisk::new(1)), Path::new("/7"));
    apply(&store, 1, &[open_session(7)]);
    // Request ids count from the first upkeep entry on.
    store.apply(at(2), Some(&Upkeep::default().payload())).unwrap();
    let run = |it: Mutation| {
        enter(
            &store,
            Stamp::default().encode_batch(1, [it.encode_to_vec().into()]),
        )
    };
    let write = |sequence| Mutation {
        entity: Some(Box::new(EntityWrite {
            markers: vec!["b".into()],
            ..EntityWrite::default()
        })),
        ..with_request_id(1, put(7, sequence, "b\0k", b"v"))
    };
    let miss = OutcomeKind::Step(StepOutcome::Conflict { fence: 0 });
    assert_eq!(run(write(1)).kind, miss);

    let arrived = run(put(7, 2, "b", b"")).revision;
    assert!(store.find_marker(b"b", arrived).unwrap() && !store.find_marker(b"b", arrived - 1).unwrap());
    assert_eq!(run(write(1)).kind, miss, "a late copy");
    let applied = OutcomeKind::Applied {
        existed: false,
        previous: None,
    };
    assert_eq!(run(write(3)).kind, applied);

    run(delete(7, 4, "b"));
    assert_eq!(run(write(5)).kind, applied, "a replay needs no marker");
}

fn putting(key: Bytes, value: Bytes) -> Put {
    Put {
        key,
        value,
        ..Put::default()
    }
}

fn run(store: &ShardStore, sequence: u64, operation: Operation, entity: EntityWrite) -> OutcomeKind {
    let mutation = Mutation {
        entity: Some(Box::new(entity)),
        ..mutation(7, sequence, operation)
    };
    let encoded = [mutation.encode_to_vec().into()];
    enter(store, Stamp::default().encode_under(Rules::V8, 1, encoded)).kind
}

/// Commits the marker `b` with staged keys.
fn arrive(store: &ShardStore, sequence: u64, staged: StagedKeys) -> OutcomeKind {
    let act = Some(Act::Put(putting("b".into(), Bytes::new())));
    let commit = Commit {
        part: Part {
            reads: Vec::new(),
            writes: vec![Action { act }],
        },
        ..Commit::default()
    };
    let step = Step {
        id: TxnId {
            anchor: "b".into(),
            nonce: vec![0; 16].into(),
            ..TxnId::default()
        },
        key: "b".into(),
        gate: 0,
        kind: Some(StepKind::Commit(commit)),
    };
    let entity = EntityWrite {
        owner: "b".into(),
        staged: Some(staged),
        ..EntityWrite::default()
    };
    run(store, sequence, Operation::Step(step.into()), entity)
}

#[test]
fn staged_keys_arrive_whole_or_not_at_all_wherever_their_chunks_end() {
    for seed in 0..40_usize {
        let mut options = options();
        options.limits.key_bytes_max = 64;
        let store =
            ShardStore::create(Arc::new(SimDisk::new(1)), Path::new("/7"), identity(1), options).unwrap();
        apply(&store, 1, &[open_session(7)]);
        let (mut encoded, mut expected) = (Vec::new(), std::collections::BTreeMap::new());
        for number in 0..seed * 5 {
            let (key, value) = (
                format!("k{}", number * 7 % (seed + 3)),
                Bytes::from(number.to_string()),
            );
            let act = match (number + seed) % 4 {
                0 => {
                    expected.remove(&format!("b\0{key}"));
                    Act::Delete(Delete {
                        key: key.into(),
                        return_previous: false,
                    })
                }
                _ => {
                    expected.insert(format!("b\0{key}"), value.clone());
                    Act::Put(putting(key.into(), value))
                }
            };
            encoded.extend(Action { act: Some(act) }.encode_length_delimited_to_vec());
        }
        let mut staged = StagedKeys {
            prefix: "b\0nonce".into(),
            chunks: 0,
            tail: encoded.split_off(encoded.len() * 3 / 4).into(),
        };
        for chunk in encoded.chunks(seed + 1) {
            let put = putting(staged.key(staged.chunks), Bytes::copy_from_slice(chunk));
            staged.chunks += 1;
            run(
                &store,
                staged.chunks.into(),
                Operation::Put(put),
                EntityWrite::default(),
            );
        }
        if seed % 2 == 0 {
            checkpoint(&store);
        }
        let changed = |change: fn(&mut StagedKeys)| {
            let mut staged = staged.clone();
            change(&mut staged);
            staged
        };
        let invalid = OutcomeKind::Refused(Refusal::Invalid);
        assert_eq!(
            arrive(&store, 901, changed(|it| it.prefix = "c\0".into())),
            invalid
        );
        assert_eq!(
            arrive(
                &store,
                902,
                changed(|it| it.tail = [&it.tail[..], &[9]].concat().into())
            ),
            invalid
        );
        let expired = arrive(&store, 903, changed(|it| it.chunks += 1));
        assert_eq!(expired, OutcomeKind::Step(StepOutcome::Conflict { fence: 0 }));
        assert_eq!(pairs(&store), [], "seed {seed}");

        let before = store.revision();
        assert!(matches!(
            arrive(&store, 904, staged.clone()),
            OutcomeKind::Transacted { .. }
        ));
        expected.insert("b".to_owned(), Bytes::new());
        assert_eq!(
            (pairs(&store), store.revision()),
            (Vec::from_iter(expected), before + 1)
        );
        assert!(
            store
                .get_in_range(&staged.key(0), None)
                .unwrap()
                .unwrap()
                .pair
                .is_none()
        );
    }
}
