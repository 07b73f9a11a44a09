//! Replicas whose file has failed a read. Each is set aside like a damaged one, and reopened once its file
//! can be read.
//!
//! Reopening is a restart of one replica: it continues from its checkpoint and its log. If that takes too
//! long, the controller replaces it, which needs a quorum of the others. So a shard's only copy stays until
//! its disk recovers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use placement::{ReplicaId, ShardId};
use storage::shard::OpenShardError;

use super::damage::Until;
use super::local::OpenFile;
use super::{ReplicaError, Replicas};
use crate::host::LocalShard;
use crate::sync;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longer than the controller waits for an absent replica, so one that opens and fails in turn is replaced.
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// After this time without a failure, a replica's pauses start again from the shortest.
const QUIET_PERIOD: Duration = Duration::from_secs(60);

/// Exponential backoff for each replica: the uptime of its last failure, and the pause after it.
#[derive(Default)]
pub(super) struct Pauses(BTreeMap<ReplicaId, (Duration, Duration)>);

impl Pauses {
    fn after_failure(&mut self, replica: ReplicaId, now: Duration) -> Duration {
        self.0.retain(|_, (failed_at, _)| now < *failed_at + QUIET_PERIOD);
        let last = self.0.get(&replica);
        let pause = last.map_or(PAUSE_MIN, |(_, pause)| PAUSE_MAX.min(*pause * 2));
        self.0.insert(replica, (now, pause));
        pause
    }
}

impl Replicas {
    /// Stops the shard's replica if a read of its file has failed. It can neither read nor checkpoint, so it
    /// stops even where the shard has no quorum without it.
    pub(super) async fn stop_if_unreadable(&self, shard: ShardId) {
        let _changing = self.shared.changing.lock().await;
        if let Some(local) = self.host.shard(shard)
            && let Some(failure) = local.disk.failure()
        {
            self.stop_until_readable(&local, &failure.to_string(), None).await;
        }
    }

    /// Stops a replica, and reopens it later. The caller holds `changing`.
    pub(super) async fn stop_until_readable(&self, local: &LocalShard, cause: &str, source: Option<ShardId>) {
        let (shard, replica) = (local.group.id(), local.group.replica());
        // A WAL that fails stops the host by itself.
        if self.stop_replica(shard, replica).await.is_err() {
            return;
        }
        self.set_aside_until_readable(shard, replica, cause);
        let (this, disk) = (self.clone(), local.disk.clone());
        self.host.spawn(async move {
            // Others may still hold the store that has run.
            this.host.blocking(move || disk.revoke()).await;
            this.keep_reopening(shard, replica, source).await;
        });
    }

    /// The caller starts [`Self::keep_reopening`].
    pub(super) fn set_aside_until_readable(&self, shard: ShardId, replica: ReplicaId, cause: &str) {
        let cause = format!("{cause}; it is reopened once reads succeed");
        self.set_aside(shard, replica, &cause, Until::Readable);
    }

    /// The file of a shard's replica that is set aside and may run again.
    pub(crate) async fn file_to_reopen(&self) -> Option<PathBuf> {
        let _changing = self.shared.changing.lock().await;
        let mut damaged = self.damaged_replicas().into_iter();
        let (replica, it) =
            damaged.find(|(replica, it)| !it.shard.is_placement() && self.may_return(*replica))?;
        Some(self.host.replica_file(it.shard, replica))
    }

    pub(super) fn may_return(&self, replica: ReplicaId) -> bool {
        self.set_aside_until(replica) == Some(Until::Readable) && !self.has_tombstone(replica)
    }

    /// `source` is a shard that the replica must absorb. Without it, it would be stuck, and hold up the
    /// merge.
    pub(super) async fn keep_reopening(&self, shard: ShardId, replica: ReplicaId, source: Option<ShardId>) {
        while self.may_return(replica) {
            let pause = sync::lock(&self.shared.pauses).after_failure(replica, self.host.uptime());
            tokio::time::sleep(pause).await;
            if source.is_some_and(|source| self.has_lost(source)) {
                continue;
            }
            // Without the lock, since it reads the whole file.
            let file = match shard.is_placement() {
                true => None,
                false => Some(self.open_store(shard, replica).await),
            };
            let _changing = self.shared.changing.lock().await;
            if !self.may_return(replica) {
                return;
            }
            let started = match file {
                None => self.reopen_placement(replica).await,
                Some(Ok(file)) => self.restart_shard(shard, replica, file).await,
                Some(Err(error)) => Err(error),
            };
            match started {
                Ok(()) => {
                    sync::lock(&self.shared.damaged).remove(&replica);
                    return tracing::warn!(%shard, %replica, "reopened a replica after a failed read");
                }
                Err(error @ (ReplicaError::Unreadable(_) | ReplicaError::Open(OpenShardError::Io(_)))) => {
                    tracing::warn!(%shard, %replica, %error, "cannot reopen a replica yet");
                }
                Err(error) => {
                    self.set_aside(shard, replica, &error.to_string(), Until::Replaced);
                }
            }
        }
    }

    async fn restart_shard(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        file: OpenFile,
    ) -> Result<(), ReplicaError> {
        if self.host.shard(shard).is_some() {
            return Err(ReplicaError::Superseded(replica));
        }
        self.check_covers_log(replica, &file.store)?;
        self.host.quorums().note_restart(shard, self.host.uptime());
        let started = self.start_shard(shard, replica, file).await;
        started.inspect_err(|_| self.host.neighbours().go(shard))
    }

    async fn reopen_placement(&self, replica: ReplicaId) -> Result<(), ReplicaError> {
        // Without its file it would start empty.
        match self
            .host
            .folder()
            .replicas()?
            .contains(&(ShardId::PLACEMENT, replica))
        {
            true => self.open_placement(replica).await,
            false => Err(ReplicaError::StateLost(replica)),
        }
    }
}
