//! Restore points, as text and as JSON.

use std::collections::BTreeMap;

use godwit_backup::Manifest;
use godwit_bucket::Point;
use godwit_jobs::points::{Listing, describe, kind, kind_in_words, time};
use godwit_jobs::{listed, missing};
use serde_json::{Value, json};

use super::reports::{Output, add_missing};
use crate::text::{bytes, numbers, table, words};

pub(super) fn listing(listing: &Listing) -> Output {
    let Listing {
        points,
        partial,
        is_single_backup,
    } = listing;
    let documents = points.iter().map(|(point, size)| {
        let mut document = document(point);
        document["bytes"] = (*size).into();
        if let Some(manifest) = partial.get(&point.number) {
            add_missing(&mut document, manifest);
        }
        document
    });
    let rows = points.iter().map(|(point, size)| {
        let encrypted = if point.is_encrypted { "yes" } else { "no" };
        [
            time(point.time_ms),
            point.number.to_string(),
            kind_in_words(point),
            bytes(*size),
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
        true if *is_single_backup => {
            "a single backup, without restore points; see `backup verify`".to_owned()
        }
        true => "no restore points".to_owned(),
        false => table(columns, rows).trim_end().to_owned() + &what_they_lack(partial),
    };
    (json!({ "points": Vec::from_iter(documents) }), text)
}

/// A point that a follower has committed.
pub(super) fn committed(point: &Point, manifest: &Manifest, size: u64) -> Output {
    let mut text = format!("{}: {}", describe(point), bytes(size));
    if point.is_partial {
        text.push_str(&format!("; missing: {}", listed(&missing(manifest))));
    }
    let mut document = document(point);
    add_missing(&mut document, manifest);
    (document, text)
}

/// Adds the point that a job has written or read.
pub(super) fn with_point((mut report, mut text): Output, point: Option<Point>) -> Output {
    if let Some(point) = point {
        report["point"] = document(&point);
        text = format!("{}\n{text}", describe(&point));
    }
    (report, text)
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

fn document(point: &Point) -> Value {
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
