//! Listing restore points, and naming them in messages.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, stream};
use godwit_backup::{Backup, Manifest, Progress};
use godwit_bucket::{Catalog, Kind, Point, Repository};
use jiff::Timestamp;

use crate::BackupError;

const RECORDS_AT_ONCE: usize = 16;

/// What a bucket or a directory holds.
#[derive(Debug)]
pub struct Listing {
    /// The points that can be restored, oldest first, each with its size in bytes.
    pub points: Vec<(Point, u64)>,
    /// The manifests of the partial ones by number, without their shards.
    pub partial: BTreeMap<u64, Manifest>,
    /// It holds one backup, and no points.
    pub is_single_backup: bool,
}

/// Needs no cluster and no key.
pub fn list<'a>(url: &'a Path, tell: Progress<'a>) -> LocalBoxFuture<'a, Result<Listing, BackupError>> {
    Box::pin(async move {
        let repository = Repository::open(url)?;
        let catalog = match repository.exists() {
            true => repository.catalog().await?,
            false if url.is_dir() => Catalog::default(),
            false => return Err(BackupError::Empty(url.to_owned())),
        };
        warn_of_broken(&catalog, tell);
        let points = catalog.restorable();
        Ok(Listing {
            partial: partial_manifests(&repository, &points, tell).await,
            is_single_backup: points.is_empty() && Backup::open(url).is_ok(),
            points: Vec::from_iter(
                points
                    .into_iter()
                    .map(|it| (it.clone(), catalog.bytes_with_base(it))),
            ),
        })
    })
}

/// By number. One whose record was pruned meanwhile, or cannot be read, is left out with a warning.
async fn partial_manifests(
    repository: &Repository,
    points: &[&Point],
    tell: Progress<'_>,
) -> BTreeMap<u64, Manifest> {
    let numbers = Vec::from_iter(points.iter().filter(|it| it.is_partial).map(|it| it.number));
    let read = async |number: u64| (number, repository.record(number).await);
    let (mut records, mut manifests) = (
        stream::iter(numbers).map(read).buffered(RECORDS_AT_ONCE),
        BTreeMap::new(),
    );
    while let Some((number, record)) = records.next().await {
        match record {
            Ok(mut record) => {
                // A long outage has many points, of which only the gaps are shown.
                record.manifest.shards = Vec::new();
                manifests.insert(number, record.manifest);
            }
            Err(error) => tell(format!("warning: cannot tell what point {number} lacks: {error}")),
        }
    }
    manifests
}

/// A sentence for somebody who has come upon the partial point with this number.
pub(crate) fn name_last_whole(catalog: &Catalog, number: u64) -> String {
    match catalog.last_whole(number) {
        Some(whole) => format!(
            "The last whole point before it is point {}: pass --at {}",
            whole.number,
            time(whole.time_ms)
        ),
        None => "No earlier point is whole".to_owned(),
    }
}

pub(crate) fn warn_of_broken(catalog: &Catalog, tell: Progress<'_>) {
    if let broken @ 1.. = catalog.broken() {
        tell(format!(
            "warning: points that cannot be restored, because objects are missing: {broken}"
        ));
    }
}

/// Its number, time and kind.
pub fn describe(point: &Point) -> String {
    format!(
        "point {} of {} ({})",
        point.number,
        time(point.time_ms),
        kind_in_words(point)
    )
}

/// RFC 3339 with milliseconds, which `--at` reads back exactly.
pub fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

/// [`kind`], and whether it is partial.
pub fn kind_in_words(point: &Point) -> String {
    let partial = if point.is_partial { ", partial" } else { "" };
    format!("{}{partial}", kind(point))
}

/// `full` or `incremental`.
pub fn kind(point: &Point) -> &'static str {
    match point.kind {
        Kind::Full | Kind::Rebased { .. } | Kind::Base => "full",
        Kind::Incremental | Kind::Detached => "incremental",
    }
}
