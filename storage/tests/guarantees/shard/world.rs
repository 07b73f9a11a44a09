//! The fixture of the model tests: a shard with one client, and logs to replay after a crash.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use storage::shard::command::Operation;
use storage::shard::{Outcome, OutcomeKind, ShardStore};
use storage::sim_disk::SimDisk;

use super::support::{
    answered, apply, at, checkpoint, enter, mutation, open_session, pairs, reopen, simulated,
};

const PATH: &str = "/shard";

/// A shard with an open session, and a test's model of it.
pub(super) struct World<Model> {
    pub(super) disk: Arc<SimDisk>,
    pub(super) store: ShardStore,
    pub(super) sequence: u64,
    pub(super) stamped_ms: u64,
    pub(super) model: Model,
}

impl<Model: Default> World<Model> {
    pub(super) fn new() -> Self {
        let (disk, store) = simulated(PATH);
        apply(&store, 1, &[open_session(1)]);
        Self {
            disk,
            store,
            sequence: 0,
            stamped_ms: 1,
            model: Model::default(),
        }
    }

    /// Applies the session's next mutation.
    pub(super) fn execute(&mut self, operation: Operation) -> OutcomeKind {
        self.sequence += 1;
        let mutation = answered(mutation(1, self.sequence, operation));
        apply(&self.store, self.stamped_ms, &[mutation]).remove(0).kind
    }

    pub(super) fn restart(&mut self) {
        checkpoint(&self.store);
        self.store = reopen(self.disk.clone(), PATH.as_ref());
    }
}

/// A shard's entries by index.
#[derive(Default)]
pub(super) struct Log(BTreeMap<u64, Bytes>);

impl Log {
    /// Applies an entry and keeps it.
    pub(super) fn enter(&mut self, store: &ShardStore, payload: Bytes) -> Outcome {
        let outcome = enter(store, payload.clone());
        self.0.insert(store.applied().unwrap().index, payload);
        outcome
    }

    /// Applies the entries that `store` lacks, each after a call of `prepare`.
    pub(super) fn replay(&self, store: &ShardStore, prepare: impl Fn(&Bytes)) {
        let applied = store.applied().map_or(0, |applied| applied.index);
        for (index, payload) in self.0.range(applied + 1..) {
            prepare(payload);
            store.apply(at(*index), Some(payload)).unwrap();
        }
    }
}

/// Checks that the shards together hold the model's values of one byte, and nothing else.
pub(super) fn check_values<'a>(stores: impl Iterator<Item = &'a ShardStore>, model: &BTreeMap<&str, u8>) {
    let found: BTreeMap<String, Bytes> = stores.flat_map(pairs).collect();
    let expected = model.iter();
    let expected = expected.map(|(key, value)| ((*key).to_owned(), Bytes::from(vec![*value])));
    assert_eq!(found, expected.collect());
}
