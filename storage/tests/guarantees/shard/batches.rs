//! An entry that carries many mutations does what as many entries do, and answers the same, wherever the values lie.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use storage::shard::command::{
    Act, Action, Compare, CompareAndSet, Delete, DeleteRange, Expectation, GrantLease, Mutation, Operand,
    Operation, Put, Relation, RevokeLease, Scan, Transaction,
};
use storage::shard::{Acted, Outcome, OutcomeKind, RowCache, ShardOptions, ShardStore};
use storage::sim_disk::SimDisk;

use super::support::*;

const PATH: &str = "/shard";
const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
/// Some are the beginning of others.
const VALUES: [&str; 4] = ["1", "2", "22", "2233333333"];

/// What a transaction may ask of a key's value.
type Condition = (&'static str, Relation, &'static str);

fn put_on(key: &'static str, value: &'static str, lease: u64) -> Put {
    Put {
        key: Bytes::from(key),
        value: Bytes::from(value),
        return_previous: true,
        lease,
        ..Default::default()
    }
}

fn remove(key: &'static str) -> Delete {
    Delete {
        key: Bytes::from(key),
        return_previous: true,
    }
}

fn swap(key: &'static str, expected: &'static str, value: &'static str) -> Operation {
    Operation::CompareAndSet(CompareAndSet {
        key: Bytes::from(key),
        expect: Some(Expectation::Value(Bytes::from(expected))),
        new_value: Bytes::from(value),
        lease: 0,
    })
}

fn grant(lease: u64) -> Operation {
    Operation::GrantLease(GrantLease {
        key: Bytes::from("a"),
        lease,
        ttl_ms: 100,
        on: None,
    })
}

fn revoke(lease: u64) -> Operation {
    let key = Bytes::from("a");
    Operation::RevokeLease(RevokeLease { key, lease })
}

fn scan(start: &'static str, limit: u32) -> Act {
    Act::Scan(Scan {
        start: Bytes::from(start),
        end: Bytes::new(),
        limit,
        revision: 0,
    })
}

fn delete_range(start: &'static str, end: &'static str) -> Act {
    Act::DeleteRange(DeleteRange {
        start: Bytes::from(start),
        end: Bytes::from(end),
    })
}

/// A transaction that does something if the condition holds.
fn transaction(condition: Option<Condition>, acts: Vec<Act>) -> Operation {
    let compare = |(key, relation, value): Condition| Compare {
        key: Bytes::from(key),
        relation: relation.into(),
        operand: Some(Operand::Value(Bytes::from(value))),
    };
    let action = |act| Action { act: Some(act) };
    Operation::Transaction(Transaction {
        compares: condition.into_iter().map(compare).collect(),
        then: acts.into_iter().map(action).collect(),
        otherwise: Vec::new(),
    })
}

/// Numbers the operations of one session, each of which says that those before it have been answered.
fn numbered(operations: &[Operation], before: u64) -> Vec<Mutation> {
    let number = |(sequence, operation): (u64, &Operation)| Mutation {
        low_water: sequence,
        ..mutation(1, sequence, operation.clone())
    };
    (before + 1..).zip(operations).map(number).collect()
}

fn acts() -> impl Strategy<Value = Act> {
    let key = || prop::sample::select(KEYS.to_vec());
    let value = prop::sample::select(VALUES.to_vec());
    prop_oneof![
        4 => (key(), 0..4_u32).prop_map(|(start, limit)| scan(start, limit)),
        1 => (key(), key()).prop_map(|(start, end)| delete_range(start, end)),
        1 => key().prop_map(|key| Act::Delete(remove(key))),
        1 => (key(), value, 0..3_u64).prop_map(|(key, value, lease)| Act::Put(put_on(key, value, lease))),
    ]
}

fn conditions() -> impl Strategy<Value = Condition> {
    let relations = [
        Relation::Equal,
        Relation::NotEqual,
        Relation::Greater,
        Relation::Less,
    ];
    (
        prop::sample::select(KEYS.to_vec()),
        prop::sample::select(relations.to_vec()),
        prop::sample::select(VALUES.to_vec()),
    )
}

fn operations() -> impl Strategy<Value = Operation> {
    let key = || prop::sample::select(KEYS.to_vec());
    let value = || prop::sample::select(VALUES.to_vec());
    let condition = prop::option::of(conditions());
    prop_oneof![
        6 => (key(), value(), 0..3_u64)
            .prop_map(|(key, value, lease)| Operation::Put(put_on(key, value, lease))),
        2 => key().prop_map(|key| Operation::Delete(remove(key))),
        1 => (key(), value(), value()).prop_map(|(key, expected, value)| swap(key, expected, value)),
        2 => (1..3_u64).prop_map(grant),
        2 => (1..3_u64).prop_map(revoke),
        5 => (condition, prop::collection::vec(acts(), 1..4))
            .prop_map(|(condition, acts)| transaction(condition, acts)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn a_batch_is_its_mutations_one_by_one(
        batches in prop::collection::vec(prop::collection::vec(operations(), 1..8), 1..8)
    ) {
        let together = create(Arc::new(SimDisk::new(1)), Path::new(PATH));
        // It never writes its values down.
        let one_by_one = create(Arc::new(SimDisk::new(2)), Path::new(PATH));
        let mut before = 0;
        for store in [&together, &one_by_one] {
            apply(store, 1, &[open_session(1)]);
        }
        for batch in &batches {
            let mutations = numbered(batch, before);
            before += mutations.len() as u64;
            let outcomes = apply(&together, 1, &mutations);
            for (outcome, mutation) in outcomes.into_iter().zip(mutations) {
                prop_assert_eq!(vec![outcome], apply(&one_by_one, 1, &[mutation]));
            }
            checkpoint(&together);
        }
        prop_assert_eq!(pairs(&together), pairs(&one_by_one));
    }
}

/// The keys that a scan gives.
fn scanned(outcome: &Outcome) -> Vec<Bytes> {
    let OutcomeKind::Transacted { acted, .. } = &outcome.kind else {
        panic!("{outcome:?}");
    };
    let pairs = acted.iter().flatten().flat_map(|acted| match acted {
        Acted::Scanned { pairs, .. } => &pairs[..],
        _ => &[],
    });
    pairs.map(|pair| pair.key.clone()).collect()
}

#[test]
fn a_scan_passes_over_what_a_lease_of_the_same_entry_took_along() {
    let store = create(Arc::new(SimDisk::new(1)), Path::new(PATH));
    let leased = Operation::Put(put_on("a", "1", 2));
    let plain = Operation::Put(put_on("b", "1", 0));
    apply(&store, 1, &[open_session(1)]);
    apply(&store, 1, &numbered(&[grant(2), leased, plain], 0));
    checkpoint(&store);
    let batch = [revoke(2), transaction(None, vec![scan("a", 1)])];
    let outcomes = apply(&store, 1, &numbered(&batch, 3));
    assert_eq!(scanned(&outcomes[1]), ["b"]);
}

/// Otherwise an entry could ask for more memory than a host has.
#[test]
fn no_more_is_read_than_is_compared_or_answered() {
    let row_cache = RowCache::new(1 << 20);
    let cached = ShardOptions {
        row_cache: row_cache.clone(),
        ..options()
    };
    let disk = Arc::new(SimDisk::new(1));
    let store = ShardStore::create(disk, Path::new(PATH), identity(1), cached).unwrap();
    let filled = KEYS.map(|key| Operation::Put(put_on(key, "1", 0)));
    apply(&store, 1, &[open_session(1)]);
    apply(&store, 1, &numbered(&filled, 0));
    checkpoint(&store);
    let reads = || row_cache.stats().hits + row_cache.stats().misses;
    let before = reads();
    let batch = [
        transaction(None, vec![delete_range("b", "e")]),
        transaction(Some(("f", Relation::Equal, "1")), vec![scan("a", 1)]),
        transaction(Some(("f", Relation::Less, "2")), vec![scan("c", 1)]),
    ];
    let outcomes = apply(&store, 1, &numbered(&batch, 6));
    assert_eq!(scanned(&outcomes[1]), ["a"]);
    assert_eq!(scanned(&outcomes[2]), ["e"]);
    assert_eq!(reads() - before, 3, "f once, a and e");
}
