//! Erasure: removes the bytes of expired versions from a host's files.
//!
//! Garbage collection leaves them in free pages of shard files, in the WAL, and in recycled segments. So an erasure
//! collects each replica completely, rewrites its file, purges its log, and replaces all segments by a new file. It
//! runs twice a day. One on request first waits for all that was deleted before it to expire. Removed files
//! are unlinked, not overwritten.

mod requests;
mod waiting;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join;
use futures_util::{StreamExt, stream};
use placement::{ReplicaId, ShardId};
use raft::{Group, MachineFault, Urgency};
use storage::shard::{Removals, RewriteError, Sweep};
use tokio::time::{sleep, timeout};

use super::maintenance::file_failed;
use super::retention::propose_empty_entry;
use crate::host::{DiskJob, Host, LocalShard};
use crate::replicas::Replicas;
use crate::windows::Windows;

pub(crate) use self::requests::Progress;

/// A host that is down at one of these times still erases within a day.
const PERIOD_MS: u64 = 12 * 3_600_000;
/// Between the times of consecutive hosts, so that a shard's replicas do not rewrite together.
const STAGGER_MS: u64 = 37 * 60_000;
const SCHEDULE_PAUSE: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(30 * 60);
const POLL_PAUSE: Duration = Duration::from_millis(50);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
/// For a merge, a snapshot or a purge to get out of the way.
const BUSY_TIMEOUT: Duration = Duration::from_secs(120);
const GROUPS_AT_ONCE: usize = 16;
/// Replicas that arrive or change their range meanwhile need another round.
const ROUNDS_MAX: usize = 8;

/// Why expired data may remain on a host. The other steps of the erasure were done.
#[derive(Clone, Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum EraseError {
    #[error("shard {0} has no quorum or this replica lags, so it may not know what was deleted")]
    Behind(u64),
    #[error("shard {0} stayed busy with a merge, a split or a snapshot")]
    Busy(u64),
    #[error("the file of shard {shard} was not rewritten: {cause}")]
    Rewrite { shard: u64, cause: String },
    #[error("the replicas {0:?} still need old WAL segments")]
    Pinned(Vec<u64>),
    #[error("the WAL was not replaced: {0}")]
    Wal(String),
    #[error("{0} belongs to a replica that is damaged, fenced or not open yet")]
    Closed(String),
    #[error("a file that no replica uses was not deleted: {0}")]
    Leftover(String),
    #[error("replicas kept arriving, splitting or merging; pause the balancer")]
    Unsettled,
    #[error("the samples of accesses were not cleared: {0}")]
    Samples(String),
    #[error("it gave up {0}")]
    Stalled(String),
    #[error("a keyspace's history holds deleted or overwritten data; compact {0}")]
    History(String),
}

#[derive(Default)]
struct Erasures {
    /// Held during each rewrite. Has what each replica had removed when its file was last rewritten.
    rewritten: tokio::sync::Mutex<BTreeMap<ReplicaId, Removals>>,
    /// The oldest first.
    requests: Mutex<VecDeque<requests::Request>>,
}

/// Runs a host's erasures. A cheap handle.
#[derive(Clone)]
pub struct Eraser {
    host: Host,
    replicas: Replicas,
    windows: Windows,
    erasures: Arc<Erasures>,
}

impl Eraser {
    pub(crate) fn new(host: Host, replicas: Replicas, windows: Windows) -> Self {
        Self {
            host,
            replicas,
            windows,
            erasures: Arc::default(),
        }
    }

    /// The samples have a loop of their own, since their lookups can take hours, or fail on distant shards.
    pub(crate) async fn erase_periodically(self) {
        let forget = || async {
            let forgotten = Box::pin(self.windows.forget_deleted_keys()).await;
            if let Err(error) = &forgotten {
                tracing::warn!(%error, "the samples of accesses may still name deleted keys");
            }
            forgotten.is_ok()
        };
        let erase = || async { self.erase_all().await.is_ok() };
        join(self.in_each_period(erase), self.in_each_period(forget)).await;
    }

    /// Repeats `attempt` until it succeeds. It goes by the wall clock, which unlike an uptime goes on through
    /// restarts.
    async fn in_each_period<F: Future<Output = bool>>(&self, attempt: impl Fn() -> F) {
        let period = || {
            self.host
                .now_ms()
                .wrapping_add(self.host.id().0.wrapping_mul(STAGGER_MS))
                / PERIOD_MS
        };
        let mut done = period();
        loop {
            sleep(SCHEDULE_PAUSE).await;
            let due = period();
            if due != done {
                match attempt().await {
                    true => done = due,
                    false => sleep(RETRY_PAUSE).await,
                }
            }
        }
    }

    /// Erases what has expired in one replica, and replaces the WAL. It goes on if the caller is cancelled.
    ///
    /// # Errors
    /// The first step that failed.
    pub async fn erase_replica(&self, local: LocalShard) -> Result<(), EraseError> {
        let (owner, (done, outcome)) = (self.clone(), tokio::sync::oneshot::channel());
        self.host
            .spawn(async move { drop(done.send(owner.erase(&[local]).await)) });
        let stopping = || Err(EraseError::Wal("the host is stopping".to_owned()));
        outcome.await.unwrap_or_else(|_| stopping())
    }

    async fn erase_all(&self) -> Result<(), EraseError> {
        let all_open = self.check_none_to_reopen().await;
        let erased = self.erase_until_settled().await.and(all_open);
        let outcome = erased.and(self.delete_leftovers().await);
        match &outcome {
            Ok(()) => tracing::info!("erased the data that is past its retention"),
            Err(error) => tracing::warn!(%error, "data that is past its retention may remain"),
        }
        outcome
    }

    /// To be called right before the replicas are listed. One that is reopened later would pass for cleaned.
    async fn check_none_to_reopen(&self) -> Result<(), EraseError> {
        let file = self.replicas.file_to_reopen().await;
        file.map_or(Ok(()), |file| Err(EraseError::Closed(file.display().to_string())))
    }

    async fn erase_until_settled(&self) -> Result<(), EraseError> {
        let (mut seen, mut outcome) = (BTreeSet::new(), Ok(()));
        for round in 0..ROUNDS_MAX {
            let mut shards = self.host.shards();
            shards.retain(|local| seen.insert((local.group.replica(), local.store.range().r#gen)));
            if shards.is_empty() && round > 0 {
                return outcome;
            }
            outcome = outcome.and(self.erase(&shards).await);
        }
        outcome.and(Err(EraseError::Unsettled))
    }

    async fn erase(&self, shards: &[LocalShard]) -> Result<(), EraseError> {
        let catching_up = Vec::from_iter(shards.iter().map(|local| self.catch_up(local)));
        let caught_up: Vec<_> = stream::iter(catching_up)
            .buffer_unordered(GROUPS_AT_ONCE)
            .collect()
            .await;
        let collected = self.collect_all(shards).await;
        let replaced = replace_wal(&self.host).await;
        collected.and(replaced).and(caught_up.into_iter().collect())
    }

    async fn collect_all(&self, shards: &[LocalShard]) -> Result<(), EraseError> {
        let (rewritten, mut outcome) = (&self.erasures.rewritten, Ok(()));
        for local in shards {
            let collected = self.collect(local, &mut *rewritten.lock().await).await;
            // A replica that has left meanwhile took its file along.
            if !self.replicas.has_tombstone(local.group.replica()) {
                outcome = outcome.and(collected);
            }
        }
        rewritten
            .lock()
            .await
            .retain(|replica, _| !self.replicas.has_tombstone(*replica));
        outcome
    }

    /// Waits until the replica has applied the deletions so far, and an entry that expires those which are old enough.
    async fn catch_up(&self, local: &LocalShard) -> Result<(), EraseError> {
        let (shard, began_ms) = (local.group.id(), local.now_ms(&self.host));
        let is_due = || {
            local
                .store
                .next_expiry_ms()
                .is_some_and(|at_ms| at_ms <= began_ms)
        };
        let catching_up = async {
            while !self.replicas.has_tombstone(local.group.replica()) {
                let is_current = local.group.read_index_here().await.is_ok();
                if is_current && !is_due() {
                    return;
                }
                if is_current && local.group.is_leader() && self.host.has_served_version() {
                    propose_empty_entry(&self.host, local.clone()).await;
                }
                sleep(POLL_PAUSE).await;
            }
        };
        let patience = if self.host.has_quorum(shard) {
            CATCH_UP_TIMEOUT
        } else {
            Duration::ZERO
        };
        let caught_up = timeout(patience, catching_up).await;
        caught_up.map_err(|_| EraseError::Behind(shard.0))
    }

    async fn collect(
        &self,
        local: &LocalShard,
        rewritten: &mut BTreeMap<ReplicaId, Removals>,
    ) -> Result<(), EraseError> {
        let (ShardId(shard), replica) = (local.group.id(), local.group.replica());
        let failed = |cause: String| EraseError::Rewrite { shard, cause };
        let until = self.host.uptime() + BUSY_TIMEOUT;
        while self.host.uptime() < until {
            let removals = match local.store.sweep_all() {
                Sweep::Done(removals) if rewritten.get(&replica) == Some(&removals) => return Ok(()),
                Sweep::Done(removals) => Some(removals),
                Sweep::Busy => None,
                Sweep::Progress => {
                    tokio::task::yield_now().await;
                    continue;
                }
            };
            if let Some(removals) = removals {
                let store = local.store.clone();
                let _claim =
                    match self
                        .host
                        .claim_disk(ShardId(shard), DiskJob::Rewrite, store.rewrite_bytes())
                    {
                        Ok(claim) => claim,
                        Err(shortage) if shortage.is_brief() => {
                            sleep(POLL_PAUSE).await;
                            continue;
                        }
                        Err(shortage) => return Err(failed(shortage.to_string())),
                    };
                match local.group.try_checkpoint(Urgency::Awaited).await {
                    Ok(()) if local.store.awaits_fold() => {}
                    Ok(()) => match self.host.background(move || store.rewrite()).await {
                        Ok(_) => {
                            rewritten.insert(replica, removals);
                            return Ok(());
                        }
                        Err(RewriteError::Busy(_)) => {}
                        Err(error @ RewriteError::UnknownOutcome(_)) => {
                            file_failed(&self.host, &self.replicas, local, error.to_string()).await;
                            return Err(failed(error.to_string()));
                        }
                        Err(error) => return Err(failed(error.to_string())),
                    },
                    Err(MachineFault::Busy) => {}
                    Err(fault) => return Err(failed(fault.to_string())),
                }
            }
            sleep(POLL_PAUSE).await;
        }
        Err(EraseError::Busy(shard))
    }

    /// Deletes the files of damaged replicas that have been replaced, and of replicas that a crash has left unfinished.
    /// Fails if a replica's file is there and not in use.
    async fn delete_leftovers(&self) -> Result<(), EraseError> {
        let (disk, any) = (
            self.host.disk(),
            self.host.replica_file(ShardId::PLACEMENT, ReplicaId(0)),
        );
        let deleting = move || {
            for file in disk.list(any.parent().unwrap_or(&any))? {
                let is_leftover = match file.extension().and_then(|it| it.to_str()) {
                    Some("damaged") => true,
                    // A replica that exists removes its own.
                    Some("new" | "import" | "rewrite" | "survivor" | "stage") => {
                        !disk.exists(&file.with_extension(""))?
                    }
                    _ => false,
                };
                if is_leftover {
                    disk.remove(&file)?;
                }
            }
            std::io::Result::Ok(())
        };
        let deleted = {
            // No replica is being created meanwhile.
            let _changing = self.replicas.lock_changes().await;
            self.host.blocking(deleting).await
        };
        deleted.map_err(|error| EraseError::Leftover(error.to_string()))?;
        let closed = || {
            let files = self.host.folder().replicas();
            let mut files = files.map_err(|error| EraseError::Leftover(error.to_string()))?;
            files.retain(|(shard, replica)| {
                !shard.is_placement()
                    && self
                        .host
                        .shard(*shard)
                        .is_none_or(|local| local.group.replica() != *replica)
            });
            Ok::<_, EraseError>(files)
        };
        // One that is being created or destroyed is closed only for a moment.
        let (mut left, until) = (closed()?, self.host.uptime() + CATCH_UP_TIMEOUT);
        while let Some(&(shard, replica)) = left.first() {
            if self.host.uptime() >= until {
                return Err(EraseError::Closed(
                    self.host.replica_file(shard, replica).display().to_string(),
                ));
            }
            sleep(POLL_PAUSE).await;
            let still = closed()?;
            left.retain(|file| still.contains(file));
        }
        Ok(())
    }
}

/// A member that lacks purged entries gets a snapshot.
async fn replace_wal(host: &Host) -> Result<(), EraseError> {
    let (log, until) = (host.log(), host.uptime() + BUSY_TIMEOUT);
    if !host.has_room_for_segment() {
        return Err(EraseError::Wal(
            "the disk has no room for another segment".to_owned(),
        ));
    }
    // Before the seal, or compaction of the WAL could copy old entries past it.
    let mut left = groups_before(host, u64::MAX).unwrap_or_default();
    while !left.is_empty() {
        if host.uptime() >= until {
            return Err(EraseError::Pinned(left));
        }
        left = purge(host, &left).await;
    }
    let mut first = log.seal();
    loop {
        // The second sync follows the deletion of the files that the first has dropped.
        sync_wal(host).await?;
        match groups_before(host, first) {
            None => return sync_wal(host).await,
            Some(pinning) if host.uptime() >= until => return Err(EraseError::Pinned(pinning)),
            // Dead segments leave with the next commit that has records.
            Some(pinning) if pinning.is_empty() => first = first.min(log.seal()),
            Some(pinning) => drop(purge(host, &pinning).await),
        }
    }
}

fn groups_before(host: &Host, sequence: u64) -> Option<Vec<u64>> {
    let groups = host.log().groups_before(sequence)?;
    Some(groups.into_iter().map(|group| group.0).collect())
}

/// Purges what these replicas have applied, and returns those that are open and have not finished.
async fn purge(host: &Host, replicas: &[u64]) -> Vec<u64> {
    let mut groups = host.groups();
    groups.retain(|group| replicas.contains(&group.replica().0));
    let purge = async |group: Group| {
        let purged = timeout(CATCH_UP_TIMEOUT, group.leave_log_behind()).await;
        (!matches!(purged, Ok(Ok(())))).then(|| group.replica().0)
    };
    let purges = stream::iter(Vec::from_iter(groups.into_iter().map(purge)));
    let left: Vec<_> = purges.buffer_unordered(GROUPS_AT_ONCE).collect().await;
    sleep(POLL_PAUSE).await;
    left.into_iter().flatten().collect()
}

async fn sync_wal(host: &Host) -> Result<(), EraseError> {
    let (done, synced) = tokio::sync::oneshot::channel();
    host.log().probe(Box::new(move |result| drop(done.send(result))));
    let synced = synced.await.map_err(|error| EraseError::Wal(error.to_string()))?;
    synced.map_err(|fault| EraseError::Wal(fault.to_string()))
}
