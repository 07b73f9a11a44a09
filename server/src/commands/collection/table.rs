//! `godwit collection scan` and `watch`: the keys of all entities, a line each.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use client::entity::{Change, CollectionFrom, EntityError, Gap, Pair};
use client::{Client, ReadError, WatchError};
use serde_json::json;

use super::command::{Output, Printer};
use super::flags::{CollectionScanArgs, CollectionWatchArgs};
use crate::VerbError;
use crate::commands::kv::entity::unversioned;
use crate::commands::kv::pairs::pair_document;
use crate::output::{notice, to_stderr};
use crate::text::{counted, escaped, octets, quoted};

pub(crate) async fn scan(
    client: &Client,
    args: CollectionScanArgs,
    printer: &mut Printer<'_>,
) -> Result<(), VerbError> {
    let collection = client.collection(&args.name)?;
    let snapshot = match args.print_snapshot {
        true => Some(collection.snapshot().await?),
        false => args.snapshot,
    };
    let mut left = if args.limit == 0 { u64::MAX } else { args.limit };
    // The output names entities with their collection, and an id has no slash.
    let from = args.from.unwrap_or_default();
    let id = from.strip_prefix(&format!("{}/", args.name)).unwrap_or(&from);
    // One more than is shown, to learn whether there are more.
    let start = Bytes::from(id.to_owned());
    let mut scan = collection.scan_all(start, left.saturating_add(1), snapshot.as_ref())?;
    while let Some(pairs) = scan.next().await.inspect_err(advise)? {
        for (id, pair) in pairs {
            if left == 0 {
                let (shown, id) = (counted(args.limit, "key"), quoted(id.as_bytes()));
                notice(format!(
                    "stopped after {shown}; there are more, from the entity {id}. --limit 0 prints all"
                ));
                break;
            }
            printer.print(row(&format!("{}/{id}", args.name), pair))?;
            left -= 1;
        }
    }
    match snapshot.filter(|_| args.print_snapshot) {
        Some(token) if printer.json => writeln!(printer.out, "{}", json!({ "snapshot": token.to_string() }))?,
        Some(token) => to_stderr(&format!("snapshot {token}")),
        None => {}
    }
    Ok(())
}

fn advise(error: &EntityError) {
    if let EntityError::Read(ReadError::Compacted { .. }) | EntityError::Watch(WatchError::Compacted { .. }) =
        error
    {
        notice("the changes since this position are not all known; scan again with --print-snapshot");
    }
}

pub(crate) async fn watch(
    client: &Client,
    args: CollectionWatchArgs,
    printer: &mut Printer<'_>,
) -> Result<(), VerbError> {
    let from = match (args.snapshot, args.resume) {
        (Some(token), _) => CollectionFrom::Snapshot(token),
        (None, Some(token)) => CollectionFrom::Token(token),
        (None, None) => CollectionFrom::Now,
    };
    let collection = client.collection(&args.name)?;
    let mut watch = collection.watch(from).await.inspect_err(advise)?;
    let mut left = usize::try_from(args.count.unwrap_or(u64::MAX)).unwrap_or(usize::MAX);
    let mut lacking = Vec::new();
    // Only the end of a batch has a token.
    while left > 0 {
        if lacking != watch.lacking() {
            lacking = watch.lacking().to_vec();
            report(&lacking);
        }
        let changes = watch.next().await.inspect_err(advise)?;
        let total = changes.len();
        for (index, (id, change)) in changes.into_iter().enumerate() {
            let (mut document, mut text) = event(&format!("{}/{id}", args.name), change);
            if index + 1 == total {
                let token = BASE64_STANDARD.encode(watch.token());
                if args.print_tokens {
                    text += &format!("\ntoken\t{token}");
                }
                document["resume_token"] = token.into();
                document["lacking"] = watch.lacking().iter().map(gap_document).collect();
            }
            printer.print((document, text))?;
        }
        printer.out.flush()?;
        left = left.saturating_sub(total);
    }
    Ok(())
}

/// To standard error, since scripts take every line of the output for a change.
fn report(lacking: &[Gap]) {
    let gaps = Vec::from_iter(lacking.iter().map(Gap::to_string));
    match lacking.is_empty() {
        true => notice("the whole collection is watched again"),
        false => notice(format!(
            "unavailable, so these changes come later: {}",
            gaps.join(", ")
        )),
    }
}

fn gap_document(gap: &Gap) -> serde_json::Value {
    json!({ "slot": gap.slot, "region": gap.region, "start": octets(&gap.start), "end": octets(&gap.end) })
}

fn row(entity: &str, pair: Pair) -> Output {
    let text = [entity.as_bytes(), &pair.key[..], &pair.value[..]]
        .map(escaped)
        .join("\t");
    (
        json!({ "entity": entity, "pair": pair_document(&unversioned(pair)) }),
        text,
    )
}

fn event(entity: &str, change: Change) -> Output {
    let (event, (mut document, fields)) = match change {
        Change::Put(pair) => ("put", row(entity, pair)),
        Change::Delete(key) => {
            let fields = [entity.as_bytes(), &key[..]].map(escaped).join("\t");
            let document = json!({ "entity": entity, "pair": { "key": octets(&key) } });
            ("delete", (document, fields))
        }
    };
    document["event"] = event.into();
    (document, format!("{event}\t{fields}"))
}
