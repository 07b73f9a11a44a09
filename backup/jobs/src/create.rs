//! One backup: into a directory, a stream, or a repository with this one point.
//!
//! Files are appended to until the final cut, so a stream or an upload begins only when the backup is
//! complete in the scratch directory. After an error or a signal, nothing of it remains at the destination.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use godwit_backup::{
    self as backup, Backup, CreateError, Form, History, Manifest, Order, Progress, Unavailable,
};
use godwit_bucket::{Catalog, Draft, Kind, Point, Repository, check_recipients};
use placement::auth::ClusterRole;

use crate::capture::{Capture, Captured, new_id};
use crate::env::{naming_role, now_ms};
use crate::error::listed;
use crate::missing::unavailable_parts;
use crate::outage::{PATIENCE_MIN, may_be_outage};
use crate::scratch::Scratch;
use crate::sources;
use crate::{BackupError, Env, offline, signals};

/// How long a job tries to delete an unfinished upload before it ends.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes one backup of the data, the users and the rules.
#[derive(Debug, Clone)]
pub struct CreateJob {
    /// The backup since which to save only the changes.
    pub incremental_from: Option<PathBuf>,
    /// How long to read a shard at one revision.
    pub piece: Duration,
    /// The data directories of stopped hosts, to read instead of the cluster.
    pub from_data_dir: Vec<PathBuf>,
    /// Saves the rest if the rules or the passwords cannot be read, or if those directories lack anything.
    pub allow_partial: bool,
    /// The age public keys to encrypt to.
    pub encrypt_to: Vec<String>,
}

/// The result of a [`CreateJob`].
#[derive(Debug)]
pub struct Created {
    /// What the backup holds.
    pub manifest: Manifest,
    /// Its restore point, if the destination is a repository.
    pub point: Option<Point>,
}

impl CreateJob {
    /// Writes the backup to a new or empty directory, or to `s3://BUCKET/PREFIX`.
    pub fn run<'a>(
        &'a self,
        env: &'a Env,
        destination: &'a Path,
        scratch: &'a mut Scratch,
    ) -> LocalBoxFuture<'a, Result<Created, BackupError>> {
        Box::pin(async move {
            let made = Box::pin(to_destination(env, self, destination, scratch)).await;
            naming_role(env, ClusterRole::Backup, made).await
        })
    }

    /// Writes the backup as one stream.
    pub fn stream<'a>(
        &'a self,
        env: &'a Env,
        out: &'a mut dyn Write,
        scratch: &'a mut Scratch,
    ) -> LocalBoxFuture<'a, Result<Created, BackupError>> {
        Box::pin(async move {
            let made = Box::pin(to_stream(env, self, out, scratch)).await;
            naming_role(env, ClusterRole::Backup, made).await
        })
    }
}

async fn to_stream(
    env: &Env,
    job: &CreateJob,
    mut out: &mut dyn Write,
    scratch: &mut Scratch,
) -> Result<Created, BackupError> {
    if !job.encrypt_to.is_empty() {
        return Err(BackupError::EncryptedStream);
    }
    let folder = scratch.path()?.join("backup");
    let manifest = make(env, job, folder.clone(), scratch).await?.manifest;
    let made = Backup { folder, manifest };
    backup::pack(&made, &mut out).map_err(BackupError::Output)?;
    Ok(Created {
        manifest: made.manifest,
        point: None,
    })
}

async fn to_destination(
    env: &Env,
    job: &CreateJob,
    destination: &Path,
    scratch: &mut Scratch,
) -> Result<Created, BackupError> {
    let (repository, mut point) = (Repository::open(destination)?, None);
    let signal = signals::first().map_err(BackupError::Process)?;
    let making = async {
        match repository.is_bucket() || !job.encrypt_to.is_empty() {
            true => to_repository(env, job, destination, &repository, &mut point, scratch).await,
            false => Ok(make(env, job, destination.to_owned(), scratch).await?.manifest),
        }
    };
    let made = tokio::select! {
        biased;
        number = signal => Err(BackupError::Interrupted(number)),
        made = Box::pin(making) => made,
    };
    if let (Err(_), Some(point)) = (&made, &point) {
        abandon(&repository, point, env.progress).await;
    }
    Ok(Created {
        manifest: made?,
        point,
    })
}

/// Sets `begun` before the first write to the repository.
async fn to_repository(
    env: &Env,
    job: &CreateJob,
    destination: &Path,
    repository: &Repository,
    begun: &mut Option<Point>,
    scratch: &mut Scratch,
) -> Result<Manifest, BackupError> {
    check_recipients(&job.encrypt_to).await?;
    refuse_plain_backup(destination)?;
    let catalog = match repository.exists() {
        true => repository.catalog().await?,
        false => Catalog::default(),
    };
    if catalog.points().next().is_some() {
        return Err(BackupError::Occupied(destination.to_owned()));
    }
    repository.probe(&new_id(destination)?, env.progress).await?;
    let folder = scratch.path()?.join("backup");
    let captured = make(env, job, folder.clone(), scratch).await?;
    repository.prepare()?;
    let point = begun.insert(Point {
        number: catalog.last_number() + 1,
        time_ms: captured.time_ms(),
        followed_ms: 0,
        kind: captured
            .manifest
            .base
            .as_ref()
            .map_or(Kind::Full, |_| Kind::Detached),
        id: captured.manifest.id.clone(),
        is_encrypted: !job.encrypt_to.is_empty(),
        is_partial: false,
    });
    let manifest = captured.manifest;
    let made = Backup { folder, manifest };
    let draft = Draft {
        point,
        backup: &made,
        recipients: &job.encrypt_to,
        history: &History::new(),
        base: None,
        keep: None,
    };
    repository.publish(&draft, env.progress).await?;
    let pruning = async {
        repository
            .prune(&repository.catalog().await?, Duration::MAX, 0)
            .await
    };
    if let Err(error) = pruning.await {
        env.tell(format!(
            "warning: what an interrupted backup has left was not deleted: {error}"
        ));
    }
    Ok(made.manifest)
}

/// Points in its directory would make it fail `verify`.
pub(crate) fn refuse_plain_backup(folder: &Path) -> Result<(), CreateError> {
    let folder = folder.to_owned();
    Backup::open(&folder).map_or(Ok(()), |_| Err(CreateError::Exists { folder }))
}

/// Deletes an unfinished point, or leaves it to the next writer.
pub(crate) async fn abandon(repository: &Repository, point: &Point, tell: Progress<'_>) {
    if !matches!(
        tokio::time::timeout(CLEANUP_TIMEOUT, repository.abandon(point)).await,
        Ok(Ok(()))
    ) {
        tell(
            "warning: an unfinished upload may remain; the next backup to this destination deletes it"
                .to_owned(),
        );
    }
}

/// A failed read names only the first shard or keyspace that did not answer, so this names them all.
async fn read_cluster(env: &Env, job: &CreateJob, order: Order) -> Result<Captured, BackupError> {
    let (mut capture, none) = (Capture::connect(env).await?, Unavailable::default());
    if !job.allow_partial {
        capture.require_all_settings().await?;
    }
    let captured = capture.run(order, Form::Complete, &none, env.progress).await;
    if captured.as_ref().is_err_and(may_be_outage)
        && let Some(lost) = capture.prober().more_lost(&none, PATIENCE_MIN).await
    {
        env.tell(format!("unavailable: {}", listed(&unavailable_parts(&lost))));
    }
    captured
}

async fn make(
    env: &Env,
    job: &CreateJob,
    folder: PathBuf,
    scratch: &mut Scratch,
) -> Result<Captured, BackupError> {
    let order = Order {
        base: match &job.incremental_from {
            Some(path) => sources::base(path, scratch, env.progress).await?,
            None => None,
        },
        id: new_id(&folder)?,
        folder,
        begun_ms: now_ms(),
        piece: job.piece,
    };
    if job.from_data_dir.is_empty() {
        return Box::pin(read_cluster(env, job, order)).await;
    }
    Ok(Captured {
        taken: Instant::now(),
        manifest: Box::pin(offline::create(job, order, scratch.path()?, env.progress)).await?,
    })
}
