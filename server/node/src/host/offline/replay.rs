//! Brings the best stored replica of each group to the end of its log, through splits and merges.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use placement::{Placement, ReplicaId, ShardId};
use raft::{Machine, StoredMembers};
use storage::disk::RealDisk;
use storage::shard::{Position, RowCache, ShardIdentity, ShardOptions, ShardStore, keyspace};

use super::Doubt;
use super::directory::Directory;
use crate::machine::PlacementMachine;

const ROW_CACHE_BYTES: u64 = 256 << 20;

pub(super) struct Replay<'a> {
    pending: BTreeMap<ShardId, Vec<Candidate<'a>>>,
    options: ShardOptions,
    pub(super) placement: Option<Placement>,
    pub(super) stores: BTreeMap<ShardId, ShardStore>,
    pub(super) doubts: Vec<Doubt>,
    /// The groups whose acknowledged entries may all be on other hosts.
    pub(super) minorities: BTreeSet<ShardId>,
}

#[derive(Clone, Copy)]
struct Candidate<'a> {
    directory: &'a Directory,
    shard: ShardId,
    replica: ReplicaId,
}

impl<'a> Replay<'a> {
    pub(super) fn run(directories: &'a [Directory]) -> Self {
        let mut replay = Self {
            pending: BTreeMap::new(),
            options: ShardOptions {
                row_cache: RowCache::new(ROW_CACHE_BYTES),
                ..ShardOptions::default()
            },
            placement: None,
            stores: BTreeMap::new(),
            doubts: Vec::new(),
            minorities: BTreeSet::new(),
        };
        for directory in directories {
            for &(shard, replica) in &directory.replicas {
                let candidate = Candidate {
                    directory,
                    shard,
                    replica,
                };
                replay.pending.entry(shard).or_default().push(candidate);
            }
        }
        // In order of id, so that a shard comes after the one that it is split off.
        while let Some(&shard) = replay.pending.keys().next() {
            replay.load(shard);
        }
        replay
    }

    /// Tries a group's replicas, the newest first.
    fn load(&mut self, shard: ShardId) {
        let mut candidates = self.pending.remove(&shard).unwrap_or_default();
        candidates.sort_by_cached_key(|candidate| candidate.directory.log(candidate.replica).rank());
        while let Some(&best) = candidates.last() {
            let loaded = match shard.is_placement() {
                true => self.load_placement(best),
                false => self.load_shard(best),
            };
            match loaded {
                Ok(StoredMembers { voters, .. }) => {
                    let is_here = |voter: &&ReplicaId| {
                        candidates
                            .iter()
                            .any(|it| it.replica == **voter && !it.directory.has_damaged_log(it.replica))
                    };
                    if 2 * voters.iter().filter(is_here).count() < voters.len() {
                        self.minorities.insert(shard);
                    }
                    return;
                }
                Err(cause) => self
                    .doubts
                    .push(Doubt::Unusable(shard, best.directory.path.clone(), cause)),
            }
            candidates.pop();
        }
    }

    fn load_placement(&mut self, from: Candidate<'a>) -> io::Result<StoredMembers> {
        let path = from.directory.fetch(from.shard, from.replica)?;
        let machine = PlacementMachine::open(Arc::new(RealDisk), &path).map_err(io::Error::other)?;
        let members = from.replay(machine.mark(), |at, command| {
            machine.apply_unheard(at, command).map_err(io::Error::other)
        })?;
        self.placement = Some(machine.state().clone());
        Ok(members)
    }

    fn load_shard(&mut self, from: Candidate<'a>) -> io::Result<StoredMembers> {
        let path = from.directory.fetch(from.shard, from.replica)?;
        let store = ShardStore::open(Arc::new(RealDisk), &path, &from.identity(), self.options.clone());
        let store = store.map_err(io::Error::other)?;
        let members = from.replay(store.mark(), |raft::Position { term, index }, command| {
            self.apply(&store, Position { term, index }, command)?;
            self.settle_heirs(&store, from)
        })?;
        self.stores.insert(from.shard, store);
        Ok(members)
    }

    fn apply(&mut self, store: &ShardStore, at: Position, command: Option<&Bytes>) -> io::Result<()> {
        if let Some(entry) = command.filter(|command| keyspace::is_entry(command)) {
            return store.replay_commands(at, entry).map_err(io::Error::other);
        }
        if let Some(absorb) = command.and_then(|command| store.absorbs(command)) {
            self.load(ShardId(absorb.shard));
            let missing = || io::Error::other(format!("it absorbs shard {}, which is missing", absorb.shard));
            let absorbed = self.stores.get(&ShardId(absorb.shard)).ok_or_else(missing)?;
            // A merge starts from a checkpoint. The copy is never opened again, so it needs no mark.
            let capture = store.capture(Bytes::new()).map_err(io::Error::other)?;
            capture.write().map_err(io::Error::other)?;
            store
                .prepare_absorb(&absorb, absorbed)
                .map_err(io::Error::other)?;
        }
        store
            .apply_unheard(at, command)
            .map(drop)
            .map_err(io::Error::other)
    }

    /// Writes the upper half of a split, if the host had not done so yet.
    fn settle_heirs(&mut self, store: &ShardStore, parent: Candidate<'a>) -> io::Result<()> {
        let directory = parent.directory;
        for heir in store.heirs() {
            let (shard, replica) = (ShardId(heir.shard_id), ReplicaId(heir.replica_id));
            let was_made = directory.replicas.contains(&(shard, replica))
                || directory.orders.tombstones.contains(&replica.0);
            if !was_made && !self.stores.contains_key(&shard) {
                let (path, options) = (directory.copy.replica(shard, replica), &self.options);
                heir.write(
                    &RealDisk,
                    &path,
                    &parent.identity(),
                    options.cache_bytes,
                    &options.failpoints,
                )
                .map_err(io::Error::other)?;
                self.pending.entry(shard).or_default().push(Candidate {
                    directory,
                    shard,
                    replica,
                });
            }
            heir.renounce();
        }
        Ok(())
    }
}

impl Candidate<'_> {
    fn replay(
        self,
        mark: Option<Bytes>,
        apply: impl FnMut(raft::Position, Option<&Bytes>) -> io::Result<()>,
    ) -> io::Result<StoredMembers> {
        if self.directory.has_damaged_log(self.replica) {
            return Err(io::Error::other("its log is damaged"));
        }
        let members = self.directory.log(self.replica).replay(mark, apply)?;
        // A new replica is empty, or far behind, until it has the entry that added it.
        match members.all.contains(&self.replica) {
            true => Ok(members),
            false => Err(io::Error::other("it was joining or leaving its group")),
        }
    }

    fn identity(self) -> ShardIdentity {
        ShardIdentity {
            cluster_id: self.directory.cluster_id.clone(),
            shard_id: self.shard.0,
            replica_id: self.replica.0,
            start: Bytes::new(),
            end: None,
            r#gen: 0,
        }
    }
}
