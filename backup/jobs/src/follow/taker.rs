//! The stage of a follower that reads the cluster into the scratch directory.
//!
//! Only a chain that has no predecessor to continue begins with a point that is a full backup. Any other begins with an
//! anchor. Then a base is read and uploaded while incremental points go on, and the first point after that is rebased on it.
//!
//! A point that waits for a [lost](crate::outage) shard or keyspace is begun again without it, and is then
//! partial.

use std::cell::Cell;
use std::time::{Duration, Instant};

use godwit_backup::{Backup, Content, Form, History, Manifest, Order, Progress, Unavailable};
use godwit_bucket::{Kind, Point, Stored};
use placement::SavedPolicy;
use placement::auth::ClusterRole;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::sleep;

use super::pipeline::Follower;
use super::queue_room::QueueRoom;
use super::schedule::{ChainSize, Plan, Tip};
use super::thread::on_own_thread;
use crate::BackupError;
use crate::capture::{Capture, new_id};
use crate::env::{naming_role, now_ms};
use crate::error::listed;
use crate::missing::unavailable_parts;
use crate::outage::{PATIENCE, PATIENCE_MIN, may_be_outage};

/// Several lines for each shard of each point would flood the log, so only a backup that takes longer reports.
const QUIET_TIME: Duration = Duration::from_secs(3);

pub(crate) type Queued = (Staged, OwnedSemaphorePermit);

/// A point that waits for its upload.
pub(crate) struct Staged {
    pub(crate) point: Point,
    pub(crate) plan: Plan,
    pub(crate) files: Files,
    /// For its record.
    pub(crate) history: History,
    pub(crate) bytes: u64,
    pub(crate) taken: Instant,
}

/// A backup in the scratch directory, from which it is removed when this is dropped.
pub(crate) struct Files(pub(crate) Backup);

impl Drop for Files {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0.folder));
    }
}

pub(crate) struct Taker<'a> {
    follower: &'a Follower<'a>,
    tip: Tip,
    /// Kept only after a success, so that the next attempt looks for a host that answers.
    capture: Option<Capture<'a>>,
    /// What the last attempt found lost.
    lost: Unavailable,
    room: QueueRoom,
    /// [`Self::room`] bounds it.
    queue: mpsc::UnboundedSender<Queued>,
}

impl<'a> Taker<'a> {
    pub(crate) fn new(follower: &'a Follower<'a>, tip: Tip, queue: mpsc::UnboundedSender<Queued>) -> Self {
        Self {
            follower,
            tip,
            capture: None,
            lost: Unavailable::default(),
            room: QueueRoom::default(),
            queue,
        }
    }

    pub(crate) async fn run(mut self) -> Result<!, BackupError> {
        loop {
            if let Some((anchor, Plan::Anchor)) = Box::pin(self.step(None)).await? {
                Box::pin(self.rebase(anchor)).await?;
            }
        }
    }

    /// Takes points until one is rebased, the base has failed, or the chain has ended.
    async fn rebase(&mut self, point: Point) -> Result<(), BackupError> {
        let (follower, anchor, began) = (self.follower, point.number, Instant::now());
        let Some(form) = self
            .tip
            .manifest
            .as_ref()
            .map(|it| Form::BegunAfter(it.as_base()))
        else {
            return Ok(());
        };
        let (base, policy, made) = (point.base(), self.tip.policy.clone(), Cell::new(None));
        follower.unused_base.set(Some(base.clone()));
        let making = async {
            made.set(Some(make_base(follower, &base, form, policy).await));
            std::future::pending::<!>().await
        };
        let going_on = async {
            let mut plan = Plan::Beside { anchor };
            while follower.head.get().is_some() {
                match made.take() {
                    Some(Ok(base)) => plan = Plan::Rebased { anchor, base },
                    Some(Err(error)) => {
                        follower.warn("a full backup failed, and the chain continues", &error);
                        self.tip
                            .postpone_full(began.elapsed().max(follower.retry_pause()));
                        break;
                    }
                    None => {}
                }
                if let Some((point, _)) = Box::pin(self.step(Some(plan))).await?
                    && point.kind.begins_chain()
                {
                    break;
                }
            }
            Ok::<_, BackupError>(())
        };
        tokio::select! {
            ended = going_on => ended?,
            never = Box::pin(making) => never,
        }
        follower.abandon(&follower.unused_base).await;
        Ok(())
    }

    /// Tries to take and queue one point, and waits until the next is due. Without a plan, it follows the schedule.
    async fn step(&mut self, mut plan: Option<Plan>) -> Result<Option<(Point, Plan)>, BackupError> {
        let (follower, began) = (self.follower, Instant::now());
        let taken = Box::pin(self.take(&mut plan)).await;
        match naming_role(follower.env, ClusterRole::Backup, taken).await {
            Ok(staged) => {
                let taken = (staged.point.clone(), staged.plan);
                if let Ok(permit) = self.room.reserve(staged.bytes).await {
                    drop(self.queue.send((staged, permit)));
                }
                sleep(follower.job.every.saturating_sub(began.elapsed())).await;
                return Ok(Some(taken));
            }
            Err(error @ BackupError::AnotherCluster { .. }) => return Err(error),
            Err(error @ BackupError::NeedsRole(_)) if follower.is_starting() => return Err(error),
            Err(error @ BackupError::Diverged(_)) => follower.end_chain(&error),
            Err(error) => {
                if plan == Some(Plan::Full) {
                    self.tip
                        .postpone_full(began.elapsed().max(follower.retry_pause()));
                }
                follower.pause_after("no point was taken", &error).await;
            }
        }
        Ok(None)
    }

    async fn connect(&mut self) -> Result<Capture<'a>, BackupError> {
        let capture = match self.capture.take() {
            Some(capture) => capture,
            None => Capture::connect(self.follower.env)
                .await?
                .continuous(self.tip.policy.clone()),
        };
        // The points of an empty successor must not hide or expire those of the cluster that was lost.
        match self
            .tip
            .manifest
            .as_ref()
            .filter(|it| it.cluster_id != capture.cluster_id())
        {
            None => Ok(capture),
            Some(saved) => {
                let (saved, found) = (saved.cluster_id.clone(), capture.cluster_id().to_owned());
                Err(BackupError::AnotherCluster { saved, found })
            }
        }
    }

    async fn take(&mut self, plan: &mut Option<Plan>) -> Result<Staged, BackupError> {
        let mut capture = self.connect().await?;
        let staged = Box::pin(self.take_available(&mut capture, plan)).await?;
        self.capture = Some(capture);
        Ok(staged)
    }

    async fn take_available(
        &mut self,
        capture: &mut Capture<'a>,
        plan: &mut Option<Plan>,
    ) -> Result<Staged, BackupError> {
        let (prober, every) = (capture.prober(), self.follower.job.every);
        let patience = every.clamp(PATIENCE_MIN, PATIENCE);
        self.lost = prober.still_lost(&self.lost, patience).await;
        loop {
            let lost = self.lost.clone();
            let outcome = tokio::select! {
                biased;
                taken = Box::pin(self.take_without(&lost, capture, plan)) => Ok(taken),
                more = Box::pin(prober.watch(&lost)) => Err(more),
            };
            self.lost = match outcome {
                Ok(Err(error)) if may_be_outage(&error) => {
                    prober.more_lost(&lost, PATIENCE).await.ok_or(error)?
                }
                Ok(taken) => return taken,
                Err(more) => more,
            };
            let parts = listed(&unavailable_parts(&self.lost));
            self.follower
                .env
                .tell(format!("warning: unavailable, so points are partial: {parts}"));
        }
    }

    /// If it is cancelled, the chain is as it was.
    async fn take_without(
        &mut self,
        lost: &Unavailable,
        capture: &mut Capture<'a>,
        plan: &mut Option<Plan>,
    ) -> Result<Staged, BackupError> {
        if self.follower.head.get().is_none() {
            self.tip.size = ChainSize::default();
        }
        let plan = *plan.get_or_insert(self.tip.plan());
        let plan = if lost.is_empty() { plan } else { plan.in_outage() };
        let (kind, form) = match plan {
            Plan::Full => (Kind::Full, Form::Complete),
            Plan::Anchor => {
                capture.forget_settings();
                (Kind::Incremental, Form::Complete)
            }
            Plan::Incremental | Plan::Beside { .. } => (Kind::Incremental, Form::Sparse),
            Plan::Rebased { anchor, .. } => (Kind::Rebased { anchor }, Form::Sparse),
        };
        let base = self.tip.manifest.as_ref().filter(|_| kind != Kind::Full);
        let order = order(self.follower, base)?;
        let (folder, id) = (order.folder.clone(), order.id.clone());
        let captured = capture
            .run(order, form, lost, &once_slow(self.follower.env.progress))
            .await?;
        let (time_ms, taken, manifest) = (captured.time_ms(), captured.taken, captured.manifest);
        let files = Files(Backup { folder, manifest });
        let bytes = files
            .0
            .packed_bytes()
            .map_err(BackupError::in_file(&files.0.folder))?;
        let mut manifest = files.0.manifest.clone();
        let history = match base {
            Some(base) => {
                manifest = manifest.completed(base.clone());
                capture
                    .advance_history(Some((base, &self.tip.history)), &manifest)
                    .await?
            }
            // They are not worth a full backup, and the next point reads those that are missing.
            None => capture.advance_history(None, &manifest).await.unwrap_or_default(),
        };
        let mut staged = Staged {
            point: Point {
                number: self.tip.number + 1,
                time_ms,
                followed_ms: self.tip.followed_ms(),
                kind,
                id,
                is_encrypted: !self.follower.job.encrypt_to.is_empty(),
                is_partial: manifest.unavailable.is_some(),
            },
            plan,
            files,
            history: history.clone(),
            bytes,
            taken,
        };
        if manifest.sparse {
            staged
                .history
                .retain(|name, mark| self.tip.history.get(name) != Some(mark));
        }
        (self.tip.manifest, self.tip.history) = (Some(manifest), history);
        self.tip.policy = capture.policy().cloned();
        self.advance(&staged);
        Ok(staged)
    }

    fn advance(&mut self, staged: &Staged) {
        let Staged { point, files, .. } = staged;
        warn_of_whole_shards(&files.0.manifest, self.follower.env.progress);
        if point.time_ms < self.tip.time_ms {
            self.follower.env.tell(format!(
                "warning: this machine's clock is behind the time of point {}; --at will refuse the times in doubt",
                self.tip.number
            ));
        }
        (self.tip.number, self.tip.time_ms) = (point.number, point.time_ms);
        self.tip.size.add(point, staged.bytes_with_base());
        if point.kind.begins_chain() {
            self.tip.is_unchecked = false;
            self.follower.head.set(Some(point.number));
            // From now on its point may be committed, so only pruning may delete it.
            self.follower.unused_base.set(None);
        }
    }
}

impl Staged {
    pub(crate) fn base(&self) -> Option<Stored> {
        match self.plan {
            Plan::Rebased { base, .. } => Some(base),
            _ => None,
        }
    }

    pub(crate) fn bytes_with_base(&self) -> u64 {
        self.bytes + self.base().map_or(0, |base| base.bytes)
    }

    /// The lowest number of a base that a later point may be rebased on.
    pub(crate) fn pending_base(&self) -> u64 {
        match self.plan {
            Plan::Beside { anchor } => anchor,
            _ => self.point.number,
        }
    }
}

/// Reads a full backup through connections of its own, and uploads it.
async fn make_base(
    follower: &Follower<'_>,
    base: &Point,
    form: Form,
    policy: Option<SavedPolicy>,
) -> Result<Stored, BackupError> {
    let (env, order) = (follower.env.clone(), order(follower, None)?);
    let reading = on_own_thread(move || async move {
        let (folder, mut capture) = (
            order.folder.clone(),
            Capture::connect(&env).await?.continuous(policy),
        );
        let none = Unavailable::default();
        let manifest = capture
            .run(order, form, &none, &once_slow(env.progress))
            .await?
            .manifest;
        Ok::<_, BackupError>(Files(Backup { folder, manifest }))
    });
    let files = reading.await.map_err(BackupError::Process)??;
    let upload = async || {
        follower
            .repository
            .upload(base, &files.0, &follower.job.encrypt_to, follower.env.progress)
            .await
    };
    Ok(follower.retry(upload).await?)
}

fn order(follower: &Follower<'_>, base: Option<&Manifest>) -> Result<Order, BackupError> {
    let id = new_id(follower.scratch)?;
    Ok(Order {
        folder: follower.scratch.join(&id),
        base: base.cloned().map(Backup::without_files),
        id,
        begun_ms: now_ms(),
        piece: follower.job.piece,
    })
}

fn once_slow(tell: Progress<'static>) -> impl Fn(String) + Sync {
    let began = Instant::now();
    move |line| {
        if began.elapsed() >= QUIET_TIME {
            tell(line)
        }
    }
}

fn warn_of_whole_shards(manifest: &Manifest, tell: Progress<'_>) {
    let whole = manifest
        .shards
        .iter()
        .filter(|shard| shard.content == Content::Whole);
    if let count @ 1.. = whole.count() {
        tell(format!(
            "warning: shards that were saved whole, because their history since the last point is gone: {count}. \
             Keep --every, and outages of the destination, below limits.retention_ms"
        ));
    }
}
