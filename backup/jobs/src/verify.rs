//! Checking backups without a cluster. A chain that is intact up to its last point is intact up to each, so
//! each is read once.
//!
//! A follower may prune meanwhile. It deletes records before their data, so a failed read is damage only if a later
//! listing still has the whole chain. It deletes the newest records first, so a gap is damage only if it lasts.

use std::path::Path;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use godwit_backup::{self as backup, Progress, Verified};
use godwit_bucket::{Catalog, Identities, Point, Repository, RepositoryError};
use tokio::time::sleep;

use crate::error::counted;
use crate::sources::{self, Partial, verified_chain};
use crate::{BackupError, Scratch, Sources};

/// A pruning that is under way deletes a record within this time.
const PRUNING_PAUSE_MAX: Duration = Duration::from_secs(3);

/// The result of [`verify_all`].
#[derive(Debug)]
pub struct IntactPoints {
    /// The number of points.
    pub points: u64,
    /// The number of chains that they form.
    pub chains: u64,
    /// How many of the points are partial.
    pub partial: usize,
}

/// Checks one chain, and counts its keys. Also returns its restore point, if it ends with one.
pub fn verify<'a>(
    sources: &'a Sources,
    scratch: &'a mut Scratch,
    progress: Progress<'a>,
) -> LocalBoxFuture<'a, Result<(Verified, Option<Point>), BackupError>> {
    Box::pin(async move {
        let (chain, point) = Box::pin(verified_chain(sources, Partial::Allowed, scratch, progress)).await?;
        Ok((backup::count_keys(chain)?, point))
    })
}

/// Checks every point of a repository, and fails if any is damaged or missing.
pub fn verify_all<'a>(
    sources: &'a Sources,
    scratch: &'a mut Scratch,
    progress: Progress<'a>,
) -> LocalBoxFuture<'a, Result<IntactPoints, BackupError>> {
    Box::pin(every_point(sources, scratch, progress))
}

async fn every_point(
    sources: &Sources,
    scratch: &mut Scratch,
    tell: Progress<'_>,
) -> Result<IntactPoints, BackupError> {
    let (path, repository) = match &sources.paths[..] {
        [path] if Repository::open(path)?.exists() => (path, Repository::open(path)?),
        _ => return Err(BackupError::NoChains),
    };
    let (identities, catalog) = (sources::identities(sources)?, repository.catalog().await?);
    if catalog.last_number() == 0 {
        return Err(BackupError::Empty(path.clone()));
    }
    let parent = scratch.path()?;
    let read = async |catalog: &Catalog, chain: &[Point]| {
        let directory = tempfile::tempdir_in(parent).map_err(BackupError::Scratch)?;
        Box::pin(verify_chain(
            &repository,
            catalog,
            chain,
            &identities,
            directory.path(),
            tell,
        ))
        .await
    };
    let partial = catalog.restorable().iter().filter(|it| it.is_partial).count();
    let (points, chains) = Box::pin(read_chains(&repository, catalog, read, tell)).await?;
    Ok(IntactPoints {
        points,
        chains,
        partial,
    })
}

/// Reads the chains that begin within `catalog`, and returns the numbers of intact points and chains.
async fn read_chains(
    repository: &Repository,
    mut catalog: Catalog,
    read: impl AsyncFn(&Catalog, &[Point]) -> Result<(), BackupError>,
    tell: Progress<'_>,
) -> Result<(u64, u64), BackupError> {
    let (newest, mut next) = (catalog.last_number(), 0);
    let (mut faults, mut points, mut chains) = (Vec::new(), 0, 0);
    while let Some(chain) = chain_from(&catalog, next).filter(|chain| chain[0].number <= newest) {
        let (first, last) = (chain[0].number, chain[chain.len() - 1].number);
        tell(format!("reading points {first} to {last}"));
        match read(&catalog, &chain).await {
            Ok(()) => (points, chains) = (points + chain.len() as u64, chains + 1),
            Err(
                error @ (BackupError::Scratch(_)
                | BackupError::Repository(
                    RepositoryError::NoIdentity(_)
                    | RepositoryError::NoAge(_)
                    | RepositoryError::Locked { .. },
                )),
            ) => return Err(error),
            Err(error) => {
                catalog = repository.catalog().await?;
                // Pruning never reaches the newest point.
                if catalog.chain(last).is_err() && catalog.last_number() > last {
                    tell("some of them have been deleted meanwhile".to_owned());
                    continue;
                }
                faults.push(format!("in points {first} to {last}, {error}"));
            }
        }
        next = last + 1;
    }
    if let missing @ 1.. = lastingly_missing(repository, newest).await? {
        faults.insert(
            0,
            format!("objects are missing for {}", counted(missing, "point")),
        );
    }
    if faults.is_empty() && chains == 0 {
        return Err(BackupError::AllPruned);
    }
    match faults.is_empty() {
        true => Ok((points, chains)),
        false => Err(BackupError::DamagedPoints(faults)),
    }
}

/// The first chain that begins at or after a number.
fn chain_from(catalog: &Catalog, number: u64) -> Option<Vec<Point>> {
    let points = catalog.restorable();
    let mut chains = points.chunk_by(|_, next| !next.kind.begins_chain());
    let chain = chains.find(|chain| chain[0].number >= number)?;
    Some(chain.iter().copied().cloned().collect())
}

/// How many points lack an object, once those up to `newest` are no longer being deleted.
async fn lastingly_missing(repository: &Repository, newest: u64) -> Result<u64, RepositoryError> {
    let mut before = usize::MAX;
    loop {
        let catalog = repository.catalog().await?;
        let missing = catalog.broken() as u64 + catalog.lost();
        let left = catalog.points().filter(|point| point.number <= newest).count();
        if missing == 0 || left >= before {
            return Ok(missing);
        }
        before = left;
        sleep(PRUNING_PAUSE_MAX).await;
    }
}

/// `points` are those from one full backup to the next.
async fn verify_chain(
    repository: &Repository,
    catalog: &Catalog,
    points: &[Point],
    identities: &Identities,
    directory: &Path,
    tell: Progress<'_>,
) -> Result<(), BackupError> {
    let last = points[points.len() - 1].number;
    let folders = repository
        .fetch(catalog, last, identities, directory, tell)
        .await?;
    backup::verify_files(&folders)?;
    // Only the first point can end before its base does.
    backup::Chain::open(&folders[..=folders.len() - points.len()]).map_err(BackupError::Order)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Chains of the points 1 to 4 and 5 to 6, with empty objects. The first read finds that `deleted` have gone. The
    /// files `deleted_later` go a moment afterwards.
    async fn verified(deleted: &[String], deleted_later: &[String]) -> Result<(u64, u64), BackupError> {
        let directory = tempfile::tempdir().unwrap();
        let (repository, folder) = (
            Repository::open(directory.path()).unwrap(),
            directory.path().join("points"),
        );
        repository.prepare().unwrap();
        for name in (1..=6).flat_map(|number| [record(number), object(number)]) {
            fs::write(folder.join(name), "").unwrap();
        }
        let catalog = repository.catalog().await.unwrap();
        let delete = |names: &[String]| {
            for name in names {
                fs::remove_file(folder.join(name)).unwrap();
            }
        };
        delete(deleted);
        let read = async |_: &Catalog, chain: &[Point]| {
            let mut names = chain.iter().flat_map(|it| [record(it.number), object(it.number)]);
            match names.all(|name| folder.join(name).exists()) {
                true => Ok(()),
                false => Err(BackupError::from(RepositoryError::Missing(chain[0].number))),
            }
        };
        let pruning = async {
            sleep(PRUNING_PAUSE_MAX / 2).await;
            delete(deleted_later);
        };
        tokio::join!(read_chains(&repository, catalog, read, &drop), pruning).0
    }

    fn record(number: u64) -> String {
        format!("{number:012}.json")
    }

    fn object(number: u64) -> String {
        let kind = if number % 4 == 1 { "full" } else { "incremental" };
        format!("{number:012}-{number}-{number}-{kind}-{number:032x}.backup")
    }

    #[tokio::test(start_paused = true)]
    async fn a_pruned_point_is_no_damage_and_a_missing_object_is() {
        assert_eq!(verified(&[], &[]).await.unwrap(), (6, 2));
        assert_eq!(verified(&[4, 3, 2, 1].map(record), &[]).await.unwrap(), (2, 1));
        let (early, late) = ([4, 3].map(record), [2, 1].map(record));
        assert_eq!(verified(&early, &late).await.unwrap(), (4, 2));
        for lost in [object(1), object(4), object(6), record(2), record(4), record(6)] {
            let outcome = verified(std::slice::from_ref(&lost), &[]).await;
            assert!(
                matches!(outcome, Err(BackupError::DamagedPoints(_))),
                "{lost}: {outcome:?}"
            );
        }
    }
}
