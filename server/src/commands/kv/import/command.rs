//! `godwit kv import`: writes the pairs of CSV or JSON, in bounded memory.
//!
//! Of two lines with the same key the later one wins. Keys that had a lease are left out, since no holder would end them.
//!
//! After the check, the rows are read into a [`Window`] of a few megabytes, which is sorted and written in concurrent
//! transactions. A window has one write for each key, and is complete before the next begins, so that order holds.

use client::Client;
use ml::table::Reporter;
use serde_json::{Value, json};

use super::check::{Destinations, check};
use super::flags::ImportArgs;
use super::rows::{Records, Source, in_line};
use super::window::Window;
use super::write::{Pace, write};
use crate::VerbError;
use crate::commands::kv::bulk::Progress;
use crate::commands::kv::entity::Access;
use crate::text::counted;

/// Returns the result as JSON and as text. With `entity`, nothing else is written to.
pub(crate) async fn import(
    client: &Client,
    entity: Option<&str>,
    access: Access,
    args: &ImportArgs,
) -> Result<(Value, String), VerbError> {
    let client = &client.with_user(Client::IMPORT_USER);
    let (mut destinations, source) = (Destinations::new(client), Source::new(args));
    let (stream, counts) = check(&mut destinations, entity, &source).await?;
    let mut records = Records::open(stream, entity, &source, Reporter::silent())?;
    // The import's own writes must not draw entities out of their regions.
    let access = args.region_field.as_ref().map_or(access, |_| Access::Passive);
    let (mut window, mut progress) = (Window::default(), Progress::new("imported", "row"));
    // An import is large if it fills a window.
    let mut pace = None;
    while let Some(mut record) = records.next().map_err(|error| progress.interrupted(error))? {
        if !record.is_leased {
            let resolved = destinations.resolve(&mut record).await;
            resolved.map_err(|error| progress.interrupted(in_line(args, record.line, &error)))?;
            window.push(record);
        }
        if window.is_full() {
            let (full, first) = (std::mem::take(&mut window), pace.unwrap_or(Pace::Yielding));
            pace = Some(write(client, access, first, full, &mut progress).await?);
        }
    }
    write(
        client,
        access,
        pace.unwrap_or(Pace::Batches),
        window,
        &mut progress,
    )
    .await?;
    let document = json!({
        "imported": progress.keys,
        "replaced": counts.replaced,
        "expired": counts.expired,
        "skipped_leased": counts.leased,
    });
    let mut text = format!("imported {}", counted(progress.keys, "row"));
    if counts.replaced > 0 {
        text += &format!(", of which {} replaced an earlier row", counts.replaced);
    }
    Ok((document, text))
}
