//! Append, to plain keys and within an entity. Each is a transaction of one action.

use client::entity::EntityTransaction;
use client::proto::{self as wire, action::Act};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::{AppendRequest, AppendResponse, EntityAppendRequest, EntityAppendResponse};
use crate::request_id;

pub(crate) async fn append(call: Call, request: AppendRequest) -> Result<AppendResponse, CallError> {
    let act = Some(request.to_wire()?);
    let transaction = wire::Transaction {
        then: vec![wire::Action { act }],
        ..wire::Transaction::default()
    };
    let id = request_id::of_method("Append", &request.request_id, &request)?;
    let mut executed = call.client().execute_transaction(transaction, id).await?;
    let key = executed.result.appended_keys.pop();
    Ok(AppendResponse {
        key: key.ok_or(CallError::UnexpectedResult)?,
        revision: executed.first_revision.unwrap_or(0),
    })
}

pub(crate) async fn append_in_entity(
    call: Call,
    request: EntityAppendRequest,
) -> Result<EntityAppendResponse, CallError> {
    let id = request_id::of_method("EntityAppend", &request.request_id, &request)?;
    let entity = call.entity_for(&request.entity, request.passive)?;
    let append = AppendRequest {
        prefix: request.prefix,
        value: request.value,
        ttl_ms: request.ttl_ms,
        request_id: String::new(),
    };
    let act = Some(append.to_wire()?);
    let transaction = EntityTransaction::new().then_in(&entity, wire::Action { act }.into());
    let outcome = call
        .client()
        .transact_entities(transaction.with_request_id(id))
        .await?;
    let key = outcome.appended_keys().first().cloned();
    Ok(EntityAppendResponse {
        key: key.ok_or(CallError::UnexpectedResult)?,
    })
}

impl AppendRequest {
    pub(crate) fn to_wire(&self) -> Result<Act, InvalidRequest> {
        if self.prefix.is_empty() {
            return Err(InvalidRequest::Missing("the prefix of an append"));
        }
        let put = wire::Put {
            key: self.prefix.clone(),
            value: self.value.clone(),
            ttl_ms: self.ttl_ms,
            ..wire::Put::default()
        };
        Ok(Act::Put(put.into_append()))
    }
}
