//! Replicas that were given up while this host was dead, and that it destroys when it is back.
//!
//! What must hold: a frozen replica outlasts the need of the one that absorbs it. The merge ended without this host, and the
//! others have destroyed theirs: a replica that has the entry that absorbs and nothing to absorb would never apply another.

use std::mem::discriminant;
use std::time::Duration;

use placement::{Command, Era, Tombstone};

use super::{ReplicaError, Replicas};
use crate::host::LocalShard;

/// Pause before it is asked again whether a frozen replica is still needed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

impl Replicas {
    /// Destroys the replicas, and says so to the placement group. Frozen ones go later, beside the caller.
    pub(crate) async fn pay_tombstones(&self, owed: Vec<Tombstone>) {
        for tombstone in owed {
            match self.may_be_frozen(&tombstone).await {
                true => self.host.spawn(self.clone().pay_once_absorbed(tombstone)),
                false => self.pay(tombstone).await,
            }
        }
    }

    async fn pay_once_absorbed(self, tombstone: Tombstone) {
        let mut logged = None;
        while self.may_be_frozen(&tombstone).await {
            let outlived = match self.frozen(&tombstone) {
                Some(source) => self.outlive_merged(&source).await,
                None => Err(ReplicaError::InUse(tombstone.replica)),
            };
            let Err(error) = outlived else { break };
            if logged.replace(discriminant(&error)) != Some(discriminant(&error)) {
                tracing::info!(shard = %tombstone.shard, %error, "an absorbed replica is kept for now");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.pay(tombstone).await;
    }

    /// Only an open replica shows whether it is, so this waits for those that are being opened.
    async fn may_be_frozen(&self, tombstone: &Tombstone) -> bool {
        let _changing = self.lock_changes().await;
        self.frozen(tombstone).is_some() || self.may_return(tombstone.replica)
    }

    /// The replica, if it is here and frozen.
    fn frozen(&self, tombstone: &Tombstone) -> Option<LocalShard> {
        let local = self.host.shard(tombstone.shard)?;
        let is_frozen = local.group.replica() == tombstone.replica && local.store.is_frozen();
        is_frozen.then_some(local)
    }

    async fn pay(&self, Tombstone { shard, replica }: Tombstone) {
        // It may have absorbed a shard that the placement group still lacks, so its deletion is left to the controller.
        let may_have_merged = Era::of(replica) < self.host.era()
            && self.fenced_by(replica).is_some_and(|by| by.is_superseded());
        if !may_have_merged && let Err(e) = self.destroy_replica(shard, replica).await {
            tracing::error!(%shard, %replica, error = %e, "cannot destroy a replica that must not live");
            return;
        }
        let ack = Command::AckTombstone {
            host: self.host.id(),
            replica,
            now_ms: self.host.now_ms(),
        };
        if let Err(e) = self.host.propose(&ack).await {
            tracing::warn!(%shard, %replica, error = %e, "a tombstone could not be acknowledged");
        }
    }
}
