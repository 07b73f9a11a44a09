//! One replica of each shard on a simulated disk.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use prost::Message;
use storage::failpoint::HostFailpoints;
use storage::shard::command::{KeyRun, Mutation, OpenSession, Operation};
use storage::shard::{
    Absorb, Freeze, MergeStep, Outcome, OutcomeKind, Position, ShardIdentity, ShardOptions, ShardStore,
    Split, Successor, Thaw, encode_merge_step, encode_split, encode_step_batch,
};
use storage::sim_disk::SimDisk;

pub(super) struct Shards {
    disk: Arc<SimDisk>,
    /// In key order.
    pub(super) stores: Vec<ShardStore>,
    newest_id: u64,
}

impl Shards {
    /// One shard, with the session that all its descendants inherit.
    pub(super) fn new(seed: u64) -> anyhow::Result<Self> {
        let disk = Arc::new(SimDisk::new(seed));
        let store = ShardStore::create(disk.clone(), &path(1), identity(1), ShardOptions::default())?;
        mutate(&store, 0, Operation::OpenSession(OpenSession {}))?;
        Ok(Self {
            disk,
            stores: vec![store],
            newest_id: 1,
        })
    }

    pub(super) fn of(&self, key: &[u8]) -> &ShardStore {
        &self.stores[self.position(key)]
    }

    pub(super) fn position(&self, key: &[u8]) -> usize {
        self.stores.partition_point(|store| *store.range().start <= *key) - 1
    }

    /// The span's piece in each shard.
    pub(super) fn pieces(&self, span: &KeyRun) -> Vec<KeyRun> {
        self.stores
            .iter()
            .filter_map(|store| range_of(store).intersection(span))
            .collect()
    }

    pub(super) fn frozen(&self) -> Option<usize> {
        self.stores.iter().position(ShardStore::is_frozen)
    }

    /// False if the shard refuses.
    pub(super) fn split(&mut self, key: Bytes) -> anyhow::Result<bool> {
        self.newest_id += 1;
        let (at, id) = (self.position(&key), self.newest_id);
        let store = &self.stores[at];
        let successors = vec![Successor {
            of: store.shard_id(),
            replica: id,
        }];
        let split = Split {
            r#gen: store.generation(),
            key,
            shard: id,
            successors,
            mark: Bytes::new(),
        };
        apply(store, &encode_split(0, split))?;
        let Some(heir) = store.heirs().pop() else {
            return Ok(false);
        };
        heir.write(
            &*self.disk,
            &path(id),
            &identity(id),
            1 << 20,
            &HostFailpoints::disarmed(),
        )?;
        let upper = ShardStore::open_heir(
            self.disk.clone(),
            &path(id),
            &identity(id),
            ShardOptions::default(),
            &heir,
        )?;
        self.stores.insert(at + 1, upper);
        Ok(true)
    }

    pub(super) fn freeze(&self, at: usize) -> anyhow::Result<()> {
        merge_step(
            &self.stores[at],
            MergeStep::Freeze(Freeze {
                r#gen: self.stores[at].generation(),
            }),
        )
    }

    pub(super) fn thaw(&self, at: usize) -> anyhow::Result<()> {
        merge_step(
            &self.stores[at],
            MergeStep::Thaw(Thaw {
                r#gen: self.stores[at].generation() - 1,
            }),
        )
    }

    pub(super) fn absorb(&mut self, at: usize) -> anyhow::Result<()> {
        let (upper, lower) = (self.stores.remove(at), &self.stores[at - 1]);
        let absorb = Absorb {
            r#gen: lower.generation(),
            shard: upper.shard_id(),
            shard_gen: upper.generation(),
        };
        lower.capture(Bytes::new())?.write()?;
        lower.prepare_absorb(&absorb, &upper)?;
        merge_step(lower, MergeStep::Absorb(absorb))
    }

    pub(super) fn restart(&mut self, at: usize) -> anyhow::Result<()> {
        let store = self.stores.remove(at);
        store.capture(Bytes::new())?.write()?;
        let (id, hash) = (store.shard_id(), store.state_hash());
        drop(store);
        let store = ShardStore::open(
            self.disk.clone(),
            &path(id),
            &identity(id),
            ShardOptions::default(),
        )?;
        ensure!(
            store.state_hash() == hash,
            "shard {id} has another state after a restart"
        );
        self.stores.insert(at, store);
        Ok(())
    }
}

pub(super) fn range_of(store: &ShardStore) -> KeyRun {
    let range = store.range();
    KeyRun {
        start: range.start,
        end: range.end.unwrap_or_default(),
    }
}

/// Without a range version, so a late copy gets further than it would in a cluster.
pub(super) fn mutate(store: &ShardStore, sequence: u64, operation: Operation) -> anyhow::Result<Outcome> {
    let mutation = Mutation {
        session: 1,
        sequence,
        operation: Some(operation),
        ..Mutation::default()
    };
    apply(store, &encode_step_batch(0, [mutation.encode_to_vec().into()]))
}

pub(super) fn apply(store: &ShardStore, payload: &Bytes) -> anyhow::Result<Outcome> {
    let index = store.applied().map_or(0, |at| at.index) + 1;
    store
        .apply(Position { term: 1, index }, Some(payload))?
        .pop()
        .context("an entry has no outcome")
}

fn merge_step(store: &ShardStore, step: MergeStep) -> anyhow::Result<()> {
    let outcome = apply(store, &encode_merge_step(0, step))?;
    ensure!(
        outcome.kind == OutcomeKind::MergeStep,
        "a merge step came to {outcome:?}"
    );
    Ok(())
}

fn path(id: u64) -> PathBuf {
    format!("/{id}").into()
}

fn identity(id: u64) -> ShardIdentity {
    ShardIdentity {
        cluster_id: "search".to_owned(),
        shard_id: id,
        replica_id: id,
        start: Bytes::new(),
        end: None,
        r#gen: 1,
    }
}
