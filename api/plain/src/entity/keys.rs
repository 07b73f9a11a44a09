//! Reads and writes of an entity's keys.

use bytes::Bytes;
use client::KeyRange;
use client::entity::{Entity, Pair};
use client::grpc::PageBudget;
use client::proto::{self as wire, mutation::Op};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::memory::page_values;
use crate::proto::{
    EntityAddRequest, EntityAddResponse, EntityDeleteRequest, EntityGetRequest, EntityGetResponse,
    EntityPutRequest, EntityScanRequest, EntityScanResponse, EntityWriteResponse, KeyValue, PutRequest,
};
use crate::{range, request_id};

impl Call {
    pub(super) fn entity(&self, name: &str) -> Result<Entity, CallError> {
        match name.is_empty() {
            true => Err(InvalidRequest::Missing("entity").into()),
            false => Ok(self.client().entity_named(name)?),
        }
    }

    /// A handle that is passive if the request's flag is set.
    pub(crate) fn entity_for(&self, name: &str, passive: bool) -> Result<Entity, CallError> {
        let entity = self.entity(name)?;
        Ok(if passive { entity.passive() } else { entity })
    }
}

pub(crate) async fn get(call: Call, request: EntityGetRequest) -> Result<EntityGetResponse, CallError> {
    let call = call.reading(request.read, request.unconfirmed)?;
    let read = || async {
        let pair = call
            .entity_for(&request.entity, request.passive)?
            .get(range::key(&request.key)?)
            .await?;
        Ok(EntityGetResponse {
            pair: pair.map(Into::into),
        })
    };
    call.read_values(1, read).await
}

pub(crate) async fn put(call: Call, request: EntityPutRequest) -> Result<EntityWriteResponse, CallError> {
    let id = request_id::of(&request.request_id, &request)?;
    let put = PutRequest {
        key: request.key,
        value: request.value,
        ttl_ms: request.ttl_ms,
        expires_at_ms: request.expires_at_ms,
        ..PutRequest::default()
    };
    let op = Op::Put(put.to_wire()?);
    let existed = call
        .entity_for(&request.entity, request.passive)?
        .execute(op, id)
        .await?
        .existed;
    Ok(EntityWriteResponse { existed })
}

pub(crate) async fn add(call: Call, request: EntityAddRequest) -> Result<EntityAddResponse, CallError> {
    let id = request_id::of(&request.request_id, &request)?;
    let op = Op::Put(wire::Put {
        key: range::key(&request.key)?,
        add: Some(request.delta),
        ttl_ms: request.ttl_ms,
        ..wire::Put::default()
    });
    let sum = call
        .entity_for(&request.entity, request.passive)?
        .execute(op, id)
        .await?
        .sum;
    let value = sum.ok_or(CallError::UnexpectedResult)?;
    Ok(EntityAddResponse { value })
}

pub(crate) async fn delete(
    call: Call,
    request: EntityDeleteRequest,
) -> Result<EntityWriteResponse, CallError> {
    let id = request_id::of(&request.request_id, &request)?;
    let op = Op::Delete(wire::Delete {
        key: range::key(&request.key)?,
        return_previous: false,
    });
    let existed = call
        .entity_for(&request.entity, request.passive)?
        .execute(op, id)
        .await?
        .existed;
    Ok(EntityWriteResponse { existed })
}

pub(crate) async fn scan(call: Call, request: EntityScanRequest) -> Result<EntityScanResponse, CallError> {
    let call = call.reading(request.read, request.unconfirmed)?;
    if request.count_only {
        return read_page(&call, &request).await;
    }
    call.read_values(page_values(request.limit), || read_page(&call, &request))
        .await
}

async fn read_page(call: &Call, request: &EntityScanRequest) -> Result<EntityScanResponse, CallError> {
    let range = range::select_within(KeyRange::all(), &request.prefix, &request.start, &request.end)?;
    let (entity, mut response) = (
        call.entity_for(&request.entity, request.passive)?,
        EntityScanResponse::default(),
    );
    if request.count_only {
        response.count = entity.count(range).await?;
        return Ok(response);
    }
    let page = match request.reverse {
        true => entity.scan_reverse(range, request.limit).await?,
        false => entity.scan(range, request.limit).await?,
    };
    (response.next, response.token) = (page.next.unwrap_or_default(), page.token.to_bytes());
    response.resume_token = page.resume_token.to_bytes();
    let mut budget = PageBudget::default();
    for mut pair in page.pairs.into_iter().map(KeyValue::from) {
        if request.keys_only {
            // A slice would keep the values' frame in memory.
            (pair.key, pair.value) = (Bytes::copy_from_slice(&pair.key), Bytes::new());
        }
        if !budget.admit(&pair) {
            let bound = response.pairs.last().filter(|_| request.reverse).unwrap_or(&pair);
            response.next = bound.key.clone();
            break;
        }
        response.pairs.push(pair);
    }
    Ok(response)
}

impl From<Pair> for KeyValue {
    fn from(pair: Pair) -> Self {
        Self {
            key: pair.key,
            value: pair.value,
            expires_at_ms: pair.expires_at_ms,
            token: Some(pair.token.to_bytes()),
            ..Self::default()
        }
    }
}
