//! Creating collections, and creating, destroying, placing and listing entities.

use client::AdminError;
use client::entity::{Location, Moved};
use godwit_budget::{Exhausted, Reservation};
use prost::Message;

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::{
    CollectionCreateRequest, CollectionCreateResponse, EntityDestroyRequest, EntityListRequest,
    EntityListResponse, EntityLocateRequest, EntityLocateResponse, EntityLocation, EntityMoveRequest,
    EntityMoveResponse, EntityRequest, EntityWriteResponse,
};
use crate::request_id;

const LIST_LIMIT_MAX: u32 = 1_000;

pub(crate) async fn create_collection(
    call: Call,
    request: CollectionCreateRequest,
) -> Result<CollectionCreateResponse, CallError> {
    let name = request.collection;
    let message = call
        .client()
        .admin_client()?
        .create_collection(&name)
        .await?
        .refused;
    if !message.is_empty() {
        let admin = call.client().admin_client()?;
        let existing = admin
            .with_stale_answers(client::StaleAnswers::Refuse)
            .collections()
            .await?
            .collections;
        if !existing.iter().any(|collection| collection.name == name) {
            return Err(AdminError::Refused { message }.into());
        }
    }
    Ok(CollectionCreateResponse {})
}

pub(crate) async fn create(call: Call, request: EntityRequest) -> Result<EntityWriteResponse, CallError> {
    let id = request_id::of_method("EntityCreate", &request.request_id, &request)?;
    let existed = !call.entity(&request.entity)?.create_once(id).await?;
    Ok(EntityWriteResponse { existed })
}

pub(crate) async fn destroy(
    call: Call,
    request: EntityDestroyRequest,
) -> Result<EntityWriteResponse, CallError> {
    let id = request_id::of(&request.request_id, &request)?;
    let existed = call.entity(&request.entity)?.destroy_once(id).await?;
    Ok(EntityWriteResponse { existed })
}

pub(crate) async fn move_to(call: Call, request: EntityMoveRequest) -> Result<EntityMoveResponse, CallError> {
    if request.region.is_empty() {
        return Err(InvalidRequest::Missing("region").into());
    }
    let id = request_id::of_method("EntityMove", &request.request_id, &request)?;
    let _room = reserve_copy(&call).await?;
    placed(
        call.entity(&request.entity)?
            .move_once(&request.region, id)
            .await?,
    )
}

pub(crate) async fn pin(call: Call, request: EntityMoveRequest) -> Result<EntityMoveResponse, CallError> {
    let region = Some(request.region.as_str()).filter(|region| !region.is_empty());
    let id = request_id::of_method("EntityPin", &request.request_id, &request)?;
    let _room = match region {
        Some(_) => reserve_copy(&call).await?,
        None => None,
    };
    placed(call.entity(&request.entity)?.pin_once(region, id).await?)
}

pub(crate) async fn unpin(call: Call, request: EntityRequest) -> Result<EntityMoveResponse, CallError> {
    let id = request_id::of_method("EntityUnpin", &request.request_id, &request)?;
    placed(call.entity(&request.entity)?.unpin_once(id).await?)
}

pub(crate) async fn locate(
    call: Call,
    request: EntityLocateRequest,
) -> Result<EntityLocateResponse, CallError> {
    let entity = call.entity(&request.entity)?;
    let location = entity
        .locate()
        .await?
        .map(|found| located((entity.id().to_owned(), found)));
    Ok(EntityLocateResponse { location })
}

pub(crate) async fn list(call: Call, request: EntityListRequest) -> Result<EntityListResponse, CallError> {
    let read = || async {
        let collection = call.client().collection(&request.collection)?;
        let page = collection
            .list(&request.start, request.limit.min(LIST_LIMIT_MAX))
            .await?;
        Ok(EntityListResponse {
            entities: page.entities.into_iter().map(located).collect(),
            next: page.next.unwrap_or_default(),
        })
    };
    Ok(call.read(read, Message::encoded_len).await?.0)
}

/// A move holds a page of the entity's values at a time.
async fn reserve_copy(call: &Call) -> Result<Option<Reservation>, Exhausted> {
    call.reserve_values(usize::MAX).await
}

fn placed(moved: Moved) -> Result<EntityMoveResponse, CallError> {
    match moved {
        Moved::Done | Moved::AlreadyThere => Ok(EntityMoveResponse {}),
        Moved::Absent | Moved::Pinned | Moved::TooLarge => Err(CallError::NotMoved(moved)),
    }
}

fn located((id, location): (String, Location)) -> EntityLocation {
    EntityLocation {
        id,
        region: location.region,
        pinned: location.is_pinned,
    }
}
