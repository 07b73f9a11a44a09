//! How much log a group keeps: shortened where it takes space, or where a new replica would have to go through all of it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;

use crate::core::Metrics;
use crate::group::{Group, ProposeError};
use crate::types::LogId;

/// How long after a snapshot or a purge was asked for it is asked for again.
const ASK_AGAIN: Duration = Duration::from_millis(50);

/// Bytes of log that a new replica goes through where it could have the state instead.
const REPLAY_BYTES_MAX: u64 = 4 << 20;
/// How long a new replica waits for a log to be left behind.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Fewer bytes are not worth a purge, which wakes a hibernating group.
const TRIM_BYTES_MIN: u64 = 256 << 10;
/// How long a trim waits for its snapshot. The next one purges behind a slower snapshot.
const TRIM_TIMEOUT: Duration = Duration::from_millis(100);

impl Group {
    /// The entries and bytes of this replica's log, if it keeps that log for a copy to another replica.
    pub fn log_kept_for_copy(&self) -> Option<(u64, u64)> {
        if !self.raft_host().transfers().is_bringing(self.id().0) {
            return None;
        }
        let log = self.log();
        let (first, last) = (log.first_index()?, log.last_index()?);
        Some(((last + 1).saturating_sub(first), log.live_bytes()))
    }

    /// Purges the checkpointed entries before the newest `kept_percent` of the log's bytes. A leader keeps what a member
    /// lacks. A hibernating replica keeps only its last entry, so that it is woken once.
    pub fn trim_log(&self, kept_percent: u64) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let (log, replica) = (self.log(), self.registered());
            let Some(unneeded) = self.last_unneeded(kept_percent) else {
                return Ok(());
            };
            let durable = replica.cell.durable().and_then(|mark| mark.applied);
            let durable = durable.map_or(0, |id| id.index());
            // Entries that change little, such as failed comparisons, cause no checkpoint by themselves.
            let needs_checkpoint =
                log.bytes_of(durable + 1..unneeded + 1) > 2 * self.dirty_bytes() + REPLAY_BYTES_MAX;
            let upto = if needs_checkpoint {
                unneeded
            } else {
                unneeded.min(durable)
            };
            if log.bytes_of(0..upto + 1) < TRIM_BYTES_MIN {
                return Ok(());
            }
            let core = self.core_for_upkeep().await?;
            let is_covered = move |seen: &Metrics| seen.snapshot.is_some_and(|id| id.index() >= upto);
            if !replica.core.see(is_covered) {
                if !needs_checkpoint {
                    replica.put_off.reuse_checkpoint();
                }
                core.trigger().snapshot().await.map_err(ProposeError::stopped)?;
                let mut metrics = core.metrics();
                let covered =
                    async { while !replica.core.see(is_covered) && metrics.changed().await.is_ok() {} };
                drop(tokio::time::timeout(TRIM_TIMEOUT, covered).await);
            }
            // openraft purges no further than its snapshot.
            core.trigger()
                .purge_log(upto)
                .await
                .map_err(ProposeError::stopped)
        })
    }

    /// The last entry that is not kept for other replicas.
    fn last_unneeded(&self, kept_percent: u64) -> Option<u64> {
        let live_bytes = self.log().live_bytes();
        if live_bytes < TRIM_BYTES_MIN || self.raft_host().transfers().is_bringing(self.id().0) {
            return None;
        }
        let kept_bytes = if self.hibernates() {
            0
        } else {
            live_bytes * kept_percent / 100
        };
        let before_kept = self.log().first_of_newest(kept_bytes)?.checked_sub(1)?;
        if !self.is_leader() {
            return Some(before_kept);
        }
        let slowest = |seen: &Metrics| {
            seen.replication
                .as_ref()?
                .values()
                .map(|id| id.map(|id| id.index()))
                .min()?
        };
        Some(before_kept.min(self.registered().core.see(slowest)?))
    }

    /// Takes a snapshot and purges the log behind it, to free the log space that an idle group holds.
    pub fn release_log(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            self.take_snapshot().await?;
            let snapshot = self.registered().core.see(|metrics| metrics.snapshot);
            let snapshot = snapshot.map(|id| id.index());
            match snapshot {
                Some(index) => self.purge_log(index).await,
                None => Ok(()),
            }
        })
    }

    /// Makes sure that a replica that begins with nothing is sent a snapshot of at least the present state, from here:
    /// the log up to it is purged. Waits until it is.
    pub fn leave_log_behind(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        self.purge_through(self.registered().cell.position().0.map_or(0, |id| id.index()))
    }

    /// The same up to an entry that is applied.
    pub(super) fn purge_through(&self, applied: u64) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            // It does not hibernate until it is done.
            let core = self.core_for_upkeep().await?;
            let metrics = core.metrics();
            loop {
                let (snapshot, purged) = {
                    let seen = metrics.borrow_watched();
                    let index = |id: &LogId| id.index();
                    (seen.snapshot.as_ref().map(index), seen.purged.as_ref().map(index))
                };
                match (snapshot, purged) {
                    (_, Some(purged)) if purged >= applied => return Ok(()),
                    // No further: what came since, a follower may still be waiting for.
                    (Some(snapshot), _) if snapshot >= applied => self.purge_log(applied).await?,
                    _ => self.take_snapshot().await?,
                }
                // Not for a change of the metrics: asking makes one, and what a follower still needs is not purged yet.
                tokio::time::sleep(ASK_AGAIN).await;
            }
        })
    }

    /// Lets a replica that is about to be added begin with the state, unless the log is short and of the present range. openraft sends the log as long
    /// as it has all of it, and whoever goes through that writes each entry twice, applies it, and holds what a state of the
    /// same size does not have any more.
    ///
    /// Returns false while the first snapshot is still being written. The replica should be added later then.
    pub(crate) async fn leave_long_log_behind(&self) -> bool {
        let former = tokio::time::timeout(LEAVE_TIMEOUT, self.leave_former_range_behind());
        if !matches!(former.await, Ok(Ok(()))) {
            return false;
        }
        let leaving = tokio::time::timeout(LEAVE_TIMEOUT, self.leave_log_behind());
        if self.log().live_bytes() <= REPLAY_BYTES_MAX || matches!(leaving.await, Ok(Ok(()))) {
            return true;
        }
        // Checkpoints are slow, so an earlier snapshot has to do.
        match self.registered().core.see(|seen| seen.snapshot) {
            Some(snapshot) => self.purge_log(snapshot.index()).await.is_ok(),
            None => false,
        }
    }

    /// Asks for a snapshot that is not put off.
    async fn take_snapshot(&self) -> Result<(), ProposeError> {
        self.registered().put_off.ask();
        let core = self.core_for_upkeep().await?;
        core.trigger().snapshot().await.map_err(ProposeError::stopped)
    }

    async fn purge_log(&self, index: u64) -> Result<(), ProposeError> {
        let core = self.core_for_upkeep().await?;
        let asked = core.trigger().purge_log(index).await;
        asked.map_err(ProposeError::stopped)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use storage::shard::encode_batch;

    use super::*;
    use crate::test_cluster::{Cluster, PATIENCE, options, until};
    use crate::{RaftOptions, Urgency};

    async fn write(leader: &Group) -> u64 {
        let entry = encode_batch(1, [Bytes::from(vec![0; TRIM_BYTES_MIN as usize])]);
        leader.propose(entry).await.expect("it leads").0.index
    }

    async fn trim_to(group: &Group, index: u64) {
        let purged = || group.log().purged().map(|(index, _)| index);
        let trimming = async {
            while purged() < Some(index) {
                group.trim_log(0).await.expect("it runs");
                tokio::time::sleep(ASK_AGAIN).await;
            }
        };
        tokio::time::timeout(PATIENCE, trimming).await.expect("in time");
        assert_eq!(purged(), Some(index));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_trim_keeps_what_is_unsaved_and_what_a_member_lacks() {
        let mut cluster = Cluster::start_with(RaftOptions {
            hibernate_after: Duration::ZERO,
            ..options()
        })
        .await;
        let leader = cluster.leader().await.clone();
        let saved = write(&leader).await;
        leader.checkpoint(Urgency::Awaited).await.expect("a checkpoint");
        write(&leader).await;
        let shared = write(&leader).await;
        trim_to(&leader, saved).await;
        let durable = leader.registered().cell.durable().and_then(|mark| mark.applied);
        assert_eq!(durable.map(|id| id.index()), Some(saved), "no further checkpoint");

        let follower = cluster.groups.iter().find(|group| !group.is_leader()).cloned();
        cluster.lose(&follower.expect("a follower")).await;
        write(&leader).await;
        write(&leader).await;
        assert!(leader.last_unneeded(0) <= Some(shared));
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_new_replica_waits_for_a_slow_checkpoint() {
        let cluster = Cluster::start_with(crate::test_cluster::roomy_options()).await;
        let leader = cluster.leader().await;
        let checkpoint = leader.registered().cell.writing.lock().await;
        while leader.log().live_bytes() <= REPLAY_BYTES_MAX {
            write(leader).await;
        }
        assert!(!leader.leave_long_log_behind().await);
        drop(checkpoint);
        assert!(leader.leave_long_log_behind().await);
        until("it purges", || leader.status().purged_index).await;
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn every_replica_purges_behind_its_snapshots() {
        let cluster = Cluster::start_with(RaftOptions {
            snapshot_entries: 8,
            keep_entries: 4,
            ..options()
        })
        .await;
        let leader = cluster.leader().await;
        for _ in 0..8 {
            cluster.write(leader).await;
        }
        for group in &cluster.groups {
            let kept = |seen: &Metrics| Some(seen.snapshot?.index() - seen.purged?.index());
            assert_eq!(until("it purges", || group.registered().core.see(kept)).await, 4);
        }
        cluster.end().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_slow_member_does_not_pin_a_full_wal() {
        let cluster = Cluster::start_with(crate::test_cluster::roomy_options()).await;
        let [leader, slow, _] = cluster.by_role().await;
        cluster.slow_down(slow);
        let entry = encode_batch(1, [Bytes::from(vec![0; 1 << 20])]);
        let mut last = 0;
        while cluster.stores[leader.replica().0 as usize - 1].hub().fill() <= 1.0 {
            last = leader.propose(entry.clone()).await.expect("it leads").0.index;
        }
        let purged = tokio::time::timeout(PATIENCE, leader.leave_log_behind()).await;
        purged.expect("in time").expect("it runs");
        assert!(slow.status().last_index < Some(last));
        cluster.end().await;
    }
}
