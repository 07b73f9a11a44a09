//! `godwit collection`: collections, and where their entities are.

use std::io::Write;
use std::time::Duration;

use client::AdminClient;
use client::entity::{Entity, EntityError, Location, Moved};
use client::proto::{CollectionStatus, SlotStatus};
use serde_json::{Value, json};

use super::connect::{client_of, failed, responsive_operator};
use super::text::{self, escaped, numbers, words};
use super::{Exit, VerbError};
use crate::cli::{CollectionArgs, CollectionVerb, ConnectArgs, EntityArg};
use crate::output::notice;

const DEADLINE: Duration = Duration::from_secs(30);
const READY_POLL: Duration = Duration::from_millis(200);
/// The command that shows whether a change took effect.
const LIST: &str = "godwit collection list";

/// A result for scripts, and for people.
type Output = (Value, String);

/// Runs a subcommand of `godwit collection` and prints its result.
pub(crate) async fn collection(
    connect: &ConnectArgs,
    args: CollectionArgs,
    out: &mut dyn Write,
) -> Result<Exit, VerbError> {
    let mut print = |(document, text): Output| match args.json {
        true => writeln!(out, "{document}"),
        false => writeln!(out, "{text}"),
    };
    match args.verb {
        CollectionVerb::Create { name } => print(create(connect, &name).await?)?,
        CollectionVerb::List => print(list(connect).await?)?,
        CollectionVerb::Delete { name } => print(delete(connect, &name).await?)?,
        CollectionVerb::Entities { name } => {
            let collection = client_of(connect, None, DEADLINE).await?.collection(&name)?;
            let mut next = Some(String::new());
            while let Some(start) = next {
                let page = collection.list(&start, 0).await?;
                for (id, location) in page.entities {
                    print(located(&format!("{name}/{id}"), &location))?;
                }
                next = page.next;
            }
        }
        CollectionVerb::Explain(entity) => print(explain(connect, &entity).await?)?,
        CollectionVerb::Move { entity, region } => {
            print(place(connect, &entity, async |it| it.move_to(&region).await).await?)?;
        }
        CollectionVerb::Pin { entity, region } => {
            print(place(connect, &entity, async |it| it.pin(region.as_deref()).await).await?)?;
        }
        CollectionVerb::Unpin(entity) => print(place(connect, &entity, async |it| it.unpin().await).await?)?,
        CollectionVerb::Destroy(entity) => {
            let existed = with_entity(connect, &entity, async |it| it.destroy().await).await?;
            let text = if existed { "deleted" } else { "absent" };
            print((
                json!({ "entity": entity.name, "existed": existed }),
                text.to_owned(),
            ))?;
        }
    }
    Ok(Exit::Ok)
}

async fn create(connect: &ConnectArgs, name: &str) -> Result<Output, VerbError> {
    let admin = responsive_operator(connect).await?;
    let reply = admin.create_collection(name).await;
    VerbError::check_refusal(reply.map_err(failed(connect, LIST))?.refused)?;
    let is_ready = tokio::time::timeout(DEADLINE, wait_until_ready(&admin, name))
        .await
        .is_ok();
    if !is_ready {
        notice(format!(
            "the collection is usable, but its shards are not in their regions yet; see `{LIST}`"
        ));
    }
    Ok((
        json!({ "name": name, "ready": is_ready }),
        format!("created the collection {name}"),
    ))
}

async fn wait_until_ready(admin: &AdminClient, name: &str) {
    let is_ready = |status: &CollectionStatus| status.name == name && status.ready;
    while !admin
        .collections()
        .await
        .is_ok_and(|reply| reply.collections.iter().any(is_ready))
    {
        tokio::time::sleep(READY_POLL).await;
    }
}

async fn delete(connect: &ConnectArgs, name: &str) -> Result<Output, VerbError> {
    let reply = responsive_operator(connect).await?.delete_collection(name).await;
    VerbError::check_refusal(reply.map_err(failed(connect, LIST))?.refused)?;
    Ok((json!({ "name": name }), format!("deleted the collection {name}")))
}

async fn list(connect: &ConnectArgs) -> Result<Output, VerbError> {
    let reply = responsive_operator(connect).await?.collections().await;
    let collections = reply.map_err(failed(connect, LIST))?.collections;
    let columns = [
        words("collection"),
        words("regions"),
        words("state"),
        numbers("local"),
        numbers("moves"),
        numbers("too large"),
    ];
    let text = match collections.is_empty() {
        true => "no collections; `godwit collection create` makes one".to_owned(),
        false => text::table(columns, collections.iter().map(row)),
    };
    Ok((
        json!({ "collections": Vec::from_iter(collections.iter().map(document)) }),
        text,
    ))
}

fn row(status: &CollectionStatus) -> [String; 6] {
    let open = status.slots.iter().filter(|slot| !slot.closed);
    let local = (100 * status.local_accesses).checked_div(status.local_accesses + status.remote_accesses);
    [
        status.name.clone(),
        Vec::from_iter(open.map(|slot| escaped(slot.region.as_bytes()))).join(", "),
        if status.ready { "ready" } else { "placing" }.to_owned(),
        local.map_or_else(|| "-".to_owned(), |percent| format!("{percent}%")),
        status.moves.to_string(),
        status.too_large.to_string(),
    ]
}

fn document(status: &CollectionStatus) -> Value {
    let slot = |slot: &SlotStatus| {
        json!({
            "region": slot.region,
            "home_region": slot.home_region,
            "closed": slot.closed,
            "shard_ids": slot.shard_ids,
        })
    };
    json!({
        "name": status.name,
        "ready": status.ready,
        "slots": Vec::from_iter(status.slots.iter().map(slot)),
        "local_accesses": status.local_accesses,
        "remote_accesses": status.remote_accesses,
        "moves": status.moves,
        "too_large": status.too_large,
    })
}

async fn explain(connect: &ConnectArgs, EntityArg { name }: &EntityArg) -> Result<Output, VerbError> {
    let entity = client_of(connect, None, DEADLINE).await?.entity_named(name)?;
    let admin = responsive_operator(connect).await?;
    let found = admin.explain_entity(entity.collection(), entity.id()).await;
    let found = found.map_err(failed(connect, LIST))?;
    VerbError::check_refusal(found.refused)?;
    let accesses = found.accesses.iter().map(|from| (&from.region, from.accesses));
    let document = json!({
        "entity": name,
        "region": found.region,
        "pinned": found.pinned,
        "shard_id": found.shard_id,
        "home": text::nonzero(found.home_host),
        "home_region": found.home_region,
        "accesses": Value::from_iter(accesses.clone()),
        "reason": found.reason,
    });
    let accesses =
        Vec::from_iter(accesses.map(|(region, count)| format!("{count} from {region}"))).join(", ");
    let facts = [
        ("region", found.region),
        ("shard", found.shard_id.to_string()),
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
