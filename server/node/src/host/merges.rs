//! What merges ask of a host: a replica that absorbs another finds it here, and one that was absorbed goes only once the
//! other can do without it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use placement::{ReplicaId, ShardId};
use raft::{Env, Group, MachineFault, Preparation, Urgency};
use storage::shard::{Absorb, ShardStore};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::replicas::ReplicaError;
use super::state::{Host, HostFailure};

/// A replica that waits for the one that it is to absorb raises an alarm after this time.
const COMPLAINT_PERIOD: Duration = Duration::from_secs(10);

/// The states of this host's replicas by shard, for those that absorb one of them. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct Neighbours {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    stores: Mutex<BTreeMap<ShardId, ShardStore>>,
    /// One has come frozen, was frozen, or was written down so.
    changed: Notify,
    /// Replicas that have waited too long for the one they absorb, and since when.
    waiting: Mutex<BTreeMap<ShardId, Instant>>,
}

/// The replica that has absorbed another one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Absorber {
    pub(crate) shard: ShardId,
    pub(crate) replica: ReplicaId,
    /// The version of the range that has it all.
    pub(crate) generation: u64,
}

impl Neighbours {
    fn stores(&self) -> MutexGuard<'_, BTreeMap<ShardId, ShardStore>> {
        self.inner.stores.lock().expect("no panic under this lock")
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<ShardId, Instant>> {
        self.inner.waiting.lock().expect("no panic under this lock")
    }

    /// The replicas that cannot finish a merge, and for how long they have waited.
    pub(crate) fn stuck(&self) -> BTreeMap<ShardId, Duration> {
        self.waiting()
            .iter()
            .map(|(shard, since)| (*shard, since.elapsed()))
            .collect()
    }

    pub(super) fn come(&self, shard: ShardId, store: &ShardStore) {
        self.stores().insert(shard, store.clone());
        if store.is_frozen() {
            self.frozen();
        }
    }

    pub(super) fn go(&self, shard: ShardId) {
        self.stores().remove(&shard);
        self.waiting().remove(&shard);
    }

    /// A replica here was frozen.
    pub(crate) fn frozen(&self) {
        self.inner.changed.notify_waiters();
    }

    /// The replica to absorb, once it is here and frozen, durably: after a crash nobody may be left who could tell it
    /// again that it is.
    async fn frozen_one(&self, by: ShardId, absorb: &Absorb) -> ShardStore {
        let began = Instant::now();
        loop {
            let mut changed = std::pin::pin!(self.inner.changed.notified());
            // Begun before the look: what happens in between is not missed.
            changed.as_mut().enable();
            let there = self.stores().get(&ShardId(absorb.shard)).cloned();
            if let Some(store) = there.filter(|store| store.is_durably_frozen_at(absorb.shard_gen)) {
                self.waiting().remove(&by);
                return store;
            }
            if tokio::time::timeout_at(began + COMPLAINT_PERIOD, changed.as_mut())
                .await
                .is_err()
            {
                if self.waiting().insert(by, began).is_none() {
                    tracing::error!(shard = %by, lacks = absorb.shard, "alarm STUCK: a replica cannot finish a merge");
                }
                changed.await;
            }
        }
    }

    /// Makes a replica ready for the entry that absorbs.
    pub(crate) fn preparation(&self, store: &ShardStore, env: &Env, absorb: Absorb) -> Preparation {
        let (neighbours, store, env) = (self.clone(), store.clone(), env.clone());
        Box::pin(async move {
            let other = neighbours.frozen_one(ShardId(store.shard_id()), &absorb).await;
            let prepared = env.blocking(move || store.prepare_absorb(&absorb, &other)).await;
            prepared.map_err(|e| MachineFault::Storage(e.to_string()))
        })
    }
}

impl Host {
    /// Makes durable that replicas are frozen.
    pub(crate) async fn keep_frozen(self) {
        loop {
            let neighbours = self.shared.neighbours.clone();
            let mut changed = std::pin::pin!(neighbours.inner.changed.notified());
            changed.as_mut().enable();
            for local in self.shards() {
                if !local.store.must_keep_frozen() {
                    continue;
                }
                match local.group.checkpoint(Urgency::Awaited).await {
                    Ok(()) => neighbours.frozen(),
                    Err(e) if e.is_harmless() => {}
                    Err(e) => {
                        return self.fail(HostFailure::Replica {
                            shard: local.group.id(),
                            reason: e.to_string(),
                        });
                    }
                }
            }
            changed.await;
        }
    }

    /// Destroys a replica that was absorbed, once the one that has absorbed it needs it no more: not after a crash, and
    /// not for a member that would be sent the log.
    pub(crate) async fn destroy_absorbed(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        by: Absorber,
    ) -> Result<(), ReplicaError> {
        self.outlive(by).await?;
        self.destroy_replica(shard, replica).await
    }

    async fn outlive(&self, by: Absorber) -> Result<(), ReplicaError> {
        // Whatever is on the disk has been opened, then.
        drop(self.shared.changing.lock().await);
        if self.has_tombstone(by.replica) {
            return Ok(());
        }
        let local = self.shard(by.shard);
        let local = local.filter(|local| local.group.replica() == by.replica);
        let local = local.ok_or(ReplicaError::InUse(by.replica))?;
        if local.store.generation() < by.generation {
            return Err(ReplicaError::InUse(by.replica));
        }
        leave_merge_behind(&local.group).await
    }

    /// Lets the replicas here do without a frozen one whose range began at `start`, after a merge that has ended. Which of them
    /// absorbs it is not known any more: one whose range ends there, or reaches over it. Once that has applied all that is
    /// committed, it is past the merge.
    pub(super) async fn outlive_merged(&self, start: &[u8]) -> Result<(), ReplicaError> {
        for local in self.shards() {
            let range = local.store.range();
            if !local.store.limits().is_keyspace()
                && range.start < start
                && range.end.is_none_or(|end| end >= start)
            {
                let caught_up = local.group.read_index_here().await;
                caught_up.map_err(|_| ReplicaError::InUse(local.group.replica()))?;
                leave_merge_behind(&local.group).await?;
            }
        }
        Ok(())
    }
}

/// What a replica has absorbed is asked for neither after a crash, nor by a member that would be sent the log.
async fn leave_merge_behind(group: &Group) -> Result<(), ReplicaError> {
    group.checkpoint(Urgency::Awaited).await?;
    let left_behind = group.leave_log_behind().await;
    left_behind.map_err(|e| ReplicaError::Checkpoint(MachineFault::Storage(e.to_string())))
}

#[cfg(test)]
mod tests {
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::host::testing::Served;

    /// Its state would stay in memory, and its file on the disk once it is deleted.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_fenced_replica_is_nobodys_neighbour() {
        let served = Served::start(&Arc::new(SimDisk::new(1)), |_, _| {}).await;
        served.init().await;
        let host = &served.host;
        let group = host.shards().remove(0).group;
        let is_there = || host.shared.neighbours.stores().contains_key(&group.id());
        assert!(is_there());
        host.fence_replica(group.id(), group.replica(), 1).await.unwrap();
        assert!(!is_there());
        served.stop().await;
    }
}
