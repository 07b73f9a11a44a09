//! From the paths and URLs that name a chain or a base to backups in local directories.
//!
//! A directory is used in place. A stream is unpacked, and a restore point downloaded, into the scratch directory.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal};
use std::path::{Path, PathBuf};

use godwit_backup::{self as backup, Backup, Chain, ChainError, Progress, unpack};
use godwit_bucket::{Catalog, Identities, Point, Repository, TimeError};

use crate::env::now_ms;
use crate::missing::missing;
use crate::scratch::Scratch;
use crate::{BackupError, points};

/// Stands for standard input or output.
pub const STDIO: &str = "-";
/// How far a follower's clock may be ahead of this machine's.
const CLOCK_SKEW_MAX_MS: u64 = 60_000;

/// The backups that a job reads.
#[derive(Debug, Clone)]
pub struct Sources {
    /// A repository of restore points, or a full backup followed by its incremental ones: directories,
    /// `s3://` URLs, saved streams or [`STDIO`].
    pub paths: Vec<PathBuf>,
    /// Selects the last restore point at or before this Unix time; `None` selects the newest.
    pub at_ms: Option<u64>,
    /// Files with the age private keys to decrypt with.
    pub identities: Vec<PathBuf>,
}

/// Whether a restore point may lack anything.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Partial {
    Allowed,
    /// Before the download.
    Refused,
}

/// The chain with all of its files checked, and its restore point if it ends with one.
pub(crate) async fn verified_chain(
    sources: &Sources,
    partial: Partial,
    scratch: &mut Scratch,
    tell: Progress<'_>,
) -> Result<(Chain, Option<Point>), BackupError> {
    let paths = &sources.paths[..];
    if sources.at_ms.is_some() && !matches!(paths, [path] if Repository::open(path)?.exists()) {
        return Err(BackupError::NoPoints);
    }
    let identities = identities(sources)?;
    let (mut directories, mut last) = (Vec::new(), None);
    for path in paths {
        let repository = Repository::open(path)?;
        if !repository.exists() {
            directories.extend(local(path, scratch)?);
            last = None;
            continue;
        }
        let catalog = repository.catalog().await?;
        let point = choose(&catalog, sources.at_ms, path, tell)?;
        if point.is_partial {
            let whole = points::name_last_whole(&catalog, point.number);
            if partial == Partial::Refused {
                let missing = missing(&repository.record(point.number).await?.manifest);
                let point = points::describe(point);
                return Err(BackupError::PartialPoint {
                    point,
                    missing,
                    whole,
                });
            }
            tell(format!("warning: this point is partial. {whole}"));
        }
        tell(format!("reading {}", points::describe(point)));
        let fetched = repository.fetch(&catalog, point.number, &identities, scratch.path()?, tell);
        directories.extend(fetched.await?);
        last = Some(point.clone());
    }
    let mut chain = backup::verify_files(in_order(&directories)?)?;
    if chain.is_long() {
        tell(format!("merging {} backups", directories.len()));
        chain.merge_in_passes(scratch.path()?)?;
    }
    Ok((chain, last))
}

pub(crate) fn identities(sources: &Sources) -> Result<Identities, BackupError> {
    for identity in &sources.identities {
        // Each backup of a chain is decrypted by a process of its own, and only the first could read a pipe.
        if !identity
            .metadata()
            .map_err(BackupError::in_file(identity))?
            .is_file()
        {
            return Err(BackupError::Identity(identity.clone()));
        }
    }
    Ok(Identities::new(sources.identities.clone()))
}

/// The newest backup at `path`. Of an encrypted one, only the manifest can be read.
pub(crate) async fn base(
    path: &Path,
    scratch: &mut Scratch,
    tell: Progress<'_>,
) -> Result<Option<Backup>, BackupError> {
    let repository = Repository::open(path)?;
    let mut directories = if repository.exists() {
        let catalog = repository.catalog().await?;
        let point = choose(&catalog, None, path, tell)?;
        if point.followed_ms > 0 {
            return Err(BackupError::FollowedBase(path.to_owned()));
        }
        if point.is_encrypted {
            let record = repository.record(point.number).await?;
            return Ok(Some(Backup::without_files(record.manifest)));
        }
        repository
            .fetch(
                &catalog,
                point.number,
                &Identities::default(),
                scratch.path()?,
                tell,
            )
            .await?
    } else {
        local(path, scratch)?
    };
    match directories.pop().as_deref().map(Backup::open).transpose()? {
        // One object of a follower. A backup on it would miss the changes of omitted shards, or fit no chain.
        Some(base)
            if base.manifest.sparse
                || base.manifest.begun_after.is_some()
                || base.manifest.unavailable.is_some() =>
        {
            Err(BackupError::FollowedBase(path.to_owned()))
        }
        base => Ok(base),
    }
}

fn choose<'a>(
    catalog: &'a Catalog,
    at_ms: Option<u64>,
    path: &Path,
    tell: Progress<'_>,
) -> Result<&'a Point, BackupError> {
    let oldest = catalog
        .points()
        .next()
        .ok_or_else(|| BackupError::Empty(path.to_owned()))?;
    points::warn_of_broken(catalog, tell);
    let Some(at_ms) = at_ms else {
        // Not the newest that is whole: nobody should get an older state without asking for it.
        return Ok(catalog.chain(catalog.last_number())?.pop().unwrap_or(oldest));
    };
    let (asked, oldest) = (
        points::time(at_ms),
        catalog.restorable().first().copied().unwrap_or(oldest),
    );
    let found = match catalog.at(at_ms) {
        // It has expired, and only a later point needs it.
        Ok(point) if point.number < oldest.number && catalog.broken() == 0 => Err(TimeError::TooEarly),
        found => found,
    };
    let point = found.map_err(|error| match error {
        TimeError::TooEarly => BackupError::TooEarly {
            asked,
            oldest: points::time(oldest.time_ms),
        },
        TimeError::Gap(before) => BackupError::Gap {
            asked,
            before: points::describe(before),
        },
        TimeError::Disordered(candidates) => BackupError::Disordered {
            asked,
            candidates: Vec::from_iter(candidates.into_iter().map(points::describe)),
        },
    })?;
    // A clock that has jumped ahead leaves the times in order, and would lead to too early a point.
    let newest = catalog.points().next_back().unwrap_or(point);
    if point.time_ms != at_ms && newest.time_ms > now_ms() + CLOCK_SKEW_MAX_MS {
        let (first, newest) = (points::describe(point), points::describe(newest));
        return Err(BackupError::FuturePoint { first, newest });
    }
    if let hours @ 1.. = (at_ms - point.time_ms) / 3_600_000 {
        tell(format!(
            "warning: the last point before {} is over {hours} h older",
            points::time(at_ms)
        ));
    }
    Ok(point)
}

fn local(path: &Path, scratch: &mut Scratch) -> Result<Vec<PathBuf>, BackupError> {
    let found = if path.as_os_str() == STDIO {
        if io::stdin().is_terminal() {
            return Err(BackupError::Terminal);
        }
        unpack(io::stdin().lock(), scratch.path()?)
    } else {
        let file = File::open(path).map_err(BackupError::in_file(path))?;
        match path.is_dir() {
            true => Ok(vec![path.to_owned()]),
            false => unpack(BufReader::new(file), scratch.path()?),
        }
    };
    found.map_err(|error| BackupError::Stream(path.to_owned(), error))
}

/// Reports mistakes in the arguments first, so that they are not taken for damage.
fn in_order(folders: &[PathBuf]) -> Result<&[PathBuf], BackupError> {
    match Chain::open(folders) {
        Err(error @ (ChainError::NoBase { .. } | ChainError::Broken { .. })) => {
            Err(BackupError::Order(error))
        }
        _ => Ok(folders),
    }
}
