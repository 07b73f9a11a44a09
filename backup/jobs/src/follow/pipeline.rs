//! The follower: a pipeline that takes restore points, commits them in order, and prunes.
//!
//! One stage reads the cluster into the scratch directory, and another uploads. A bounded queue lies between them,
//! so a long upload or a short outage of the destination does not let the cluster's history run out. A third reads the
//! chain back. Each stage retries its own failures. The only lasting state is the repository, whose newest chain a
//! restart checks and continues. Each record holds the [retention](crate::retention), so no point is pruned
//! by one that the destination does not record.

use std::cell::Cell;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use godwit_backup::{History, Manifest};
use godwit_bucket::{Catalog, Draft, Point, Record, Repository, RepositoryError, check_recipients};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::metrics::Metrics;
use super::schedule::{ChainSize, Tip};
use super::taker::{Queued, Taker};
use super::{FollowJob, OnPoint};
use crate::capture::new_id;
use crate::create::{abandon, refuse_plain_backup};
use crate::env::now_ms;
use crate::error::in_words;
use crate::retention::{Asked, Found, Shorter};
use crate::{BackupError, Env, signals};

const KEEP_DEFAULT: Duration = Duration::from_hours(30 * 24);
const FULL_INTERVAL_DEFAULT: Duration = Duration::from_hours(24);
/// The points by which a chain outlasts `--full-every`: its successor's anchor, and those during that one's
/// upload.
const POINTS_OVERDUE: u32 = 5;
const PRUNE_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);
const SECOND: Duration = Duration::from_secs(1);

/// Runs until a signal, or an error that waiting cannot mend.
pub(crate) async fn run(
    env: &Env,
    job: &FollowJob,
    scratch: &Path,
    report: &mut OnPoint<'_>,
) -> Result<(), BackupError> {
    if job.destination.as_os_str() == crate::sources::STDIO {
        return Err(BackupError::FollowedStream);
    }
    let signal = signals::first().map_err(BackupError::Process)?;
    let follower = Follower {
        env,
        job,
        scratch,
        repository: Repository::open(&job.destination)?,
        metrics: Metrics::new(job.every),
        keep: Cell::new(None),
        has_backlog: Cell::new(false),
        head: Cell::new(None),
        uploading: Cell::new(None),
        unused_base: Cell::new(None),
    };
    check_recipients(&job.encrypt_to).await?;
    refuse_plain_backup(&job.destination)?;
    follower.repository.prepare()?;
    let _serving = match &job.metrics_listen {
        Some(address) => Some(Arc::clone(&follower.metrics).serve(address).await?),
        None => None,
    };
    let ended = tokio::select! {
        biased;
        _ = signal => match follower.has_backlog.get() {
            true => Err(BackupError::PointsDropped),
            false => Ok(()),
        },
        ended = Box::pin(follower.run(report)) => ended.map(drop),
    };
    follower.abandon_uploads().await;
    ended
}

pub(crate) struct Follower<'a> {
    pub(crate) env: &'a Env,
    pub(crate) job: &'a FollowJob,
    pub(crate) scratch: &'a Path,
    pub(crate) repository: Repository,
    metrics: Arc<Metrics>,
    /// The retention in force. `None` prunes no point.
    keep: Cell<Option<Duration>>,
    /// Whether points wait because the destination has failed.
    has_backlog: Cell<bool>,
    /// The number of a point of the chain that is being continued, which changes only with the chain. `None` makes the
    /// next point a full backup.
    pub(crate) head: Cell<Option<u64>>,
    uploading: Cell<Option<Point>>,
    /// A base on which no point has been taken yet.
    pub(crate) unused_base: Cell<Option<Point>>,
}

impl Follower<'_> {
    async fn run(&self, report: &mut OnPoint<'_>) -> Result<!, BackupError> {
        let id = new_id(self.scratch)?;
        self.retry(async || self.repository.probe(&id, self.env.progress).await)
            .await?;
        loop {
            let Err(error) = self.run_pipeline(report).await;
            match error {
                BackupError::Repository(error) if breaks_chain(&error) => {
                    self.abandon_uploads().await;
                    self.pause_after("the chain cannot be continued", &error).await;
                }
                error => return Err(error),
            }
        }
    }

    async fn run_pipeline(&self, report: &mut OnPoint<'_>) -> Result<!, BackupError> {
        let tip = Box::pin(self.resume()).await?;
        let (queue, queued) = mpsc::unbounded_channel();
        tokio::select! {
            ended = Box::pin(Taker::new(self, tip, queue).run()) => ended,
            ended = Box::pin(self.commit_points(queued, report)) => ended,
            never = Box::pin(self.read_back()) => never,
        }
    }

    async fn resume(&self) -> Result<Tip, BackupError> {
        let catalog = self.retry(async || self.repository.catalog().await).await?;
        let newest = catalog.points().next_back();
        if newest.is_some_and(|newest| newest.followed_ms == 0) {
            // Pruning would delete it.
            return Err(BackupError::Occupied(self.job.destination.clone()));
        }
        let record = self.newest_record(&catalog).await?;
        self.settle_retention(&catalog, record.as_ref())?;
        let mut tip = Tip::new(catalog.last_number(), self.full_every(self.keep.get()));
        self.head.set(None);
        let Some(newest) = newest else {
            return Ok(tip);
        };
        let age = Duration::from_millis(now_ms().saturating_sub(newest.time_ms));
        // Without a whole point it counts from the oldest, so that a restart does not end the alert.
        let whole = catalog.last_whole(newest.number).or(catalog.points().next());
        let whole_ms = whole.unwrap_or(newest).time_ms;
        self.metrics
            .record_age(Duration::from_millis(now_ms().saturating_sub(whole_ms)));
        tip.time_ms = newest.time_ms;
        // The wall clock may be wrong, so it adds one interval at most.
        tip.followed.0 = newest.followed_ms + age.min(self.job.every).as_millis() as u64;
        self.read_chain(&catalog, record, &mut tip).await?;
        self.defer_to_running_instance(tip.number, age).await?;
        Ok(tip)
    }

    /// The newest record that is not damaged.
    async fn newest_record(&self, catalog: &Catalog) -> Result<Option<Record>, BackupError> {
        for point in catalog.points().rev() {
            let read = async || self.repository.record(point.number).await;
            match self.retry(read).await {
                Err(RepositoryError::Damaged { .. }) => {}
                record => return Ok(Some(record?)),
            }
        }
        match catalog.points().next() {
            Some(_) if self.is_starting() => Err(BackupError::UnknownCluster(self.job.destination.clone())),
            _ => Ok(None),
        }
    }

    /// Sets [`Self::keep`] from the flags and the newest record.
    fn settle_retention(&self, catalog: &Catalog, newest: Option<&Record>) -> Result<(), BackupError> {
        // The destination may have lost what this process has recorded.
        let found = match newest.map_or(self.keep.get(), Record::keep) {
            Some(keep) => Found::Recorded(keep),
            None if catalog.points().next().is_none() => Found::Empty {
                default: KEEP_DEFAULT,
            },
            None => Found::Unrecorded {
                at_least: self.shortest_retention(catalog),
            },
        };
        let asked = Asked {
            keep: self.job.keep,
            shorten_to: self.job.shorten_to,
        };
        let keep = asked
            .settle(found)
            .map_err(|Shorter { asked, recorded }| BackupError::ShorterKeep { asked, recorded })?;
        if let Some(keep) = keep {
            self.env.tell(format!("keeping points for {}", in_words(keep)));
        }
        self.keep.set(keep);
        Ok(())
    }

    /// The shortest retention under which a follower with these intervals would have left all of these
    /// points. They outlast it by a chain, and by the time between two prunings, which is up to a tenth of
    /// it.
    fn shortest_retention(&self, catalog: &Catalog) -> Duration {
        let points = catalog.restorable();
        let followed_ms = |point: Option<&&Point>| point.map_or(0, |point| point.followed_ms);
        let span =
            Duration::from_millis(followed_ms(points.last()).saturating_sub(followed_ms(points.first())));
        let overdue = self.job.every.saturating_mul(POINTS_OVERDUE);
        let chain = self.full_every(self.job.keep).saturating_add(overdue);
        span.saturating_sub(chain) / 11 * 10
    }

    fn full_every(&self, keep: Option<Duration>) -> Duration {
        let default = keep.unwrap_or(Duration::MAX).min(FULL_INTERVAL_DEFAULT);
        self.job.full_every.unwrap_or(default)
    }

    /// Sets [`Self::head`] unless the chain is damaged or has other recipients.
    async fn read_chain(
        &self,
        catalog: &Catalog,
        newest: Option<Record>,
        tip: &mut Tip,
    ) -> Result<(), BackupError> {
        if let Some(record) = newest {
            if !record.recipients.is_empty() && self.job.encrypt_to.is_empty() {
                return Err(BackupError::WasEncrypted(self.job.destination.clone()));
            }
            tip.manifest = Some(record.manifest);
            if record.recipients != self.job.encrypt_to {
                return Ok(());
            }
        }
        let check = async || {
            let mut chain = Checked::default();
            let mut add = |point: &Point, record| chain.add(catalog, point, record);
            self.repository
                .check_chain(catalog, catalog.last_number(), &mut add)
                .await?;
            Ok(chain)
        };
        match self.retry(check).await {
            Ok(chain) => {
                (tip.manifest, tip.history) = (chain.manifest, chain.history);
                (tip.size, tip.is_unchecked) = (chain.size, chain.lacks_checksums);
                self.head.set(Some(tip.number));
            }
            Err(error) if error.is_damage() => self.end_chain(&error),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Waits until the next point is overdue. Otherwise a second instance would win it, and end the first.
    async fn defer_to_running_instance(&self, number: u64, age: Duration) -> Result<(), RepositoryError> {
        let every = self.job.every;
        let mut left = every
            .saturating_add(every.clamp(2 * SECOND, 30 * SECOND))
            .saturating_sub(age);
        self.env
            .tell(format!("continuing after point {number} in {} s", left.as_secs()));
        while !left.is_zero() {
            let pause = left.min(self.retry_pause());
            sleep(pause).await;
            left -= pause;
            self.retry(async || self.repository.check_last(number).await)
                .await?;
        }
        Ok(())
    }

    async fn commit_points(
        &self,
        mut queued: mpsc::UnboundedReceiver<Queued>,
        report: &mut OnPoint<'_>,
    ) -> Result<!, BackupError> {
        let keep = self.keep.get().unwrap_or(Duration::MAX);
        let (prune_every, mut pruned) = ((keep / 10).min(PRUNE_INTERVAL_MAX), None::<Instant>);
        while let Some((staged, permit)) = queued.recv().await {
            // A full backup must not fill the queue while it is uploaded.
            drop(permit);
            let point = &staged.point;
            self.uploading.set(Some(point.clone()));
            let draft = Draft {
                point,
                backup: &staged.files.0,
                recipients: &self.job.encrypt_to,
                history: &staged.history,
                base: staged.base(),
                keep: self.keep.get(),
            };
            let publish = async || {
                let published = self.repository.publish(&draft, self.env.progress).await;
                published.inspect_err(|_| self.has_backlog.set(true))
            };
            self.retry(publish).await?;
            if queued.is_empty() {
                self.has_backlog.set(false);
            }
            self.uploading.set(None);
            let manifest = &staged.files.0.manifest;
            self.metrics
                .count_point(staged.taken.elapsed(), manifest.unavailable.as_ref());
            report(point, manifest, staged.bytes_with_base());
            if pruned.is_none_or(|at| at.elapsed() >= prune_every) {
                self.prune(point.number, staged.pending_base()).await?;
                pruned = Some(Instant::now());
            }
        }
        std::future::pending().await
    }

    /// Fails only if the listing shows that the current chain has lost an object.
    async fn prune(&self, number: u64, pending_base: u64) -> Result<(), RepositoryError> {
        // Without a retention, only what failed writers have left is deleted.
        let keep = self.keep.get().unwrap_or_else(|| {
            self.warn("old points are not pruned", &BackupError::NoRetention);
            Duration::MAX
        });
        let pruned = match self.repository.catalog().await {
            Ok(catalog) => {
                catalog.chain(number)?;
                self.repository.prune(&catalog, keep, pending_base).await
            }
            Err(error) => Err(error),
        };
        match pruned {
            Ok(0) => {}
            Ok(points) => self.env.tell(format!("pruned points: {points}")),
            Err(error) => self.warn("old points were not pruned", &error),
        }
        Ok(())
    }

    /// Repeats a request to the repository for as long as waiting may help.
    pub(crate) async fn retry<T>(
        &self,
        request: impl AsyncFn() -> Result<T, RepositoryError>,
    ) -> Result<T, RepositoryError> {
        loop {
            match request().await {
                Err(error @ (RepositoryError::Taken(_) | RepositoryError::Unconditional)) => {
                    return Err(error);
                }
                Err(error @ RepositoryError::Refused { .. }) if self.is_starting() => return Err(error),
                Err(error) if !breaks_chain(&error) => {
                    self.pause_after("the destination failed", &error).await
                }
                outcome => return outcome,
            }
        }
    }

    /// A missing right is a mistake in the configuration at first, and an outage once it has worked.
    pub(crate) fn is_starting(&self) -> bool {
        self.metrics.points() == 0
    }

    pub(crate) fn warn(&self, what: &str, error: &dyn Error) {
        self.metrics.count_failure();
        self.env.tell(format!("warning: {what}: {error}"));
    }

    pub(crate) fn end_chain(&self, error: &dyn Error) {
        self.warn("starting a new chain", error);
        self.head.set(None);
    }

    pub(crate) async fn pause_after(&self, what: &str, error: &dyn Error) {
        self.warn(&format!("{what}; trying again"), error);
        sleep(self.retry_pause()).await;
    }

    pub(crate) fn retry_pause(&self) -> Duration {
        self.job.every.clamp(SECOND, 10 * SECOND)
    }

    async fn abandon_uploads(&self) {
        tokio::join!(self.abandon(&self.uploading), self.abandon(&self.unused_base));
    }

    pub(crate) async fn abandon(&self, upload: &Cell<Option<Point>>) {
        if let Some(point) = upload.take() {
            abandon(&self.repository, &point, self.env.progress).await;
        }
    }
}

/// What the records of a chain add up to.
#[derive(Default)]
struct Checked {
    manifest: Option<Manifest>,
    history: History,
    size: ChainSize,
    lacks_checksums: bool,
}

impl Checked {
    fn add(&mut self, catalog: &Catalog, point: &Point, record: Record) {
        self.manifest = Some(match self.manifest.take() {
            Some(base) => record.manifest.completed(base),
            None => record.manifest,
        });
        self.history.extend(record.history);
        self.size.add(point, catalog.bytes_with_base(point));
        self.lacks_checksums |= record.stored.is_none();
    }
}

/// Whether the queued points have lost their base, in the repository or in the scratch directory.
fn breaks_chain(error: &RepositoryError) -> bool {
    error.is_damage() || matches!(error, RepositoryError::Stream(_))
}
