//! The replicas that a split makes: each host writes its own, from what its replica of the split shard holds.
//!
//! The new replica is durable before it votes or answers anyone, and the old one's checkpoints wait for that, so after a
//! crash the host either has the new replica or applies the split again. An empty replica of the new shard is made only
//! where the old one certainly cannot make it any more: it passed the split in a snapshot, or was destroyed.

use std::sync::Arc;
use std::time::Duration;

use placement::{Predecessor, ReplicaId, ShardId};
use raft::Group;
use storage::disk::Disk;
use storage::shard::{CreateShardError, Heir, ShardIdentity};

use super::damage::Until;
use super::{Beginning, ReplicaError, Replicas};
use crate::host::{HostFailure, LocalShard};

/// How long the host that led the shard stands for the new one's election, again and again: the others' replicas come to be
/// at about the same time.
const CAMPAIGN: Duration = Duration::from_secs(2);
/// Beside two round trips. A campaign that overtakes the votes of the previous one would make them void.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(100);

impl Replicas {
    /// Makes the replicas of new shards, as splits ask for them.
    pub(crate) async fn make_successors(self) {
        loop {
            let mut pending = self.host.successions().asked().await;
            for local in self.host.shards() {
                for heir in local.store.heirs() {
                    let (shard, replica) = (ShardId(heir.shard_id), ReplicaId(heir.replica_id));
                    if let Err(e) = self.make_successor(&local, heir).await {
                        tracing::error!(%shard, %replica, error = %e, "a new shard's replica was not made");
                        // The parent is set aside, and applies the split again when it is reopened.
                        if local.disk.failure().is_some() {
                            break;
                        }
                        // The new replica then begins empty, so other hosts must have its rows.
                        if let ReplicaError::Create(error) = &e
                            && let Some(cause) = error.corruption()
                            && self.has_quorum_without(&local.group.status())
                        {
                            local.store.note_corruption(cause);
                            self.stop_if_damaged(local.group.id()).await;
                            break;
                        }
                        return self.host.fail(HostFailure::Replica {
                            shard,
                            reason: e.to_string(),
                        });
                    }
                    pending.remove(&shard);
                    self.host.successions().settle(shard);
                }
            }
            // Their parents are gone, or will ask again once they are open.
            for shard in pending {
                self.host.successions().settle(shard);
            }
        }
    }

    async fn make_successor(&self, parent: &LocalShard, heir: Arc<Heir>) -> Result<(), ReplicaError> {
        let _changing = self.shared.changing.lock().await;
        let identity = self.shard_identity(parent.group.id(), parent.group.replica())?;
        let this = self.clone();
        let settling = {
            let (heir, disk) = (heir.clone(), parent.disk.clone());
            move || this.settle_heir(&disk, &heir, &identity)
        };
        let settled = self.host.blocking(settling).await?;
        let Some((shard, replica)) = settled else {
            return Ok(());
        };
        self.open_heir(shard, replica, heir).await?;
        tracing::info!(parent = %parent.group.id(), %shard, %replica, "made a replica of a new shard");
        if parent.group.is_leader()
            && let Some(made) = self.host.shard(shard)
        {
            self.host.spawn(campaign(
                made.group,
                CAMPAIGN_PAUSE + self.host.longest_round_trip() * 2,
            ));
        }
        Ok(())
    }

    /// Writes the file of a new shard's replica, unless it was made before a crash, after which the split was applied
    /// again, and perhaps destroyed since: then there is nothing to be opened. Blocks.
    pub(super) fn settle_heir(
        &self,
        disk: &dyn Disk,
        heir: &Heir,
        identity: &ShardIdentity,
    ) -> Result<Option<(ShardId, ReplicaId)>, ReplicaError> {
        let (shard, replica) = (ShardId(heir.shard_id), ReplicaId(heir.replica_id));
        let written = match self.has_tombstone(replica) {
            true => Err(CreateShardError::Exists),
            false => heir.write(
                disk,
                &self.host.replica_file(shard, replica),
                identity,
                self.shard_options().cache_bytes,
                self.host.failpoints(),
            ),
        };
        match written {
            Err(CreateShardError::Exists) => {
                heir.renounce();
                Ok(None)
            }
            written => Ok(written.map(|()| Some((shard, replica)))?),
        }
    }

    /// Makes an empty replica of a new shard, where its predecessor cannot make it any more.
    pub(crate) async fn create_successor(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        beginning: Beginning,
        of: Predecessor,
    ) -> Result<(), ReplicaError> {
        let cannot_come = match self.host.shard(of.shard) {
            Some(old) if old.group.replica() == of.replica => {
                old.store.generation() >= of.generation && old.store.heirs().is_empty()
            }
            // One that is reopened would find the empty replica, and drop the rows that it holds for it.
            _ => self.has_tombstone(of.replica) || self.set_aside_until(of.replica) == Some(Until::Replaced),
        };
        match cannot_come {
            true => self.create_replica(shard, replica, beginning).await,
            false => Err(ReplicaError::ToCome(replica)),
        }
    }
}

/// Stands for election until the group has a leader: at the first moment, most others are not there yet.
async fn campaign(group: Group, pause: Duration) {
    let campaigning = async {
        group.campaign_first().await;
        while group.leader().is_none() {
            tokio::time::sleep(pause).await;
            group.campaign().await;
        }
    };
    drop(tokio::time::timeout(CAMPAIGN, campaigning).await);
}
