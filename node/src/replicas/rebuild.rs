//! Rebuilding the placement group from this host's replica. The other hosts follow by `fencing`.
//!
//! The commit point is the new replica's file. Before it, a failure or a crash leaves the old replica as it was.

use std::sync::Arc;

use placement::{Command, Era, Placement, Rebuild, ReplicaId, ShardId};
use raft::{ConfStamp, MachineFault, Succession};

use super::{RecoverError, ReplicaError, Replicas};
use crate::host::FolderError;
use crate::machine::PlacementMachine;
use crate::sync;

/// More elections than the lost majority can have held unseen.
const TERMS_SKIPPED: u64 = 1_000_000;

impl Replicas {
    /// The state after the replica's whole log. One that restarted without a quorum has applied only its checkpoint.
    pub(crate) async fn placement_at_log_end(&self, replica: ReplicaId) -> Result<Placement, RecoverError> {
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?.clone();
        let (disk, path) = (
            self.host.disk(),
            self.host.replica_file(ShardId::PLACEMENT, replica),
        );
        let replay = move || -> Result<Placement, RecoverError> {
            let copy = PlacementMachine::open(disk, &path).map_err(ReplicaError::from)?;
            raft.preview_succession(replica, &copy)?;
            Ok(copy.state().clone())
        };
        self.host.blocking(replay).await
    }

    /// Replaces the local placement replica by a group of one, unless a concurrent call has.
    pub(crate) async fn rebuild_placement(&self, plan: Rebuild) -> Result<(), RecoverError> {
        let _changing = self.shared.changing.lock().await;
        let old = self.host.placement().ok_or(ReplicaError::NoCluster)?.group;
        let (from, to) = (old.replica(), plan.voter.replica);
        if from >= to {
            return Ok(());
        }
        let term = old.status().term + TERMS_SKIPPED;
        self.stop_replica(ShardId::PLACEMENT, from).await?;
        let written = self.write_successor(from, term, plan).await;
        let is_committed = self.host.folder().replicas()?.contains(&(ShardId::PLACEMENT, to));
        self.open_placement(if is_committed { to } else { from }).await?;
        written.inspect(|()| tracing::warn!(%from, %to, "rebuilt the placement group on this host"))
    }

    async fn write_successor(&self, from: ReplicaId, term: u64, plan: Rebuild) -> Result<(), RecoverError> {
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        let (disk, to) = (self.host.disk(), plan.voter.replica);
        let [old, new] = [from, to].map(|replica| self.host.replica_file(ShardId::PLACEMENT, replica));
        let machine = self
            .host
            .blocking(move || PlacementMachine::open(disk, &old))
            .await;
        let machine = machine.map_err(ReplicaError::from)?;
        // Any command would do: it gives the state the index and the time of the new group's first entry.
        let command = placement::encode(&Command::Expire {
            now_ms: self.host.now_ms(),
        });
        let succession = Succession {
            from,
            to,
            term,
            stamp: ConfStamp {
                conf_ver: plan.conf_ver,
                ..ConfStamp::default()
            },
            machine: Arc::new(machine.clone()),
            command: command
                .map_err(|error| MachineFault::Storage(error.to_string()))?
                .into(),
        };
        let mark = raft.succeed(succession).await?;
        Ok(self
            .host
            .blocking(move || machine.write_rebuilt(&plan, &mark, &new))
            .await?)
    }

    pub(crate) fn write_era(&self, era: Era, controller_term: u64) -> Result<(), FolderError> {
        let mut orders = sync::lock(&self.shared.orders);
        let mut changed = orders.clone();
        (changed.era, changed.controller_term) = (era, controller_term.max(orders.controller_term));
        self.host.folder().write_orders(&changed)?;
        *orders = changed;
        self.host.publish_era(era);
        Ok(())
    }
}
