//! `godwit collection`: collections, and where their entities are.

use std::io::{self, Write};
use std::time::Duration;

use client::entity::{Entity, EntityError, Location, Moved};
use client::proto::{CollectionStatus, MoverRule, SlotStatus};
use serde_json::{Value, json};

use super::check::{Check, Mode};
use super::create::create;
use super::flags::{CollectionArgs, CollectionVerb, EntityArg};
use super::table;
use crate::calls::connect::{client_of, failed, operator_for_display, responsive_operator};
use crate::cli::ConnectArgs;
use crate::text::{self, escaped, numbers, words};
use crate::{Exit, VerbError};

pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// The command that shows whether a change took effect.
pub(crate) const LIST: &str = "godwit collection list";

/// A result for scripts, and for people.
pub(crate) type Output = (Value, String);

/// Prints results in the form that was asked for.
pub(crate) struct Printer<'a> {
    pub(crate) json: bool,
    pub(crate) out: &'a mut dyn Write,
}

impl Printer<'_> {
    pub(crate) fn print(&mut self, (document, text): Output) -> io::Result<()> {
        match self.json {
            true => writeln!(self.out, "{document}"),
            false => writeln!(self.out, "{text}"),
        }
    }
}

/// A collection with the number of entities in each slot, if they were counted.
type Listed = (CollectionStatus, Option<Vec<u64>>);

/// Runs a subcommand of `godwit collection` and prints its result.
pub(crate) async fn collection(
    connect: &ConnectArgs,
    args: CollectionArgs,
    out: &mut dyn Write,
) -> Result<Exit, VerbError> {
    let mut printer = Printer { json: args.json, out };
    match args.verb {
        CollectionVerb::Create { name, regions } => printer.print(create(connect, &name, &regions).await?)?,
        CollectionVerb::List { count: false } => printer.print(listing(&list(connect).await?))?,
        CollectionVerb::List { count: true } => printer.print(listing(&list_counted(connect).await?))?,
        CollectionVerb::Scan(scan) => {
            table::scan(&client_of(connect, None, DEADLINE).await?, scan, &mut printer).await?;
        }
        CollectionVerb::Watch(watch) => {
            table::watch(&client_of(connect, None, DEADLINE).await?, watch, &mut printer).await?;
        }
        CollectionVerb::Check { name, repair } => {
            let mode = if repair { Mode::Repair } else { Mode::Look };
            let admin = responsive_operator(connect).await?;
            let report = Check::run(connect, &admin, &name, mode).await.into_report()?;
            printer.print((report.document, report.text))?;
            return Ok(report.exit);
        }
        CollectionVerb::Delete { name } => printer.print(delete(connect, &name).await?)?,
        CollectionVerb::Entities { name } => {
            let collection = client_of(connect, None, DEADLINE).await?.collection(&name)?;
            let mut next = Some(String::new());
            while let Some(start) = next {
                let page = collection.list(&start, 0).await?;
                for (id, location) in page.entities {
                    printer.print(located(&format!("{name}/{id}"), &location))?;
                }
                next = page.next;
            }
        }
        CollectionVerb::Explain(entity) => printer.print(explain(connect, &entity).await?)?,
        CollectionVerb::Move { entity, region } => {
            printer.print(place(connect, &entity, async |it| it.move_to(&region).await).await?)?;
        }
        CollectionVerb::Pin { entity, region } => {
            printer.print(place(connect, &entity, async |it| it.pin(region.as_deref()).await).await?)?;
        }
        CollectionVerb::Unpin(entity) => {
            printer.print(place(connect, &entity, async |it| it.unpin().await).await?)?
        }
        CollectionVerb::Destroy(entity) => {
            let existed = with_entity(connect, &entity, async |it| it.destroy().await).await?;
            let text = if existed { "deleted" } else { "absent" };
            printer.print((
                json!({ "entity": entity.name, "existed": existed }),
                text.to_owned(),
            ))?;
        }
    }
    Ok(Exit::Ok)
}

async fn delete(connect: &ConnectArgs, name: &str) -> Result<Output, VerbError> {
    let reply = responsive_operator(connect).await?.delete_collection(name).await;
    VerbError::check_refusal(reply.map_err(failed(connect, LIST))?.refused)?;
    Ok((json!({ "name": name }), format!("deleted the collection {name}")))
}

async fn list(connect: &ConnectArgs) -> Result<Vec<Listed>, VerbError> {
    let reply = operator_for_display(connect).await?.collections().await;
    let collections = reply.map_err(failed(connect, LIST))?.collections;
    Ok(collections.into_iter().map(|status| (status, None)).collect())
}

async fn list_counted(connect: &ConnectArgs) -> Result<Vec<Listed>, VerbError> {
    let (mut collections, admin) = (list(connect).await?, operator_for_display(connect).await?);
    for (status, counts) in &mut collections {
        let reply = admin.count_entities(&status.name).await;
        let reply = reply.map_err(failed(connect, LIST))?;
        VerbError::check_refusal(reply.refused)?;
        *counts = Some(reply.by_slot);
    }
    Ok(collections)
}

fn listing(collections: &[Listed]) -> Output {
    let columns = [
        words("collection"),
        words("regions"),
        words("state"),
        numbers("local"),
        numbers("moves"),
        numbers("own shards"),
        numbers("too large"),
        words("criterion"),
        numbers("saves"),
    ];
    let text = match collections.is_empty() {
        true => "no collections; `godwit collection create` makes one".to_owned(),
        false => text::table(columns, collections.iter().map(row)),
    };
    let own_shards: u64 = collections.iter().map(|(status, _)| status.own_shards).sum();
    let text = match own_shards >= placement::OWN_SHARDS_SHARE as u64 {
        true => format!(
            "{text}\n{own_shards} entities have a shard of their own, of {} at most: a collection or \
             user with most of them gets no more, and its large entities cannot move",
            placement::OWN_SHARDS_MAX
        ),
        false => text,
    };
    (
        json!({ "collections": Vec::from_iter(collections.iter().map(document)) }),
        text,
    )
}

fn entities_in(slot: &SlotStatus, counts: Option<&[u64]>) -> Option<u64> {
    counts.map(|counts| counts.get(slot.slot as usize).copied().unwrap_or(0))
}

fn row((status, counts): &Listed) -> [String; 9] {
    let regions = status.slots.iter().filter_map(|slot| {
        let region = escaped(slot.region.as_bytes());
        match (entities_in(slot, counts.as_deref()), slot.closed) {
            (None | Some(0), true) => None,
            (None, false) => Some(region),
            (Some(count), false) => Some(format!("{region}: {count}")),
            (Some(count), true) => Some(format!("{region} (closed): {count}")),
        }
    });
    let local = (100 * status.local_accesses).checked_div(status.local_accesses + status.remote_accesses);
    [
        status.name.clone(),
        Vec::from_iter(regions).join(", "),
        if status.ready { "ready" } else { "placing" }.to_owned(),
        local.map_or_else(|| "-".to_owned(), |percent| format!("{percent}%")),
        status.moves.to_string(),
        status.own_shards.to_string(),
        status.too_large.to_string(),
        status
            .rule
            .as_ref()
            .map_or_else(|| "-".to_owned(), |rule| escaped(rule.name.as_bytes())),
        status
            .rule
            .as_ref()
            .and_then(saved_percent)
            .map_or_else(|| "-".to_owned(), |percent| format!("{percent}%")),
    ]
}

/// Of the latency that distance adds under the fixed rule. A rule that saves moves instead can have less than 0.
fn saved_percent(rule: &MoverRule) -> Option<i64> {
    let percent = rule
        .latency_micros
        .saturating_mul(100)
        .checked_div(rule.fixed_latency_micros)?;
    rule.learned.then(|| 100_i64.saturating_sub_unsigned(percent))
}

fn rule_document(rule: &MoverRule) -> Value {
    json!({
        "name": rule.name,
        "description": rule.description,
        "learned": rule.learned,
        "sampled_entities": rule.sampled_entities,
        "latency_micros": rule.latency_micros,
        "fixed_latency_micros": rule.fixed_latency_micros,
    })
}

fn document((status, counts): &Listed) -> Value {
    let slot = |slot: &SlotStatus| {
        let mut document = json!({
            "region": slot.region,
            "home_region": slot.home_region,
            "closed": slot.closed,
            "shard_ids": slot.shard_ids,
        });
        if let Some(count) = entities_in(slot, counts.as_deref()) {
            document["entities"] = count.into();
        }
        document
    };
    json!({
        "name": status.name,
        "ready": status.ready,
        "slots": Vec::from_iter(status.slots.iter().map(slot)),
        "local_accesses": status.local_accesses,
        "remote_accesses": status.remote_accesses,
        "moves": status.moves,
        "own_shards": status.own_shards,
        "too_large": status.too_large,
        "rule": status.rule.as_ref().map(rule_document),
    })
}

async fn explain(connect: &ConnectArgs, EntityArg { name }: &EntityArg) -> Result<Output, VerbError> {
    let entity = client_of(connect, None, DEADLINE).await?.entity_named(name)?;
    let admin = operator_for_display(connect).await?;
    let found = admin.explain_entity(entity.collection(), entity.id()).await;
    let found = found.map_err(failed(connect, LIST))?;
    VerbError::check_refusal(found.refused)?;
    let accesses = found.accesses.iter().map(|from| (&from.region, from.accesses));
    let document = json!({
        "entity": name,
        "region": found.region,
        "pinned": found.pinned,
        "available": !found.unavailable,
        "shard_id": found.shard_id,
        "own_shard": found.own_shard,
        "home": text::nonzero(found.home_host),
        "home_region": found.home_region,
        "accesses": Value::from_iter(accesses.clone()),
        "reason": found.reason,
        "rule": found.rule.as_ref().map(rule_document),
    });
    let accesses =
        Vec::from_iter(accesses.map(|(region, count)| format!("{count} from {region}"))).join(", ");
    let facts = [
        ("region", found.region),
        (
            "shard",
            format!(
                "{}{}",
                found.shard_id,
                if found.own_shard { ", its own" } else { "" }
            ),
        ),
        (
            "home",
            format!("host {} in {}", text::id(found.home_host), found.home_region),
        ),
        (
            "accesses",
            if accesses.is_empty() {
                "-".to_owned()
            } else {
                accesses
            },
        ),
        ("reason", found.reason),
        (
            "criterion",
            found.rule.map_or_else(|| "-".to_owned(), |rule| rule.description),
        ),
    ];
    Ok((
        document,
        text::facts(facts.map(|(name, fact)| (name, escaped(fact.as_bytes())))),
    ))
}

async fn place(
    connect: &ConnectArgs,
    entity: &EntityArg,
    change: impl AsyncFnOnce(&Entity) -> Result<Moved, EntityError>,
) -> Result<Output, VerbError> {
    let refusal = match with_entity(connect, entity, async |it| {
        Ok((change(it).await?, it.locate().await?))
    })
    .await?
    {
        (Moved::Done | Moved::AlreadyThere, Some(location)) => return Ok(located(&entity.name, &location)),
        (_, None) => Moved::Absent,
        (refusal, _) => refusal,
    };
    Err(VerbError::Refused {
        message: refusal.to_string(),
    })
}

/// Waits for the cleanup of transactions, whose keys would otherwise stay locked after the process has ended.
async fn with_entity<T>(
    connect: &ConnectArgs,
    entity: &EntityArg,
    operation: impl AsyncFnOnce(&Entity) -> Result<T, EntityError>,
) -> Result<T, VerbError> {
    let client = client_of(connect, None, DEADLINE).await?;
    let result = operation(&client.entity_named(&entity.name)?).await;
    client.flush().await;
    Ok(result?)
}

fn located(
    name: &str,
    Location {
        region, is_pinned, ..
    }: &Location,
) -> Output {
    let pin = if *is_pinned { "\tpinned" } else { "" };
    (
        json!({ "entity": name, "region": region, "pinned": is_pinned }),
        format!(
            "{}\t{}{pin}",
            escaped(name.as_bytes()),
            escaped(region.as_bytes())
        ),
    )
}
