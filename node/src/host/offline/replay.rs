//! Brings the best stored replica of each group to the end of its log, through splits and merges.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use placement::{Lineage, Placement, ReplicaId, ShardId};
use raft::{Machine, StoredMembers};
use storage::disk::RealDisk;
use storage::shard::{Entry, Position, RowCache, ShardIdentity, ShardOptions, ShardStore};

use super::Doubt;
use super::directory::Directory;
use crate::machine::PlacementMachine;

const ROW_CACHE_BYTES: u64 = 256 << 20;

pub(super) struct Replay<'a> {
    pending: BTreeMap<ShardId, Vec<Candidate<'a>>>,
    options: ShardOptions,
    pub(super) placement: Option<Placement>,
    pub(super) stores: BTreeMap<ShardId, ShardStore>,
    /// The groups that forced recoveries replaced. They may have taken part in a merge that the survivor missed.
    pub(super) replaced: BTreeMap<(ShardId, Lineage), ShardStore>,
    pub(super) doubts: Vec<Doubt>,
    /// The groups whose acknowledged entries may all be on other hosts.
    pub(super) minorities: BTreeSet<ShardId>,
    /// The groups whose acknowledged entries may be in a damaged log.
    pub(super) damaged: BTreeSet<ShardId>,
    /// The shards of which only a replica was found that its host has fenced as superseded.
    pub(super) fenced: BTreeSet<ShardId>,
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
            replaced: BTreeMap::new(),
            doubts: Vec::new(),
            minorities: BTreeSet::new(),
            damaged: BTreeSet::new(),
            fenced: BTreeSet::new(),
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

    /// Damaged logs are read only if the intact ones may lack an acknowledged entry.
    fn load(&mut self, shard: ShardId) {
        let candidates = self.pending.remove(&shard).unwrap_or_default().into_iter();
        let (damaged, mut intact): (Vec<_>, Vec<_>) =
            candidates.partition(|it| it.directory.has_damaged_log(it.replica));
        if let Some(members) = self.load_newest(&mut intact) {
            self.load_replaced(shard, &intact, &members);
            let is_found = |voter: &&ReplicaId| intact.iter().any(|it| it.replica == **voter);
            let found = members.voters.iter().filter(is_found).count();
            // A later id may belong to a later membership, or to a forced recovery.
            let knows_all = damaged.iter().all(|it| Some(&it.replica) <= members.all.last());
            if 2 * found < members.voters.len() {
                self.minorities.insert(shard);
            } else if knows_all {
                self.load_replaced(shard, &damaged, &members);
                return;
            }
        }
        for candidate in damaged {
            self.damaged.insert(shard);
            self.try_load(candidate);
        }
    }

    /// Tries a group's replicas, the newest first, and removes those that fail.
    fn load_newest(&mut self, candidates: &mut Vec<Candidate<'a>>) -> Option<StoredMembers> {
        candidates.sort_by_cached_key(|candidate| candidate.directory.log(candidate.replica).rank());
        loop {
            if let Some(members) = self.try_load(*candidates.last()?) {
                return Some(members);
            }
            candidates.pop();
        }
    }

    /// Loads the earlier groups of a recovered shard, from the last candidate back. One intact replica stands for its
    /// group; a damaged one does not, since it may end anywhere.
    fn load_replaced(&mut self, shard: ShardId, candidates: &[Candidate<'a>], current: &StoredMembers) {
        let native = self
            .stores
            .get(&shard)
            .filter(|store| !store.limits().is_keyspace());
        if native.is_none_or(|store| lineage(store) == Lineage::of(0)) {
            return;
        }
        let mut seen = current.all.clone();
        for &from in candidates.iter().rev() {
            if !seen.contains(&from.replica)
                && let Some(members) = self.try_load(from)
                && !from.directory.has_damaged_log(from.replica)
            {
                seen.extend(members.all);
            }
        }
    }

    fn try_load(&mut self, from: Candidate<'a>) -> Option<StoredMembers> {
        let loaded = match from.shard.is_placement() {
            true => self.load_placement(from),
            false => self.load_shard(from),
        };
        let doubt = |cause| Doubt::Unusable(from.shard, from.directory.path.clone(), cause);
        loaded.map_err(|cause| self.doubts.push(doubt(cause))).ok()
    }

    fn load_placement(&mut self, from: Candidate<'a>) -> io::Result<StoredMembers> {
        let path = from.directory.fetch(from.shard, from.replica)?;
        let machine = PlacementMachine::open(Arc::new(RealDisk), &path).map_err(io::Error::other)?;
        let members = from.replay(machine.mark(), |at, command| {
            machine
                .apply(at, command, false)
                .map(drop)
                .map_err(io::Error::other)
        })?;
        let rank = |state: &Placement| (state.era(), state.applied_index());
        if self.placement.as_ref().map(rank) < Some(rank(&machine.state())) {
            self.placement = Some(machine.state().clone());
        }
        Ok(members)
    }

    fn load_shard(&mut self, from: Candidate<'a>) -> io::Result<StoredMembers> {
        let path = from.directory.fetch(from.shard, from.replica)?;
        let store = ShardStore::open(Arc::new(RealDisk), &path, &from.identity(), self.options.clone());
        let store = store.map_err(io::Error::other)?;
        // Damage must show while another replica can still be chosen.
        if store.is_unverified() {
            store.verify_base().map_err(io::Error::other)?;
        }
        let members = from.replay(store.mark(), |raft::Position { term, index }, command| {
            self.apply(&store, Position { term, index }, command)?;
            self.settle_heirs(&store, from)
        })?;
        let rank = |store: &ShardStore| store.applied().map(|at| (at.term, at.index));
        let older = if self.stores.get(&from.shard).map(rank) < Some(rank(&store)) {
            self.fenced.remove(&from.shard);
            self.fenced
                .extend(from.directory.has_superseded(from.replica).then_some(from.shard));
            self.stores.insert(from.shard, store)
        } else {
            Some(store)
        };
        if let Some(older) = older.filter(|it| !it.limits().is_keyspace()) {
            let group = (from.shard, lineage(&older));
            if group.1 < lineage(&self.stores[&from.shard])
                && self.replaced.get(&group).map(rank) < Some(rank(&older))
            {
                self.replaced.insert(group, older);
            }
        }
        Ok(members)
    }

    fn apply(&mut self, store: &ShardStore, at: Position, command: Option<&Bytes>) -> io::Result<()> {
        let entry = command.map(Entry::decode).transpose().map_err(io::Error::other)?;
        if let Some(absorb) = entry.as_ref().and_then(|entry| store.absorbs(entry)) {
            let shard = ShardId(absorb.shard);
            self.load(shard);
            let missing = || io::Error::other(format!("it absorbs shard {}, which is missing", absorb.shard));
            let replaced = self.replaced.get(&(shard, Lineage::of(absorb.shard_gen)));
            let absorbed = replaced.or(self.stores.get(&shard)).ok_or_else(missing)?;
            store.prepare_absorb_in_copy(&absorb, absorbed)?;
        }
        store
            .apply_entry(at, entry.as_ref(), false)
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

pub(super) fn lineage(store: &ShardStore) -> Lineage {
    Lineage::of(store.generation())
}

impl Candidate<'_> {
    fn replay(
        self,
        mark: Option<Bytes>,
        apply: impl FnMut(raft::Position, Option<&Bytes>) -> io::Result<()>,
    ) -> io::Result<StoredMembers> {
        let log = self.directory.log(self.replica);
        let is_damaged = self.directory.has_damaged_log(self.replica);
        let members = match is_damaged {
            true => log.salvage(mark, apply)?,
            false => log.replay(mark, apply)?,
        };
        // A new replica is empty, or far behind, until it has the entry that added it.
        match members.all.contains(&self.replica) {
            true => Ok(members),
            false if is_damaged => Err(io::Error::other("too little of its log is readable")),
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
