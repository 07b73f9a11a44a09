//! A transaction does the same wherever the shard boundaries are.

use client::{
    Action, ActionResult, Compare, KeyRange, KeyValue, MutationError, Previous, Property, Relation,
    Transacted, Transaction,
};
use storage::seed::SplitMix64;

use crate::harness::Cluster;

const KEYS: [&str; 8] = ["1", "2", "A", "B", "C", "a", "b", "c"];

#[tokio::test(flavor = "multi_thread")]
async fn random_transactions_have_the_same_results_in_one_shard_and_in_many() {
    let (one, many) = tokio::join!(Cluster::start(1, 1), Cluster::start(1, 8));
    let (whole, divided) = (one.client().await, many.client().await);
    let mut random = SplitMix64::new(1);
    for _ in 0..200 {
        let mut transaction = Transaction::new()
            .when(compare(&mut random))
            .otherwise(action(&mut random));
        for _ in 0..=random.below(4) {
            transaction = transaction.then(action(&mut random));
        }
        let (expected, found) = tokio::join!(
            whole.transact(transaction.clone()),
            divided.transact(transaction.clone())
        );
        assert_eq!(
            without_revisions(found),
            without_revisions(expected),
            "{transaction:?}"
        );
    }
}

fn key(random: &mut SplitMix64) -> &'static str {
    KEYS[random.below(KEYS.len() as u64) as usize]
}

fn compare(random: &mut SplitMix64) -> Compare {
    let relations = [
        Relation::Equal,
        Relation::NotEqual,
        Relation::Greater,
        Relation::Less,
    ];
    let property = match random.below(3) {
        0 => Property::Value(key(random).into()),
        1 => Property::Version(random.below(3)),
        _ => Property::Exists(random.one_in(2)),
    };
    Compare::new(key(random), relations[random.below(4) as usize], property)
}

fn action(random: &mut SplitMix64) -> Action {
    let range = match random.below(4) {
        0 => KeyRange::of(key(random)..),
        1 => KeyRange::of(..key(random)),
        _ => KeyRange::of(key(random)..=key(random)),
    };
    match random.below(12) {
        0 => Action::delete_range(range),
        1 => Action::delete_with(key(random), Previous::Value),
        2..4 => Action::get(key(random)),
        4..7 => Action::scan(range, random.below(4) as u32),
        _ => Action::put_with(key(random), key(random), Previous::Value),
    }
}

/// `None`: it was invalid.
fn without_revisions(done: Result<Transacted, MutationError>) -> Option<(bool, Vec<ActionResult>)> {
    if matches!(done, Err(MutationError::Invalid { .. })) {
        return None;
    }
    let Transacted {
        succeeded, results, ..
    } = done.unwrap();
    let mut results = results.unwrap();
    for result in &mut results {
        let pairs: &mut [KeyValue] = match result {
            ActionResult::Changed { previous: pair, .. } | ActionResult::Read(pair) => pair.as_mut_slice(),
            ActionResult::Scanned { pairs, .. } => pairs,
            ActionResult::RangeDeleted { .. } => &mut [],
        };
        pairs
            .iter_mut()
            .for_each(|pair| (pair.create_revision, pair.mod_revision) = (0, 0));
    }
    Some((succeeded, results))
}
