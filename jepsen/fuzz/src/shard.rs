//! A shard on a simulated disk, and a workload with every kind of log payload.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use storage::shard::command::*;
use storage::shard::{
    Absorb, ChangeQuery, Freeze, LeaseAge, MergeStep, Position, ShardIdentity, ShardOptions, ShardStore,
    Split, Successor, Thaw, Upkeep,
};
use storage::sim_disk::SimDisk;

/// The shard's file.
pub const PATH: &str = "/shard";
/// In a list of log payloads, stands for a checkpoint.
pub const CHECKPOINT: Bytes = Bytes::new();

/// A message with these fields, and defaults in the others.
macro_rules! message {
    ($name:ident $(, $field:ident: $value:expr)*) => {
        $name { $($field: $value,)* ..Default::default() }
    };
}

fn identity() -> ShardIdentity {
    ShardIdentity {
        cluster_id: "c".into(),
        shard_id: 1,
        replica_id: 1,
        start: "a".into(),
        end: Some("x".into()),
        r#gen: 1,
    }
}

/// Limits that a short input can reach.
fn options() -> ShardOptions {
    let mut options = ShardOptions::default();
    options.sweep.rows_min = 8;
    let limits = &mut options.limits;
    (limits.key_bytes_max, limits.value_bytes_max) = (32, 64);
    (limits.sessions_max, limits.outcomes_max) = (2, 4);
    (limits.leases_max, limits.lease_keys_max) = (2, 2);
    (limits.transaction_pairs_max, limits.transaction_bytes_max) = (3, 64);
    options
}

/// Creates an empty shard.
pub fn create(disk: &SimDisk) -> ShardStore {
    ShardStore::create(Arc::new(disk.clone()), Path::new(PATH), identity(), options()).unwrap()
}

/// Opens the shard, unless its file is rejected.
pub fn open(disk: &SimDisk) -> Option<ShardStore> {
    ShardStore::open(Arc::new(disk.clone()), Path::new(PATH), &identity(), options()).ok()
}

/// Applies payloads up to the first that is rejected. A batch of mutations must never be.
pub fn apply(store: &ShardStore, payloads: &[Bytes]) -> Option<()> {
    for payload in payloads {
        if *payload == CHECKPOINT {
            store.heirs().iter().for_each(|heir| heir.renounce());
            store.capture("mark".into()).unwrap().write().unwrap();
            continue;
        }
        let (term, index) = store.applied().map_or((1, 1), |at| (at.term, at.index + 1));
        let outcomes = store.apply(Position { term, index }, Some(payload));
        match encoded_mutations(payload).map_or(0, |mutations| mutations.len()) {
            0 => drop(outcomes.ok()?),
            count => assert_eq!(outcomes.unwrap().len(), count),
        }
    }
    Some(())
}

/// Reads a shard in every way. Whatever was accepted must be readable.
pub fn read(store: &ShardStore) {
    let all = usize::MAX;
    let pairs = store.scan(b"", None, all, all).unwrap().pairs;
    assert_eq!(pairs.len() as u64, store.stats().keys);
    for pair in pairs {
        store.history(&pair.key, None, all, all).unwrap();
        store.lease(pair.lease, &pair.key, all);
    }
    let after = store.oldest_revision(b"", None);
    let _ = store.scan_at(b"", None, all, all, after);
    store
        .changes(ChangeQuery {
            after,
            start: b"",
            end: None,
            rows_max: all,
            bytes_max: all,
        })
        .unwrap();
    let _ = store.take_scrub().map(|point| store.scrub(&point));
    store.middle_key();
}

/// Every client operation, in one session. It leaves blocks of one row and of several.
pub fn mutations(session: u64) -> Vec<Bytes> {
    let mut sequences = 0..;
    let mut batch = |operations: Vec<Operation>| {
        let mutations = operations.into_iter().zip(&mut sequences).map(|(operation, sequence)| {
            message!(Mutation, session: session, sequence: sequence, operation: Some(operation))
        });
        encode_batch(session, mutations.map(|mutation| mutation.encode_to_vec().into()))
    };
    let run = message!(KeyRun, start: "b".into(), end: "p".into());
    let expect = Some(Expectation::Value("v".into()));
    vec![
        batch(vec![
            Operation::OpenSession(OpenSession::default()),
            Operation::GrantLease(message!(GrantLease, key: "b".into(), lease: 1, ttl_ms: 9, on: Some(run))),
            Operation::Put(put("b", 1)),
        ]),
        CHECKPOINT,
        batch(vec![
            Operation::GrantLease(message!(GrantLease, key: "q".into(), lease: 2, ttl_ms: 9)),
            Operation::Put(put("q", 2)),
            Operation::Put(put("e, longer than an inline key", 0)),
            Operation::Put(put("c", 0)),
            Operation::CompareAndSet(message!(CompareAndSet, key: "c".into(), expect: expect)),
        ]),
        batch(vec![Operation::Transaction(transaction())]),
        batch(vec![
            Operation::KeepLease(message!(KeepLease, key: "b".into(), lease: 1, until: Some("d".into()))),
            Operation::RevokeLease(message!(RevokeLease, key: "q".into(), lease: 2)),
            Operation::Delete(message!(Delete, key: "d".into())),
            Operation::Compact(message!(Compact, key: "b".into(), revision: 5)),
            Operation::SkipRevisions(message!(Compact, key: "b".into(), revision: 300)),
        ]),
    ]
}

/// Every payload that hosts propose themselves.
pub fn commands() -> Vec<Bytes> {
    let successors = vec![message!(Successor, of: 1, replica: 2)];
    vec![
        encode_merge_step(3, MergeStep::Freeze(message!(Freeze, r#gen: 1))),
        encode_merge_step(3, MergeStep::Thaw(message!(Thaw, r#gen: 1))),
        encode_merge_step(
            3,
            MergeStep::Absorb(message!(Absorb, r#gen: 1, shard: 2, shard_gen: 2)),
        ),
        encode_split(
            4,
            message!(Split, r#gen: 3, key: "m".into(), shard: 2, successors: successors),
        ),
        encode_new_group(message!(NewGroup, stamped_ms: 5, r#gen: 5, revisions_skipped: 9)),
        message!(Upkeep, ages: vec![message!(LeaseAge, id: 1, renewals: 2, age_ms: 3)]).payload(),
        encode_ended_leases(6, vec![message!(EndedLease, id: 1, renewals: 2)]),
        encode_scrub(7, 1),
    ]
}

fn put(key: &'static str, lease: u64) -> Put {
    message!(Put, key: key.into(), value: "v".into(), lease: lease, return_previous: true)
}

fn transaction() -> Transaction {
    let operands = [Operand::Value("v".into()), Operand::Lease(1)];
    let compares = operands.map(|operand| message!(Compare, key: "b".into(), operand: Some(operand)));
    let acts = [
        Act::Put(put("d", 1)),
        Act::Delete(message!(Delete, key: "c".into(), return_previous: true)),
        Act::Get(message!(Get, key: "d".into())),
        Act::Scan(message!(Scan, start: "a".into(), end: "w".into(), limit: 2)),
        Act::DeleteRange(message!(DeleteRange, start: "e".into(), end: "g".into())),
    ];
    let then = acts.map(|act| message!(Action, act: Some(act)));
    message!(Transaction, compares: compares.into(), otherwise: then[..2].into(), then: then.into())
}
