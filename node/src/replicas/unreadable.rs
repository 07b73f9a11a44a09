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
use raft::OpenGroupError;
use storage::shard::OpenShardError;

use super::damage::Until;
use super::local::OpenFile;
use super::{ReplicaError, Replicas};
use crate::host::{FolderError, LocalShard};
use crate::machine::OpenPlacementError;
use crate::sync;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longer than the controller waits for an absent replica, so one that opens and fails in turn is replaced.
const PAUSE_MAX: Duration = Duration::from_secs(16);
/// After this time without a failure, a replica's pauses start again from the shortest.
const QUIET_PERIOD: Duration = Duration::from_secs(60);
/// How long a forced recovery waits for a replica. It spans several of the longest pauses.
const RECOVERY_WAIT: Duration = Duration::from_secs(60);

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

impl ReplicaError {
    /// Whether another attempt to reopen the replica may succeed.
    fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Unreadable(_)
                | Self::Open(OpenShardError::Io(_))
                | Self::Placement(OpenPlacementError::Io { .. })
                | Self::Folder(FolderError::Io { .. })
                | Self::Group(OpenGroupError::Storage { .. })
        )
    }
}

impl Replicas {
    /// Stops the shard's replica if a read of its file has failed. It can neither read nor checkpoint, so it
    /// stops even where the shard has no quorum without it.
    pub(super) async fn stop_if_unreadable(&self, shard: ShardId) {
        let _changing = self.shared.changing.lock().await;
        self.stop_if_read_failed(shard).await;
    }

    /// The same, for a caller that holds `changing`.
    pub(super) async fn stop_if_read_failed(&self, shard: ShardId) {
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

    /// Whether a forced recovery must wait for the replica to be reopened. The first call begins the wait.
    pub(super) fn keeps_recovery_waiting(&self, replica: ReplicaId) -> bool {
        let now = self.host.uptime();
        let mut damaged = sync::lock(&self.shared.damaged);
        let awaited = damaged.get_mut(&replica).filter(|it| it.until == Until::Readable);
        awaited.is_some_and(|it| now < *it.awaited_until.get_or_insert(now + RECOVERY_WAIT))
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
                Err(error) if error.may_pass() => {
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

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;

    use client::{Client, ClientConfig};
    use placement::{KeyRange, Predecessor};
    use raft::Urgency;
    use storage::sim_disk::SimDisk;

    use super::*;
    use crate::host::{FencedBy, Host};
    use crate::replicas::merges::tests::{UPPER, absorption, freeze, split};
    use crate::replicas::{Beginning, RecoverError};
    use crate::serve::testing::{PATIENCE, Served, eventually, on_a_runtime};

    const REPLICAS: &str = "/host/replicas/";
    /// Above the key at which the shard is split. Their values do not fit into the file's cache.
    const KEYS: [&str; 12] = ["n", "o", "p", "q", "r", "s", "t", "u", "v", "w", "x", "y"];
    const VALUE_BYTES: usize = 256 << 10;

    /// A host with the only replica of a shard, whose rows are in its file.
    async fn with_rows(disk: &Arc<SimDisk>) -> (Served, LocalShard) {
        let served = Served::start(disk, |_, _| {}).await;
        served.init().await;
        let client = Client::connect(ClientConfig::new([served.host.address()])).await;
        let client = client.unwrap().with_deadline(PATIENCE);
        for key in KEYS {
            client.put(key, vec![7; VALUE_BYTES]).await.unwrap();
        }
        let local = served.host.shards().remove(0);
        local.group.checkpoint(Urgency::Awaited).await.unwrap();
        (served, local)
    }

    fn has_rows(host: &Host, shard: ShardId) -> bool {
        host.shard(shard).is_some_and(|local| {
            let read = |key: &&str| local.store.get(key.as_bytes());
            let mut pairs = KEYS.iter().map(read);
            pairs.all(|pair| matches!(pair, Ok(Some(pair)) if pair.value.len() == VALUE_BYTES))
        })
    }

    /// Mends the disk, and expects all rows in `shard`, no alarm and a running host.
    async fn assert_heals(served: Served, disk: &SimDisk, shard: ShardId) {
        disk.mend();
        let replicas = &served.node.replicas;
        eventually(|| !replicas.has_damaged_replica() && has_rows(&served.host, shard)).await;
        served.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_only_replica_is_set_aside_after_a_failed_read_until_its_disk_recovers() {
        let disk = Arc::new(SimDisk::new(1));
        let (served, local) = with_rows(&disk).await;
        let (replicas, shard) = (&served.node.replicas, local.group.id());
        disk.fail_reads(REPLICAS, u64::MAX);
        assert!(!has_rows(&served.host, shard));
        eventually(|| replicas.has_damaged_replica()).await;
        let detail = &replicas.damaged_replicas()[&local.group.replica()].detail;
        assert!(detail.contains("a read failed"), "{detail}");
        assert!(replicas.file_to_reopen().await.is_some());
        // A task that finds the failure later must not stop the host.
        assert!(replicas.stop_if_damaged(shard).await);
        assert_heals(served, &disk, shard).await;
    }

    #[test]
    fn a_host_starts_without_a_replica_that_it_cannot_read() {
        assert_starts_despite(|disk, files| disk.fail_reads(files, u64::MAX));
    }

    #[test]
    fn a_host_starts_without_a_replica_that_it_cannot_open() {
        assert_starts_despite(SimDisk::fail_lookups);
    }

    /// `fault` gets the beginning of the paths of the shard's files.
    fn assert_starts_despite(fault: fn(&SimDisk, &str)) {
        let disk = Arc::new(SimDisk::new(1));
        let shard = on_a_runtime(async {
            let (served, local) = with_rows(&disk).await;
            served.stop().await;
            local.group.id()
        });
        disk.crash();
        fault(&disk, &format!("{REPLICAS}s{}-", shard.0));
        on_a_runtime(async {
            let served = Served::start(&disk, |_, _| {}).await;
            eventually(|| served.host.is_member()).await;
            assert!(served.node.replicas.has_damaged_replica());
            assert_heals(served, &disk, shard).await;
        });
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_split_that_cannot_read_its_rows_keeps_them() {
        let disk = Arc::new(SimDisk::new(1));
        let (served, lower) = with_rows(&disk).await;
        let replicas = &served.node.replicas;
        let changing = replicas.lock_changes().await;
        split(&served.host, &lower).await;
        disk.fail_reads(REPLICAS, u64::MAX);
        drop(changing);
        eventually(|| replicas.has_damaged_replica()).await;
        // An empty replica would take the place of the one with the rows.
        let beginning = Beginning {
            range: KeyRange::full(),
            generation: lower.store.generation(),
            limits: BTreeMap::new(),
        };
        let of = Predecessor {
            shard: lower.group.id(),
            replica: lower.group.replica(),
            generation: lower.store.generation(),
        };
        let made = replicas
            .create_successor(UPPER, ReplicaId(UPPER.0), beginning, of)
            .await;
        assert_matches!(made, Err(ReplicaError::ToCome(_)));
        assert_heals(served, &disk, UPPER).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_merge_that_cannot_read_its_source_ends_once_it_can() {
        let disk = Arc::new(SimDisk::new(1));
        let (served, lower) = with_rows(&disk).await;
        let host = &served.host;
        split(host, &lower).await;
        let upper = freeze(host).await;
        eventually(|| !upper.store.must_keep_frozen()).await;
        disk.fail_reads(&format!("{REPLICAS}s{}-", UPPER.0), u64::MAX);
        let (group, entry) = (lower.group.clone(), absorption(host, &lower, &upper));
        tokio::spawn(async move { drop(group.propose(entry).await) });
        eventually(|| lower.disk.failure().is_some()).await;
        assert_heals(served, &disk, lower.group.id()).await;
    }

    /// A host whose only replica has just failed a read, and stays unreadable.
    async fn with_failed_read(disk: &Arc<SimDisk>) -> (Served, ShardId, ReplicaId) {
        let (served, local) = with_rows(disk).await;
        disk.fail_reads(REPLICAS, u64::MAX);
        assert!(!has_rows(&served.host, local.group.id()));
        (served, local.group.id(), local.group.replica())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_forced_recovery_waits_for_a_survivor_that_can_be_read_again() {
        let disk = Arc::new(SimDisk::new(1));
        let (served, shard, replica) = with_failed_read(&disk).await;
        let replicas = &served.node.replicas;
        let refused = replicas.fence_replica(shard, replica, 1).await;
        assert_matches!(refused, Err(RecoverError::Awaited(_)));
        disk.mend();
        eventually(|| !replicas.has_damaged_replica() && has_rows(&served.host, shard)).await;
        replicas.fence_replica(shard, replica, 1).await.unwrap();
        assert!(replicas.fenced_by(replica).is_some());
        served.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_forced_recovery_gives_up_a_replica_that_stays_unreadable() {
        let disk = Arc::new(SimDisk::new(1));
        let (served, shard, replica) = with_failed_read(&disk).await;
        let replicas = &served.node.replicas;
        replicas.fence_replica(shard, replica, 1).await.unwrap_err();
        for damaged in sync::lock(&replicas.shared.damaged).values_mut() {
            damaged.awaited_until = damaged.awaited_until.map(|until| until - RECOVERY_WAIT);
        }
        replicas.fence_replica(shard, replica, 1).await.unwrap();
        assert!(replicas.has_tombstone(replica));
        served.stop().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_superseded_replica_that_cannot_be_read_is_kept_and_not_reopened() {
        let disk = Arc::new(SimDisk::new(1));
        let (served, shard, replica) = with_failed_read(&disk).await;
        let replicas = &served.node.replicas;
        replicas.stop_if_unreadable(shard).await;
        let changing = replicas.lock_changes().await;
        replicas.retire(replica, FencedBy::roster(shard)).await.unwrap();
        assert!(replicas.fenced_by(replica).is_some() && !replicas.may_return(replica));
        assert!(
            served
                .host
                .folder()
                .replicas()
                .unwrap()
                .contains(&(shard, replica))
        );
        drop(changing);
        served.stop().await;
    }

    #[test]
    fn reopening_goes_on_after_a_failed_listing_or_start_and_ends_at_damage() {
        let listing = ReplicaError::Folder(FolderError::Io {
            path: REPLICAS.into(),
            source: std::io::ErrorKind::TimedOut.into(),
        });
        let start = ReplicaError::Group(OpenGroupError::Storage {
            group: 1,
            replica: 1,
            reason: String::new(),
        });
        assert!(listing.may_pass() && start.may_pass());
        assert!(!ReplicaError::Open(OpenShardError::Corrupt(String::new())).may_pass());
        assert!(!ReplicaError::Superseded(ReplicaId(1)).may_pass());
    }

    #[test]
    fn a_host_starts_although_it_cannot_look_up_the_file_of_a_destroyed_replica() {
        let disk = Arc::new(SimDisk::new(1));
        let shard = on_a_runtime(async {
            let (served, local) = with_rows(&disk).await;
            // As if it crashed before the deletion.
            served
                .node
                .replicas
                .write_tombstone(local.group.replica())
                .unwrap();
            served.stop().await;
            local.group.id()
        });
        disk.crash();
        disk.fail_lookups(&format!("{REPLICAS}s{}-", shard.0));
        on_a_runtime(async {
            let served = Served::start(&disk, |_, _| {}).await;
            eventually(|| served.host.is_member()).await;
            served.stop().await;
        });
    }

    #[test]
    fn pauses_double_until_a_replica_has_been_quiet() {
        let mut pauses = Pauses::default();
        let pause_s = |now_s| {
            pauses
                .after_failure(ReplicaId(1), Duration::from_secs(now_s))
                .as_secs()
        };
        assert_eq!([0, 1, 3, 7, 15, 31, 91].map(pause_s), [1, 2, 4, 8, 16, 16, 1]);
    }
}
