//! `godwit backup create`: into a directory, a stream, or a repository with this one point.
//!
//! Files are appended to until the final cut, so a stream or an upload begins only when the backup is complete in the
//! scratch directory. After an error or a signal, nothing of it remains at the destination.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use godwit_backup::{self as backup, Backup, CreateError, Form, History, Manifest, Order, Unavailable};
use godwit_bucket::{Catalog, Draft, Kind, Point, Repository, check_recipients};

use super::capture::{Capture, Captured, new_id};
use super::command::{now_ms, tell};
use super::error::listed;
use super::missing::unavailable_parts;
use super::outage::{PATIENCE_MIN, may_be_outage};
use super::scratch::Scratch;
use super::sources::{self, refuse_terminal};
use super::{BackupError, offline, signals};
use crate::cli::{BackupCreateArgs, ConnectArgs};
use crate::verbs::VerbError;

/// How long a command tries to delete an unfinished upload before it ends.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn to_stdout(
    connect: &ConnectArgs,
    args: &BackupCreateArgs,
    scratch: &mut Scratch,
) -> Result<Manifest, VerbError> {
    refuse_terminal(&io::stdout())?;
    if !args.encrypt_to.is_empty() {
        return Err(BackupError::EncryptedStream.into());
    }
    let folder = scratch.path()?.join("backup");
    let manifest = make(connect, args, folder.clone(), scratch).await?.manifest;
    let made = Backup { folder, manifest };
    backup::pack(&made, &mut io::stdout().lock()).map_err(BackupError::Output)?;
    Ok(made.manifest)
}

/// Also returns the point, if the destination is a repository.
pub(super) async fn to_destination(
    connect: &ConnectArgs,
    args: &BackupCreateArgs,
    scratch: &mut Scratch,
) -> Result<(Manifest, Option<Point>), VerbError> {
    let (repository, mut point) = (Repository::open(&args.folder)?, None);
    let signal = signals::first().map_err(VerbError::Process)?;
    let making = async {
        match repository.is_bucket() || !args.encrypt_to.is_empty() {
            true => to_repository(connect, args, &repository, &mut point, scratch).await,
            false => Ok(make(connect, args, args.folder.clone(), scratch).await?.manifest),
        }
    };
    let made = tokio::select! {
        biased;
        number = signal => Err(BackupError::Interrupted(number).into()),
        made = Box::pin(making) => made,
    };
    if let (Err(_), Some(point)) = (&made, &point) {
        abandon(&repository, point).await;
    }
    Ok((made?, point))
}

/// Sets `begun` before the first write to the repository.
async fn to_repository(
    connect: &ConnectArgs,
    args: &BackupCreateArgs,
    repository: &Repository,
    begun: &mut Option<Point>,
    scratch: &mut Scratch,
) -> Result<Manifest, VerbError> {
    check_recipients(&args.encrypt_to).await?;
    refuse_plain_backup(&args.folder)?;
    let catalog = match repository.exists() {
        true => repository.catalog().await?,
        false => Catalog::default(),
    };
    if catalog.points().next().is_some() {
        return Err(BackupError::Occupied(args.folder.clone()).into());
    }
    repository.probe(&new_id(&args.folder)?, &tell).await?;
    let folder = scratch.path()?.join("backup");
    let captured = make(connect, args, folder.clone(), scratch).await?;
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
        is_encrypted: !args.encrypt_to.is_empty(),
        is_partial: false,
    });
    let manifest = captured.manifest;
    let made = Backup { folder, manifest };
    let draft = Draft {
        point,
        backup: &made,
        recipients: &args.encrypt_to,
        history: &History::new(),
        base: None,
        keep: None,
    };
    repository.publish(&draft, &tell).await?;
    let pruning = async {
        repository
            .prune(&repository.catalog().await?, Duration::MAX, 0)
            .await
    };
    if let Err(error) = pruning.await {
        tell(format!(
            "warning: what an interrupted backup has left was not deleted: {error}"
        ));
    }
    Ok(made.manifest)
}

/// Points in its directory would make it fail `verify`.
pub(super) fn refuse_plain_backup(folder: &Path) -> Result<(), CreateError> {
    let folder = folder.to_owned();
    Backup::open(&folder).map_or(Ok(()), |_| Err(CreateError::Exists { folder }))
}

/// Deletes an unfinished point, or leaves it to the next writer.
pub(super) async fn abandon(repository: &Repository, point: &Point) {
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
async fn read_cluster(
    connect: &ConnectArgs,
    args: &BackupCreateArgs,
    order: Order,
) -> Result<Captured, VerbError> {
    let (mut capture, none) = (Capture::connect(connect).await?, Unavailable::default());
    if !args.allow_partial {
        capture.require_all_settings().await?;
    }
    let captured = capture.run(order, Form::Complete, &none, &tell).await;
    if captured.as_ref().is_err_and(may_be_outage)
        && let Some(lost) = capture.prober().more_lost(&none, PATIENCE_MIN).await
    {
        tell(format!("unavailable: {}", listed(&unavailable_parts(&lost))));
    }
    captured
}

async fn make(
    connect: &ConnectArgs,
    args: &BackupCreateArgs,
    folder: PathBuf,
    scratch: &mut Scratch,
) -> Result<Captured, VerbError> {
    let order = Order {
        base: match &args.incremental_from {
            Some(path) => sources::base(path, scratch).await?,
            None => None,
        },
        id: new_id(&folder)?,
        folder,
        begun_ms: now_ms(),
        piece: Duration::from_millis(args.piece_ms),
    };
    if args.from_data_dir.is_empty() {
        return Box::pin(read_cluster(connect, args, order)).await;
    }
    Ok(Captured {
        taken: Instant::now(),
        manifest: Box::pin(offline::create(args, order, scratch.path()?)).await?,
    })
}
