//! Reserving a shard for an entity. It takes the right to write the entity, as any move does.

use std::time::Duration;

use client::entity::layout;
use client::proto::{Code, ReserveShardRequest};
use placement::{CollectionChange, CollectionError, Command, OWN_SHARDS_MAX, OwnShardChange, Response};
use tonic::Status;

use super::authorize::Guard;
use crate::host::Host;
use crate::security::Actor;

const LOOKUP_DEADLINE: Duration = Duration::from_secs(3);

/// Returns the refusal, or an empty text.
pub(super) async fn reserve(
    host: &Host,
    actor: &Actor,
    request: ReserveShardRequest,
) -> Result<String, Status> {
    let ReserveShardRequest { collection, id, slot } = request;
    let locator = [&layout::locator_prefix(&collection), id.as_bytes()].concat();
    Guard::new(host, actor)
        .admit_move(&locator)
        .map_err(|error| match error.code() {
            Code::PermissionDenied => Status::permission_denied(error.message),
            _ => Status::unavailable(error.message),
        })?;
    // The state machine would refuse too, but each of its refusals enters the history.
    let map = host.map();
    let count: usize = map.collections.iter().map(|route| route.own_shards.len()).sum();
    let mut routes = map.collections.iter();
    let is_new = !routes.any(|route| route.name == collection && route.own_shard(&id).is_some());
    if is_new && count >= OWN_SHARDS_MAX {
        return Ok(CollectionError::TooManyOwnShards.to_string());
    }
    if is_new && map.confined().contains(&locator) {
        return Ok(
            "its shard's boundaries would show its id to hosts outside the collection's regions".to_owned(),
        );
    }
    let client = host.connect_client(LOOKUP_DEADLINE).await.map_err(unavailable)?;
    let entity = client.entity(&collection, &id);
    let entity = entity.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let location = Box::pin(entity.passive().locate()).await.map_err(unavailable)?;
    // The caller's transaction will conflict.
    if location.is_none_or(|location| location.slot != slot) {
        return Ok(String::new());
    }
    let change = CollectionChange::OwnShard {
        name: collection,
        slot: slot as usize,
        id,
        change: OwnShardChange::Reserve,
    };
    let command = Command::ChangeCollection {
        change,
        now_ms: host.now_ms(),
    };
    Ok(match host.propose(&command).await.map_err(unavailable)? {
        Response::Accepted(_) => String::new(),
        Response::Refused(refusal) => refusal.to_string(),
    })
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
