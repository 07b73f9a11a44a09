//! A host's part in the forced recovery of a shard that lost its majority.
//!
//! Fencing takes a replica out of its group for good: first it is stopped, then what it has is made durable, and last
//! the fence is written down. Whoever reads of the fence therefore reads of the log's true end, and a crash before it
//! leaves the replica as it was. A fenced replica is never opened; only a tombstone ends the fence.
//!
//! Reopening makes another replica of what the fenced one has (see [`raft::Succession`]), under its own name last.

use std::sync::Arc;

use bytes::Bytes;
use godwit_control::proto::{FencedReplica, ReopenReplicaOrder};
use placement::{ReplicaId, ShardId};
use raft::{ConfStamp, MachineFault, Succession};
use storage::shard::{NewGroup, ShardStore, encode_new_group};

use super::{ReplicaError, Replicas};
use crate::host::{FencedBy, FolderError};
use crate::machine::feed::Feed;
use crate::sync;

/// Revisions that a recovered shard leaves out: more than the lost replicas can have given out unseen.
const REVISIONS_SKIPPED: u64 = 1_000_000_000;

/// Why a recovery's order is not carried out.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecoverError {
    #[error(transparent)]
    Replica(#[from] ReplicaError),
    #[error("the placement group is not recovered by its own orders")]
    PlacementGroup,
    #[error("replica {0} is fenced for recovery {1}, which came later")]
    FencedLater(ReplicaId, u64),
    #[error("replica {0} is not fenced for recovery {1}")]
    NotFenced(ReplicaId, u64),
    #[error("replica {0} has failed a read, and may yet be reopened")]
    Awaited(ReplicaId),
    #[error("replica {0} of the shard is open here")]
    InTheWay(ReplicaId),
    #[error(transparent)]
    Copy(#[from] storage::shard::SurvivorError),
    #[error(transparent)]
    Succession(#[from] raft::SuccessionError),
    #[error(transparent)]
    Checkpoint(#[from] MachineFault),
    #[error("the log of replica {0} cannot be made durable: {1}")]
    Log(ReplicaId, std::io::Error),
}

impl From<FolderError> for RecoverError {
    fn from(error: FolderError) -> Self {
        Self::Replica(error.into())
    }
}

impl Replicas {
    /// What a replica was fenced for.
    pub(super) fn fenced_by(&self, replica: ReplicaId) -> Option<FencedBy> {
        let orders = sync::lock(&self.shared.orders);
        orders.fenced.get(&replica.0).copied()
    }

    /// The replicas that are fenced here, and where their logs end. One whose log cannot be read is left out: it is no
    /// survivor.
    pub(crate) fn fenced_replicas(&self) -> Vec<FencedReplica> {
        let fenced = sync::lock(&self.shared.orders).fenced.clone();
        let kept = self.unknown_keyspaces();
        let view = |(replica, by): (u64, FencedBy)| {
            let end = self.host.raft()?.log_end(ReplicaId(replica));
            let end = end
                .inspect_err(
                    |error| tracing::error!(replica, %error, "a fenced replica's log cannot be read"),
                )
                .ok()?
                .unwrap_or_default();
            Some(FencedReplica {
                shard_id: by.shard,
                replica_id: replica,
                migration: by.migration,
                last_term: end.term,
                last_leader: end.leader,
                last_index: end.index,
            })
        };
        fenced
            .into_iter()
            .filter(|(_, by)| kept.iter().all(|(shard, _)| shard.0 != by.shard))
            .filter_map(view)
            .collect()
    }

    /// Takes a replica out of its group for good. Where there is nothing of it, a tombstone sees to it that nothing
    /// comes. One that has failed a read may be the best survivor, so the order is refused for a while.
    pub(crate) async fn fence_replica(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        migration: u64,
    ) -> Result<(), RecoverError> {
        if shard == ShardId::PLACEMENT {
            return Err(RecoverError::PlacementGroup);
        }
        let _changing = self.shared.changing.lock().await;
        if self.has_tombstone(replica) {
            return Ok(());
        }
        match self.fenced_by(replica) {
            Some(by) if by.migration > migration => {
                return Err(RecoverError::FencedLater(replica, by.migration));
            }
            Some(by) if by.migration == migration => return Ok(()),
            _ => {}
        }
        self.stop_if_read_failed(shard).await;
        if self.keeps_recovery_waiting(replica) {
            return Err(RecoverError::Awaited(replica));
        }
        if self.is_set_aside(replica) || !self.host.folder().replicas()?.contains(&(shard, replica)) {
            self.write_tombstone(replica)?;
            return Ok(self.delete_replica(shard, replica).await?);
        }
        self.stop_replica(shard, replica).await?;
        self.write_fence(
            replica,
            FencedBy {
                migration,
                ..FencedBy::roster(shard)
            },
        )?;
        tracing::warn!(%shard, %replica, migration, "a replica is fenced for a forced recovery");
        Ok(())
    }

    /// Stops a replica, and makes durable what its log has.
    pub(super) async fn stop_replica(&self, shard: ShardId, replica: ReplicaId) -> Result<(), RecoverError> {
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        self.close_replica(shard, replica).await;
        let flushed = raft.flush_log(replica).await;
        flushed.map_err(|error| RecoverError::Log(replica, error))
    }

    /// Returns whether the replica was running.
    pub(super) async fn close_replica(&self, shard: ShardId, replica: ReplicaId) -> bool {
        let runs = |raft: &&raft::RaftHost| raft.group(shard).is_some_and(|open| open.replica() == replica);
        let Some(raft) = self.host.raft().filter(runs) else {
            return false;
        };
        self.host.locked_shards_mut().remove(&shard);
        self.host.neighbours().go(shard);
        if let Some(profiler) = self.host.profiler() {
            profiler.retire(shard);
        }
        raft.close_group(shard).await;
        true
    }

    pub(super) fn write_fence(&self, replica: ReplicaId, by: FencedBy) -> Result<(), FolderError> {
        if by.is_kept {
            let file = self.host.replica_file(ShardId(by.shard), replica);
            tracing::warn!(file = %file.display(), "the cluster does not know this keyspace; it is stopped and kept");
        }
        let mut orders = sync::lock(&self.shared.orders);
        let mut changed = orders.clone();
        changed.fenced.insert(replica.0, by);
        self.host.folder().write_orders(&changed)?;
        *orders = changed;
        Ok(())
    }

    /// Opens a fenced replica's data as a group of one, or finds it open already.
    pub(crate) async fn reopen_replica(
        &self,
        order: &ReopenReplicaOrder,
        controller_term: u64,
    ) -> Result<(), RecoverError> {
        let shard = ShardId(order.shard_id);
        let (from, to) = (ReplicaId(order.from_replica), ReplicaId(order.replica_id));
        let _changing = self.shared.changing.lock().await;
        if self.has_tombstone(to) {
            return Err(ReplicaError::Destroyed(to).into());
        }
        if self.fenced_by(to).is_some() {
            return Err(ReplicaError::Fenced(to).into());
        }
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        match raft.group(shard).map(|open| open.replica()) {
            Some(open) if open == to => return Ok(()),
            Some(open) => return Err(RecoverError::InTheWay(open)),
            None => {}
        }
        if !self.host.folder().replicas()?.contains(&(shard, to)) {
            if self.fenced_by(from).map(|by| by.migration) != Some(order.migration) {
                return Err(RecoverError::NotFenced(from, order.migration));
            }
            let begun = self.begin_anew(order, controller_term).await;
            begun.inspect_err(
                |error| tracing::error!(%shard, %error, "cannot recover the shard from this host"),
            )?;
        }
        Ok(self.open_shard(shard, to).await?)
    }

    async fn begin_anew(&self, order: &ReopenReplicaOrder, controller_term: u64) -> Result<(), RecoverError> {
        let shard = ShardId(order.shard_id);
        let (from, to) = (ReplicaId(order.from_replica), ReplicaId(order.replica_id));
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        let store = self.copy_survivor(shard, from, to).await?;
        let command = encode_new_group(NewGroup {
            stamped_ms: self.host.now_ms(),
            r#gen: order.r#gen,
            revisions_skipped: REVISIONS_SKIPPED,
        });
        let succession = Succession {
            from,
            to,
            term: order.raft_term,
            stamp: ConfStamp {
                conf_ver: order.conf_ver,
                migration: order.migration,
                controller_term,
            },
            machine: Arc::new(self.machine(&store, Feed::new(store.revision())).of_copy()),
            command,
        };
        let mark = raft.succeed(succession).await?;
        if let Some(end) = &order.end {
            store.truncate_survivor(end);
        }
        self.write_down(shard, from, store, mark).await?;
        self.pass_failpoint(
            storage::failpoint!(self.host.failpoints(), "replica.reopen.before_rename"),
            shard,
            to,
        )?;
        self.make_over(shard, from, to).await?;
        tracing::warn!(%shard, %from, %to, "a shard goes on from this host alone");
        Ok(())
    }

    async fn copy_survivor(
        &self,
        shard: ShardId,
        from: ReplicaId,
        to: ReplicaId,
    ) -> Result<ShardStore, RecoverError> {
        let disk = self.host.disk();
        let identity = self.shard_identity(shard, from)?;
        let (old, new) = (
            self.host.replica_file(shard, from),
            self.host.replica_file(shard, to),
        );
        let options = self.shard_options();
        let copying = move || ShardStore::copy_survivor(disk, &identity, &old, &new, options);
        Ok(self.host.blocking(copying).await?)
    }

    /// Makes durable what a survivor has come to. If its log split the shard, its part of the new shard comes first.
    async fn write_down(
        &self,
        shard: ShardId,
        from: ReplicaId,
        store: ShardStore,
        mark: Bytes,
    ) -> Result<(), RecoverError> {
        let (this, identity) = (self.clone(), self.shard_identity(shard, from)?);
        let writing = move || {
            let mut made = Vec::new();
            for heir in store.heirs() {
                made.extend(this.settle_heir(&*this.host.disk(), &heir, &identity)?);
                // It is opened from its file, later.
                heir.renounce();
            }
            let failed = |error: &dyn std::fmt::Display| MachineFault::Storage(error.to_string());
            let capture = store.capture(mark).map_err(|e| failed(&e))?;
            capture.write().map_err(|e| failed(&e))?;
            Ok::<_, RecoverError>(made)
        };
        for (shard, replica) in self.host.blocking(writing).await? {
            self.open_shard(shard, replica).await?;
        }
        Ok(())
    }

    async fn make_over(&self, shard: ShardId, from: ReplicaId, to: ReplicaId) -> Result<(), RecoverError> {
        let disk = self.host.disk();
        let (survivor, replica) = (self.shard_identity(shard, from)?, self.shard_identity(shard, to)?);
        let (path, options) = (self.host.replica_file(shard, to), self.shard_options());
        let naming = move || ShardStore::make_over(&*disk, &survivor, &replica, &path, &options);
        Ok(self.host.blocking(naming).await?)
    }
}
