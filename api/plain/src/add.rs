//! Add.

use client::proto::{self as wire, mutation, reply};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::{AddRequest, AddResponse};
use crate::{range, request_id};

pub(crate) async fn add(call: Call, request: AddRequest) -> Result<AddResponse, CallError> {
    let op = mutation::Op::Put(request.to_wire()?);
    let id = request_id::of(&request.request_id, &request)?;
    let (revision, reply::Result::Mutation(result)) = call.client().execute(op, id).await? else {
        return Err(CallError::UnexpectedResult);
    };
    let value = result.sum.ok_or(CallError::UnexpectedResult)?;
    Ok(AddResponse { value, revision })
}

impl AddRequest {
    pub(crate) fn to_wire(&self) -> Result<wire::Put, InvalidRequest> {
        Ok(wire::Put {
            key: range::key(&self.key)?,
            add: Some(self.delta),
            ttl_ms: self.ttl_ms,
            ..wire::Put::default()
        })
    }
}
