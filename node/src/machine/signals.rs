//! What applying a merge, a split or a prepare leaves for the host's tasks to finish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use placement::ShardId;
use raft::{Env, MachineFault, Preparation};
use storage::shard::intents::{Stage, TxnId};
use storage::shard::{Absorb, ShardStore};
use tokio::sync::{Notify, futures::Notified};
use tokio::time::Instant;

use crate::replica_disk::ReplicaDisk;
use crate::sync;

/// A replica that waits for the one that it is to absorb raises an alarm after this time.
const COMPLAINT_PERIOD: Duration = Duration::from_secs(10);
/// Between two rounds of recovery. Further renewals are ignored.
const RENEWALS_MAX: usize = 65_536;

/// The states of this host's replicas by shard, for those that absorb one of them. A cheap handle.
#[derive(Clone, Default)]
pub(crate) struct Neighbours {
    inner: Arc<Inner>,
}

#[derive(Default)]
struct Inner {
    stores: Mutex<BTreeMap<ShardId, ShardStore>>,
    /// The disk of each store. Changed under the lock of `stores`.
    disks: Mutex<BTreeMap<ShardId, ReplicaDisk>>,
    /// One has come frozen, was frozen, or was written down so.
    changed: Notify,
    /// Replicas that have waited too long for the one they absorb: which that is, and since when.
    waiting: Mutex<BTreeMap<ShardId, (ShardId, Instant)>>,
}

/// Clears a shard's entry in `waiting`, also on cancellation: its next replica here must not count as stuck.
struct Wait<'n>(&'n Inner, ShardId);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        sync::lock(&self.0.waiting).remove(&self.1);
    }
}

impl Neighbours {
    pub(crate) fn stores(&self) -> MutexGuard<'_, BTreeMap<ShardId, ShardStore>> {
        sync::lock(&self.inner.stores)
    }

    /// The replicas that cannot finish a merge, and for how long they have waited.
    pub(crate) fn stuck(&self) -> BTreeMap<ShardId, Duration> {
        sync::lock(&self.inner.waiting)
            .iter()
            .map(|(shard, (_, since))| (*shard, since.elapsed()))
            .collect()
    }

    /// The shard that a stuck replica waits for.
    pub(crate) fn awaited_by(&self, shard: ShardId) -> Option<ShardId> {
        let waiting = sync::lock(&self.inner.waiting);
        waiting.get(&shard).map(|(source, _)| *source)
    }

    pub(crate) fn come(&self, shard: ShardId, store: &ShardStore, disk: &ReplicaDisk) {
        let mut stores = self.stores();
        stores.insert(shard, store.clone());
        sync::lock(&self.inner.disks).insert(shard, disk.clone());
        drop(stores);
        if store.is_frozen() {
            self.frozen();
        }
    }

    pub(crate) fn go(&self, shard: ShardId) {
        let mut stores = self.stores();
        stores.remove(&shard);
        sync::lock(&self.inner.disks).remove(&shard);
        drop(stores);
        sync::lock(&self.inner.waiting).remove(&shard);
    }

    fn get(&self, shard: ShardId) -> Option<(ShardStore, ReplicaDisk)> {
        let stores = self.stores();
        let disk = sync::lock(&self.inner.disks).get(&shard).cloned();
        stores.get(&shard).cloned().zip(disk)
    }

    pub(crate) fn changed(&self) -> Notified<'_> {
        self.inner.changed.notified()
    }

    /// A replica here was frozen.
    pub(crate) fn frozen(&self) {
        self.inner.changed.notify_waiters();
    }

    /// The replica to absorb, once it is here and frozen, durably: after a crash nobody may be left who could tell it
    /// again that it is.
    async fn frozen_one(&self, by: ShardId, absorb: &Absorb) -> (ShardStore, ReplicaDisk) {
        let (source, began) = (ShardId(absorb.shard), Instant::now());
        let _wait = Wait(&self.inner, by);
        loop {
            let mut changed = std::pin::pin!(self.inner.changed.notified());
            // Begun before the look: what happens in between is not missed.
            changed.as_mut().enable();
            let there = self.get(source);
            if let Some(frozen) = there.filter(|(store, _)| store.is_durably_frozen_at(absorb.shard_gen)) {
                return frozen;
            }
            if tokio::time::timeout_at(began + COMPLAINT_PERIOD, changed.as_mut())
                .await
                .is_err()
            {
                if sync::lock(&self.inner.waiting)
                    .insert(by, (source, began))
                    .is_none()
                {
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
            let shard = ShardId(store.shard_id());
            let (other, other_disk) = neighbours.frozen_one(shard, &absorb).await;
            let prepared = env.blocking(move || store.prepare_absorb(&absorb, &other)).await;
            if prepared.is_err()
                && let Some((_, disk)) = neighbours.get(shard)
            {
                disk.share_failure_of(&other_disk);
            }
            prepared.map_err(|e| MachineFault::Storage(e.to_string()))
        })
    }
}

/// What splits ask of a host, and what it has done about it.
#[derive(Debug, Default)]
pub(crate) struct Successions {
    /// A shard here was split, and a replica of the new one is to be made.
    asked: Notify,
    /// One was made, or need not be.
    pub(crate) settled: Arc<Notify>,
    /// The new shards whose replicas are not open yet.
    pending: Mutex<BTreeSet<ShardId>>,
    unfolding: tokio::sync::Mutex<()>,
}

impl Successions {
    /// Asks for the replicas of the shards that `parent` has split off.
    pub(crate) fn ask(&self, parent: &ShardStore) {
        let heirs = parent.heirs();
        if !heirs.is_empty() {
            sync::lock(&self.pending).extend(heirs.iter().map(|heir| ShardId(heir.shard_id)));
            self.asked.notify_one();
        }
    }

    /// Waits for [`Self::ask`]. The caller must settle all the shards that this returns.
    pub(crate) async fn asked(&self) -> BTreeSet<ShardId> {
        self.asked.notified().await;
        self.pending()
    }

    pub(crate) fn pending(&self) -> BTreeSet<ShardId> {
        sync::lock(&self.pending).clone()
    }

    pub(crate) fn is_pending(&self, shard: ShardId) -> bool {
        sync::lock(&self.pending).contains(&shard)
    }

    pub(crate) fn settle(&self, shard: ShardId) {
        sync::lock(&self.pending).remove(&shard);
        self.settled.notify_waiters();
    }

    /// Runs the unfolding of a shard for its split after those of earlier splits, whose indexes stay in memory until they
    /// are settled. A host that returns would otherwise unfold for all the splits that it missed at once.
    pub(crate) async fn after_earlier_splits<T>(&self, unfold: impl Future<Output = T>) -> T {
        let _unfolding = self.unfolding.lock().await;
        loop {
            let settled = self.settled.notified();
            if sync::lock(&self.pending).is_empty() {
                return unfold.await;
            }
            settled.await;
        }
    }
}

/// The local replicas that have unfinished transactions.
#[derive(Default)]
pub(crate) struct OpenTransactions {
    shards: Mutex<BTreeMap<ShardId, Tracked>>,
    /// As `ClientFrame.committing` names them.
    renewed: Mutex<BTreeSet<u64>>,
}

#[derive(Default)]
pub(crate) struct Tracked {
    pub(crate) changed: Arc<Notify>,
    pub(crate) timers: BTreeMap<(Stage, TxnId), Timer>,
}

#[derive(Clone, Copy)]
pub(crate) struct Timer {
    pub(crate) seen_at: Duration,
    /// When its client last asked to keep it. `None` once that no longer counts.
    pub(crate) renewed_at: Option<Duration>,
    /// Until then a recovery may be running.
    pub(crate) busy_until: Duration,
}

impl OpenTransactions {
    /// Registers the shard, and returns what is notified when its locks may have changed.
    pub(crate) fn signal(&self, shard: ShardId) -> Arc<Notify> {
        self.shards().entry(shard).or_default().changed.clone()
    }

    pub(crate) fn shards(&self) -> MutexGuard<'_, BTreeMap<ShardId, Tracked>> {
        sync::lock(&self.shards)
    }

    pub(crate) fn renew(&self, committing: &[u64]) {
        let mut renewed = sync::lock(&self.renewed);
        if renewed.len() < RENEWALS_MAX {
            renewed.extend(committing);
        }
    }

    pub(crate) fn take_renewed(&self) -> BTreeSet<u64> {
        std::mem::take(&mut sync::lock(&self.renewed))
    }

    /// Ignores the renewals of the parts that a shard holds now.
    pub(crate) fn end_renewals(&self, shard: ShardId) {
        if let Some(tracked) = self.shards().get_mut(&shard) {
            tracked
                .timers
                .values_mut()
                .for_each(|timer| timer.renewed_at = None);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_shard_unfolds_only_after_earlier_splits_are_settled() {
        let (successions, unfolded) = (Successions::default(), Notify::new());
        let mut first = Box::pin(successions.after_earlier_splits(unfolded.notified()));
        let mut second = Box::pin(successions.after_earlier_splits(async {}));
        assert_eq!(
            ((&mut first).now_or_never(), (&mut second).now_or_never()),
            (None, None)
        );
        unfolded.notify_one();
        first.await;
        sync::lock(&successions.pending).insert(ShardId(7));
        assert_eq!((&mut second).now_or_never(), None);
        successions.settle(ShardId(7));
        assert_eq!(second.now_or_never(), Some(()));
    }
}
