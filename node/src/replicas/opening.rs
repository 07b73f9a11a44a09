//! Opening the replicas of the data directory at startup: the placement group's first, then the shards' in parallel.
//!
//! A replica serves as soon as it is open. Until the last one is, nothing may conclude that a replica is missing: orders
//! that change replicas wait for the lock that [`Opening`] holds, and [`crate::host::Host::is_member`] is false, which the controller
//! learns with each poll. The WAL keeps a group's entries until that group purges them.

use futures_util::{StreamExt, TryStreamExt, stream};
use placement::{Era, ReplicaId, Roster, ShardId};
use storage::log::LogGroup;

use super::{ReplicaError, Replicas};
use crate::host::{FolderError, Orders};
use crate::replica_disk::is_eio;
use crate::sync;

/// Independent of the number of cores, so that a simulation runs alike on every machine.
const PARALLEL_MAX: usize = 8;

/// The shard replicas that are still to be opened.
pub(crate) struct Opening<'h> {
    owner: &'h Replicas,
    roster: Roster,
    /// Sorted, so that hosts that start together form quorums early.
    replicas: Vec<(ShardId, ReplicaId)>,
    _changing: tokio::sync::MutexGuard<'h, ()>,
}

impl Replicas {
    /// Opens the placement replica, and finds the others.
    pub(crate) async fn begin_opening(&self) -> Result<Opening<'_>, ReplicaError> {
        let mut opening = Opening {
            _changing: self.shared.changing.lock().await,
            owner: self,
            roster: std::mem::take(&mut sync::lock(&self.shared.roster_at_start)),
            replicas: Vec::new(),
        };
        let Orders {
            tombstones, fenced, ..
        } = sync::lock(&self.shared.orders).clone();
        let raft = self.host.raft().ok_or(ReplicaError::NoCluster)?;
        tombstones
            .iter()
            .for_each(|replica| raft.bury(ReplicaId(*replica)));
        let (replicas, quarantined) = (self.host.folder().replicas()?, self.host.log().quarantined());
        let era = replicas.iter().map(|(_, replica)| Era::of(*replica)).max();
        for (shard, replica) in replicas {
            if tombstones.contains(&replica.0) {
                // A crash came between the tombstone and the deletion.
                match self.delete_replica(shard, replica).await {
                    Err(ReplicaError::Folder(FolderError::Io { path, source })) if is_eio(&source) => {
                        tracing::warn!(file = %path.display(), %source, "a destroyed replica's file stays");
                    }
                    deleted => deleted?,
                }
            } else if fenced.contains_key(&replica.0) {
                // It never votes again; its data waits for a recovery.
            } else if shard.is_placement() && Some(Era::of(replica)) < era {
                // A crash came between the rebuild of its group and its tombstone.
            } else if quarantined.contains(&LogGroup(replica.0)) {
                self.tolerate_damage(shard, replica, ReplicaError::DamagedLog)?;
            } else if !shard.is_placement() {
                opening.replicas.push((shard, replica));
            } else if let Err(error) = self.open_placement(replica).await {
                self.tolerate_damage(shard, replica, error)?;
            }
        }
        opening.replicas.sort();
        Ok(opening)
    }

    /// Keeps the roster by which the next [`Opening`] judges the replicas.
    pub(crate) fn note_roster_at_start(&self, roster: Roster) {
        *sync::lock(&self.shared.roster_at_start) = roster;
    }

    /// Waits for the end of an [`Opening`].
    pub(crate) async fn wait_until_opened(&self) {
        drop(self.shared.changing.lock().await);
    }
}

impl Opening<'_> {
    /// Opens the shard replicas.
    pub(crate) async fn finish(self) -> Result<(), ReplicaError> {
        let shards = self.replicas.chunk_by(|one, next| one.0 == next.0);
        let shards = Vec::from_iter(shards.map(<[_]>::to_vec));
        let opened = stream::iter(shards).map(|replicas| self.open_each(replicas));
        opened.buffer_unordered(PARALLEL_MAX).try_collect().await
    }

    /// The files of one shard are opened one by one, since only one of them may run.
    async fn open_each(&self, replicas: Vec<(ShardId, ReplicaId)>) -> Result<(), ReplicaError> {
        for (shard, replica) in replicas {
            if let Err(error) = self.open_if_current(shard, replica).await {
                self.owner.tolerate_damage(shard, replica, error)?;
            }
        }
        Ok(())
    }

    async fn open_if_current(&self, shard: ShardId, replica: ReplicaId) -> Result<(), ReplicaError> {
        let file = self.owner.open_store(shard, replica).await?;
        self.owner.check_covers_log(replica, &file.store)?;
        let host = &self.owner.host;
        host.quorums().note_restart(shard, host.uptime());
        match self.owner.retire_unstarted(&self.roster, replica, &file.store)? {
            true => Ok(()),
            false => self.owner.start_shard(shard, replica, file).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex, mpsc};
    use std::time::Duration;

    use client::proto::InitRequest;
    use client::{AdminClient, Client, ClientConfig};
    use storage::failpoint::{Action, Failpoints, Firing};
    use storage::sim_disk::SimDisk;

    use crate::serve::testing::{ONE_SHARD, PATIENCE, Served, eventually, on_a_runtime};

    async fn connect(served: &Served) -> Client {
        let client = Client::connect(ClientConfig::new([served.host.address()])).await;
        client.unwrap().with_deadline(PATIENCE)
    }

    #[test]
    fn a_replica_serves_while_another_is_still_opening() {
        const KEYS: [&[u8]; 2] = [b"\x01", b"\xff"];
        let disk = Arc::new(SimDisk::new(1));
        on_a_runtime(async {
            let served = Served::start(&disk, |_, _| {}).await;
            let admin = AdminClient::new(ClientConfig::new([served.host.address()])).unwrap();
            admin
                .init(InitRequest {
                    shards: 2,
                    ..ONE_SHARD
                })
                .await
                .unwrap();
            eventually(|| served.host.shards().len() == 2).await;
            for key in KEYS {
                connect(&served).await.put(key, "v").await.unwrap();
            }
            served.stop().await;
        });
        disk.crash();
        on_a_runtime(async {
            let (points, (release, held)) = (Failpoints::new(1), mpsc::channel::<()>());
            let held = Mutex::new(held);
            points.when_fired(move |_| assert!(held.lock().unwrap().recv().is_err()));
            points.arm(0, "replica.open.begin", Action::Continue, Firing::Nth(1));
            let served = Served::start_with(&disk, points.host(0), |_, _| {}).await;
            let host = &served.host;
            let is_announced = || {
                host.map()
                    .hosts
                    .values()
                    .any(|known| known.address == host.address())
            };
            eventually(|| host.shards().len() == 1 && is_announced()).await;
            let (client, store) = (connect(&served).await, host.shards().remove(0).store);
            let key = KEYS[usize::from(store.range().end.is_none())];
            // Expiry is a background task's work.
            client.grant_lease(key, 7, Duration::from_secs(1)).await.unwrap();
            let granted = store.applied();
            eventually(|| store.applied() != granted).await;
            assert!(client.get(key).await.unwrap().pair.is_some());
            assert!(!host.is_member() && served.node.replicas.shared.changing.try_lock().is_err());

            drop(release);
            eventually(|| host.is_member()).await;
            for key in KEYS {
                assert!(client.get(key).await.unwrap().pair.is_some());
            }
            served.stop().await;
        });
    }
}
