//! Copying ahead for merges: one task for each, which follows the source until the merge is applied.
//!
//! The task also keeps both shards checkpointed, since the merge needs a checkpoint of each while requests wait. It holds
//! up the source's garbage collection, so it ends soon after the controller stops asking for it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join;
use placement::MigrationId;
use raft::{MachineFault, Urgency};
use storage::shard::{AbsorbError, CaptureError, Intake};
use tokio::sync::watch;
use tokio::time::Instant;

use super::Replicas;
use crate::host::{DiskClaim, DiskJob, Host, HostFailure, LocalShard};

/// How long an order keeps the task going.
const ORDER_LIFE: Duration = Duration::from_secs(15);
/// Between two rounds of catching up.
const ROUND_PAUSE: Duration = Duration::from_millis(10);
/// After a round this short, little is left for the merge itself.
const SHORT_ROUND: Duration = Duration::from_millis(30);
/// Unsaved bytes that are checkpointed after a round.
const UNSAVED_BYTES: u64 = 128 << 10;
/// The same for the target within a round, whose regular checkpoints find it busy.
const UNSAVED_BYTES_IN_ROUND: u64 = 16 << 20;

/// Why a host has stopped copying ahead. The merge then copies with requests paused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IntakeError {
    #[error("the merge is no longer asked for")]
    Abandoned,
    #[error("the host is short of disk space")]
    NoSpace,
    #[error(transparent)]
    Replica(#[from] MachineFault),
    #[error(transparent)]
    Copy(#[from] AbsorbError),
}

/// Whether the copy is close behind its source.
type Readiness = Result<bool, Arc<IntakeError>>;

/// The latest order for each merge. It outlives a task that failed, so that repeating it starts no other.
#[derive(Default)]
pub(super) struct Intakes(Mutex<BTreeMap<MigrationId, (Instant, watch::Receiver<Readiness>)>>);

impl Intakes {
    fn current(&self) -> MutexGuard<'_, BTreeMap<MigrationId, (Instant, watch::Receiver<Readiness>)>> {
        let mut orders = self.0.lock().expect("no panic under this lock");
        orders.retain(|_, (asked, _)| asked.elapsed() < ORDER_LIFE);
        orders
    }
}

struct Task {
    host: Host,
    intakes: Arc<Intakes>,
    merge: MigrationId,
    target: LocalShard,
    source: LocalShard,
    readiness: watch::Sender<Readiness>,
    _claim: DiskClaim,
}

impl Replicas {
    /// Starts or prolongs the copy of `source` into `target`, and waits until it is close behind.
    pub(crate) async fn copy_ahead(
        &self,
        merge: MigrationId,
        target: LocalShard,
        source: LocalShard,
    ) -> Readiness {
        // An error would start the merge, which then copies whether there is room or not.
        let bytes = source.store.rewrite_bytes().max(source.store.stats().bytes);
        let Ok(claim) = self.host.claim_disk(target.group.id(), DiskJob::Merge, bytes) else {
            return Ok(false);
        };
        let mut readiness = {
            let mut orders = self.shared.intakes.current();
            let (asked, readiness) = orders.entry(merge).or_insert_with(|| {
                let (readiness, receiver) = watch::channel(Ok(false));
                let task = Task {
                    host: self.host.clone(),
                    intakes: self.shared.intakes.clone(),
                    merge,
                    target,
                    source,
                    readiness,
                    _claim: claim,
                };
                self.host.spawn(task.run());
                (Instant::now(), receiver)
            });
            *asked = Instant::now();
            readiness.clone()
        };
        let settled = readiness.wait_for(|now| !matches!(now, Ok(false))).await;
        settled.map_or(Ok(false), |now| (*now).clone())
    }
}

impl Task {
    async fn run(self) {
        let Err(error) = self.follow().await;
        tracing::debug!(migration = %self.merge, %error, "stopped copying ahead");
        if matches!(error, IntakeError::Copy(AbsorbError::Copy(_))) {
            // Finds out whether the failed write has left the file unusable.
            drop(self.save(&self.target, 0, Urgency::Awaited).await);
        }
        drop(self.readiness.send_replace(Err(Arc::new(error))));
    }

    async fn follow(&self) -> Result<!, IntakeError> {
        let mut urgency = Urgency::Background;
        self.save(&self.target, 0, urgency).await?;
        let intake = loop {
            let (target, source) = (self.target.store.clone(), self.source.store.clone());
            let begin = move || target.begin_intake(&source);
            match self.target.group.write_exclusively(urgency, begin).await? {
                // The source is being folded.
                Err(AbsorbError::Busy(CaptureError::InProgress)) => self.check_wanted()?,
                begun => break begun?,
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        };
        let mut previous = Duration::MAX;
        loop {
            let began = Instant::now();
            self.catch_up(&intake, urgency).await?;
            let took = began.elapsed();
            // Once rounds stop getting shorter, waiting gains nothing.
            let is_ready = took <= SHORT_ROUND || took >= previous;
            if is_ready && matches!(self.readiness.send_replace(Ok(true)), Ok(false)) {
                tracing::info!(migration = %self.merge, last_round = ?took, "copied ahead for a merge");
            }
            // From now on the merge may have to wait for a round.
            (previous, urgency) = (took, Urgency::Awaited);
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    async fn catch_up(&self, intake: &Arc<Intake>, urgency: Urgency) -> Result<(), IntakeError> {
        loop {
            self.check_wanted()?;
            let intake = intake.clone();
            let advance = move || intake.advance(Intake::SLICE_BYTES);
            if self.target.group.write_exclusively(urgency, advance).await?? {
                break;
            }
            self.save(&self.target, UNSAVED_BYTES_IN_ROUND, urgency).await?;
        }
        // The merge takes its own checkpoints now, and would have to wait for these.
        if self.source.store.is_frozen() {
            return Ok(());
        }
        let [target, source] =
            [&self.target, &self.source].map(|local| self.save(local, UNSAVED_BYTES, urgency));
        let (target, source) = join(target, source).await;
        Ok(target.and(source)?)
    }

    fn check_wanted(&self) -> Result<(), IntakeError> {
        if self.host.space().own().1.is_some() {
            return Err(IntakeError::NoSpace);
        }
        // No more orders come once the source is frozen. The merge or a thaw outdates the intake.
        let is_asked = self.intakes.current().contains_key(&self.merge);
        let source = self.host.shard(self.source.group.id());
        let is_wanted = source.is_some_and(|local| {
            local.group.replica() == self.source.group.replica() && (is_asked || local.store.is_frozen())
        });
        is_wanted.then_some(()).ok_or(IntakeError::Abandoned)
    }

    /// Checkpoints a replica that has this much to save. A failure stops the host, unless a read has failed.
    async fn save(&self, local: &LocalShard, bytes_min: u64, urgency: Urgency) -> Result<(), MachineFault> {
        if local.group.dirty_bytes() < bytes_min {
            return Ok(());
        }
        local.group.checkpoint(urgency).await.inspect_err(|fault| {
            if !fault.is_harmless() && local.disk.failure().is_none() {
                self.host.fail(HostFailure::Replica {
                    shard: local.group.id(),
                    reason: fault.to_string(),
                });
            }
        })
    }
}
