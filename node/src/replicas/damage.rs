//! Replicas whose file or WAL records are damaged. The host runs without them, and the controller replaces them.
//!
//! Setting a replica aside changes nothing on disk, so an offline backup still reads what is left of it. Only once its
//! group has removed it does the file get the suffix `.damaged`. A replica that has failed a read is set
//! aside [until it can be read](super::unreadable). A failed write stops the host, because its other replicas
//! share that disk.

use std::collections::BTreeMap;
use std::time::Duration;

use placement::{ReplicaId, ShardId};
use storage::log::LogGroup;
use storage::shard::{OpenShardError, ShardStore};

use super::{ReplicaError, Replicas};
use crate::machine::OpenPlacementError;
use crate::sync;

/// A voter that lags by more has stopped, or is catching up.
const LAG_ENTRIES_MAX: u64 = 128;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// With fewer voters, the others have no quorum.
const VOTERS_TO_REPLACE_MIN: usize = 3;

/// A replica that is set aside.
#[derive(Debug, Clone)]
pub(crate) struct Damaged {
    pub(crate) shard: ShardId,
    /// Names the file and the cause.
    pub(crate) detail: String,
    pub(crate) since_ms: u64,
    pub(super) until: Until,
    /// The uptime until which a forced recovery waits for it, once one has asked for it.
    pub(super) awaited_until: Option<Duration>,
}

/// How long a replica stays set aside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    Replaced,
    /// Or until it is replaced, if that comes first.
    Readable,
}

impl ReplicaError {
    fn is_damage(&self) -> bool {
        use OpenShardError::{Corrupt, WrongCluster, WrongReplica};
        matches!(
            self,
            Self::DamagedLog
                | Self::Unreadable(_)
                | Self::Open(Corrupt(_) | WrongCluster { .. } | WrongReplica { .. })
                | Self::Placement(OpenPlacementError::Corrupt { .. })
        )
    }
}

impl Replicas {
    pub(crate) fn damaged_replicas(&self) -> BTreeMap<ReplicaId, Damaged> {
        sync::lock(&self.shared.damaged).clone()
    }

    /// Whether this host runs without a replica that is damaged.
    pub fn has_damaged_replica(&self) -> bool {
        !sync::lock(&self.shared.damaged).is_empty()
    }

    /// A file that was put back from an older copy passes its checksums, but lacks entries that the WAL has purged.
    pub(super) fn check_covers_log(
        &self,
        replica: ReplicaId,
        store: &ShardStore,
    ) -> Result<(), OpenShardError> {
        let purged = self
            .host
            .log()
            .group(LogGroup(replica.0))
            .purged()
            .map(|(index, _)| index);
        match store.applied().map(|at| at.index) < purged {
            true => Err(OpenShardError::Corrupt(
                "it is older than the start of its log".to_owned(),
            )),
            false => Ok(()),
        }
    }

    pub(super) fn is_set_aside(&self, replica: ReplicaId) -> bool {
        sync::lock(&self.shared.damaged).contains_key(&replica)
    }

    pub(super) fn set_aside_until(&self, replica: ReplicaId) -> Option<Until> {
        sync::lock(&self.shared.damaged).get(&replica).map(|it| it.until)
    }

    /// Goes on without a replica that does not open, if `error` concerns it alone.
    pub(super) fn tolerate_damage(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        error: ReplicaError,
    ) -> Result<(), ReplicaError> {
        let is_only_placement = shard.is_placement() && self.host.map().placement.keys().eq([&replica]);
        if is_only_placement && error.is_damage() {
            tracing::error!(
                "the placement group's only replica is damaged; see docs/reference/data-directory.md"
            );
        }
        // Seeded bug B94: one damaged replica stops its host.
        if is_only_placement || !error.is_damage() || storage::seeded_bug::is_on("B94") {
            return Err(error);
        }
        match error {
            ReplicaError::Unreadable(failure) => {
                self.set_aside_until_readable(shard, replica, &failure.to_string());
                let this = self.clone();
                self.host
                    .spawn(async move { this.keep_reopening(shard, replica, None).await });
            }
            error => self.set_aside(shard, replica, &error.to_string(), Until::Replaced),
        }
        Ok(())
    }

    /// Stops a running replica whose file has failed a read or a checksum. Returns whether it has.
    pub(crate) async fn stop_if_damaged(&self, shard: ShardId) -> bool {
        if shard.is_placement() {
            return false;
        }
        if self.host.shard(shard).is_none() {
            // Another task may be starting or stopping it.
            drop(self.shared.changing.lock().await);
        }
        let Some(local) = self.host.shard(shard) else {
            return sync::lock(&self.shared.damaged)
                .values()
                .any(|it| it.shard == shard);
        };
        // First, since redb may report as corrupt what it could not read.
        if local.disk.failure().is_some() {
            self.stop_if_unreadable(shard).await;
            return true;
        }
        let Some(cause) = local.store.corruption() else {
            return false;
        };
        let _changing = self.shared.changing.lock().await;
        if self.close_replica(shard, local.group.replica()).await {
            self.set_aside(shard, local.group.replica(), cause, Until::Replaced);
        }
        true
    }

    /// Corruption that a read or a snapshot finds leaves a replica running. It is stopped only where the
    /// others can serve without it, and otherwise goes on serving its intact rows. A replica whose disk has
    /// failed a read always stops.
    pub(crate) async fn watch_for_corruption(self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            for local in self.host.shards_where(|local| local.disk.failure().is_some()) {
                self.stop_if_unreadable(local.group.id()).await;
            }
            for local in self.host.shards_where(|local| local.store.corruption().is_some()) {
                if self.is_dispensable(&local.group.status()) {
                    self.stop_if_damaged(local.group.id()).await;
                }
            }
            for shard in self.host.neighbours().stuck().into_keys() {
                self.stop_if_source_is_lost(shard).await;
            }
        }
    }

    /// Sets aside a merge's target whose local source is damaged or gone. It can never apply the merge entry, and
    /// the merge waits for it as long as it runs.
    async fn stop_if_source_is_lost(&self, shard: ShardId) {
        if !self.host.is_member() {
            return;
        }
        let _changing = self.shared.changing.lock().await;
        let (Some(local), Some(source)) = (self.host.shard(shard), self.host.neighbours().awaited_by(shard))
        else {
            return;
        };
        let replica = local.group.replica();
        if !self.has_lost(source) || !self.has_quorum_without(&local.group.status()) {
            return;
        }
        let cause = format!("it must merge with {source}, whose replica here is damaged or missing");
        let is_unreadable = |it: &Damaged| it.shard == source && it.until == Until::Readable;
        if self.damaged_replicas().values().any(is_unreadable) {
            self.stop_until_readable(&local, &cause, Some(source)).await;
        } else if self.close_replica(shard, replica).await {
            self.set_aside(shard, replica, &cause, Until::Replaced);
        }
    }

    /// Whether no replica of `shard` runs here, and there is no intact file of one.
    pub(super) fn has_lost(&self, shard: ShardId) -> bool {
        let is_intact = |(of, replica): (ShardId, ReplicaId)| of == shard && !self.is_set_aside(replica);
        let files = || self.host.folder().replicas();
        self.host.shard(shard).is_none() && files().is_ok_and(|files| !files.into_iter().any(is_intact))
    }

    /// Whether the other voters are a majority, not counting those known to be silent.
    pub(super) fn has_quorum_without(&self, status: &raft::GroupStatus) -> bool {
        let silent = self.host.unresponsive_peers();
        let remains = |voter: &&ReplicaId| {
            **voter != status.replica
                && status
                    .hosts
                    .get(*voter)
                    .is_some_and(|host| !silent.contains(host))
        };
        let mut configurations = status.voters.iter();
        configurations.all(|voters| voters.iter().filter(remains).count() > voters.len() / 2)
    }

    /// Only a leader knows that all other voters run. That also keeps two damaged replicas from stopping together.
    fn is_dispensable(&self, status: &raft::GroupStatus) -> bool {
        let silent = self.host.unresponsive_peers();
        let runs = |voter: &ReplicaId| {
            status.progress.get(voter).is_some_and(|it| {
                it.matched
                    .is_some_and(|matched| matched + LAG_ENTRIES_MAX >= status.last_index.unwrap_or(0))
            }) && status.hosts.get(voter).is_some_and(|host| !silent.contains(host))
        };
        matches!(&status.voters[..], [voters] if voters.len() >= VOTERS_TO_REPLACE_MIN && voters.iter().all(runs))
    }

    pub(super) fn set_aside(&self, shard: ShardId, replica: ReplicaId, cause: &str, until: Until) {
        let detail = format!(
            "{} is set aside: {cause}",
            self.host.replica_file(shard, replica).display()
        );
        tracing::error!(%shard, %replica, detail, "a replica is damaged; this host runs without it");
        let since_ms = self.host.now_ms();
        sync::lock(&self.shared.damaged).insert(
            replica,
            Damaged {
                shard,
                detail,
                since_ms,
                until,
                awaited_until: None,
            },
        );
    }

    /// Takes the file of a damaged replica out of the way of its deletion.
    pub(super) fn preserve_if_damaged(&self, shard: ShardId, replica: ReplicaId) {
        if sync::lock(&self.shared.damaged).remove(&replica).is_none() {
            return;
        }
        let file = self.host.replica_file(shard, replica);
        let kept = file.with_extension("damaged");
        match self.host.disk().rename(&file, &kept) {
            Ok(()) => {
                tracing::warn!(file = %kept.display(), "a damaged replica has left its group; its file can be deleted")
            }
            Err(error) => tracing::warn!(file = %file.display(), %error, "cannot keep a damaged file"),
        }
    }
}
