//! `godwit backup list`, and how all commands show a restore point.

use std::collections::BTreeMap;
use std::path::Path;

use futures_util::{StreamExt, stream};
use godwit_backup::{Backup, Manifest};
use godwit_bucket::{Catalog, Kind, Point, Repository};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::BackupError;
use super::command::tell;
use super::error::listed;
use super::missing::{add_missing, missing};
use crate::verbs::VerbError;
use crate::verbs::text::{bytes, numbers, table, words};

const RECORDS_AT_ONCE: usize = 16;

pub(super) async fn list(url: &Path) -> Result<(Value, String), VerbError> {
    let repository = Repository::open(url)?;
    let catalog = match repository.exists() {
        true => repository.catalog().await?,
        false if url.is_dir() => Catalog::default(),
        false => return Err(BackupError::Empty(url.to_owned()).into()),
    };
    warn_of_broken(&catalog);
    let points = catalog.restorable();
    let partial = partial_manifests(&repository, &points).await;
    let documents = points.iter().map(|point| {
        let mut document = document(point);
        document["bytes"] = catalog.bytes_with_base(point).into();
        if let Some(manifest) = partial.get(&point.number) {
            add_missing(&mut document, manifest);
        }
        document
    });
    let rows = points.iter().map(|point| {
        let encrypted = if point.is_encrypted { "yes" } else { "no" };
        [
            time(point.time_ms),
            point.number.to_string(),
            kind_in_words(point),
            bytes(catalog.bytes_with_base(point)),
            encrypted.to_owned(),
        ]
    });
    let columns = [
        words("time"),
        numbers("point"),
        words("kind"),
        numbers("size"),
        words("encrypted"),
    ];
    let text = match points.is_empty() {
        true if Backup::open(url).is_ok() => {
            "a single backup, without restore points; see `backup verify`".to_owned()
        }
        true => "no restore points".to_owned(),
        false => table(columns, rows).trim_end().to_owned() + &what_they_lack(&partial),
    };
    Ok((json!({ "points": Vec::from_iter(documents) }), text))
}

/// By number. One whose record was pruned meanwhile, or cannot be read, is left out with a warning.
async fn partial_manifests(repository: &Repository, points: &[&Point]) -> BTreeMap<u64, Manifest> {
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

/// A line for each run of points that lack the same.
fn what_they_lack(partial: &BTreeMap<u64, Manifest>) -> String {
    let points = Vec::from_iter(
        partial
            .iter()
            .map(|(number, manifest)| (*number, missing(manifest))),
    );
    let runs = points.chunk_by(|a, b| a.0 + 1 == b.0 && a.1 == b.1);
    String::from_iter(runs.map(|run| match (run[0].0, run[run.len() - 1].0) {
        (first, last) if first == last => format!("\npoint {first} lacks {}", listed(&run[0].1)),
        (first, last) => format!("\npoints {first} to {last} lack {}", listed(&run[0].1)),
    }))
}

/// A sentence for somebody who has come upon the partial point with this number.
pub(super) fn name_last_whole(catalog: &Catalog, number: u64) -> String {
    match catalog.last_whole(number) {
        Some(whole) => format!(
            "The last whole point before it is point {}: pass --at {}",
            whole.number,
            time(whole.time_ms)
        ),
        None => "No earlier point is whole".to_owned(),
    }
}

pub(super) fn warn_of_broken(catalog: &Catalog) {
    if let broken @ 1.. = catalog.broken() {
        tell(format!(
            "warning: points that cannot be restored, because objects are missing: {broken}"
        ));
    }
}

pub(super) fn document(point: &Point) -> Value {
    json!({
        "time": time(point.time_ms),
        "time_ms": point.time_ms,
        "kind": kind(point),
        "number": point.number,
        "id": point.id,
        "encrypted": point.is_encrypted,
        "partial": point.is_partial,
    })
}

pub(super) fn describe(point: &Point) -> String {
    format!(
        "point {} of {} ({})",
        point.number,
        time(point.time_ms),
        kind_in_words(point)
    )
}

/// RFC 3339 with milliseconds, which `--at` reads back exactly.
pub(super) fn time(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms)
        .ok()
        .and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", time.unwrap_or(Timestamp::MAX))
}

fn kind_in_words(point: &Point) -> String {
    let partial = if point.is_partial { ", partial" } else { "" };
    format!("{}{partial}", kind(point))
}

fn kind(point: &Point) -> &'static str {
    match point.kind {
        Kind::Full | Kind::Rebased { .. } | Kind::Base => "full",
        Kind::Incremental | Kind::Detached => "incremental",
    }
}
