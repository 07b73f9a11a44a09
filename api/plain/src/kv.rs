//! Get, Put and Delete.

use bytes::Bytes;
use client::KeyRange;
use client::proto::{self as wire, mutation, reply};

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::{
    DeleteRequest, DeleteResponse, GetRequest, GetResponse, KeyValue, PutRequest, PutResponse,
};
use crate::{range, request_id};

pub(crate) async fn get(call: Call, request: GetRequest) -> Result<GetResponse, CallError> {
    let call = call.reading(request.read, request.unconfirmed)?;
    let key = range::key(&request.key)?;
    call.charge_token(&request.snapshot).await?;
    let read = || async {
        let found = match request.revision {
            0 if !request.snapshot.is_empty() => {
                call.snapshot_at(&request.snapshot, KeyRange::of(&key[..]..=&key[..]))?
                    .get(key.clone())
                    .await?
            }
            _ if !request.snapshot.is_empty() => return Err(InvalidRequest::RevisionAndSnapshot.into()),
            0 => call.client().get(key.clone()).await?,
            revision => call.client().get_at(key.clone(), revision).await?,
        };
        Ok(GetResponse {
            pair: found.pair.map(Into::into),
            revision: found.revision,
        })
    };
    call.read_values(1, read).await
}

pub(crate) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, CallError> {
    let op = mutation::Op::Put(request.to_wire()?);
    let id = request_id::of(&request.request_id, &request)?;
    write(&call, op, id, request.return_previous.then_some(request.key)).await
}

pub(crate) async fn delete(call: Call, request: DeleteRequest) -> Result<DeleteResponse, CallError> {
    let op = mutation::Op::Delete(request.to_wire()?);
    let id = request_id::of(&request.request_id, &request)?;
    let PutResponse {
        revision,
        existed,
        previous,
    } = write(&call, op, id, request.return_previous.then_some(request.key)).await?;
    Ok(DeleteResponse {
        revision,
        existed,
        previous,
    })
}

async fn write(
    call: &Call,
    op: mutation::Op,
    id: Bytes,
    previous_of: Option<Bytes>,
) -> Result<PutResponse, CallError> {
    let _room = call.reserve_values(previous_of.iter().len()).await?;
    let (revision, reply::Result::Mutation(mut result)) = call.client().execute(op, id).await? else {
        return Err(CallError::UnexpectedResult);
    };
    // A replayed outcome has no values. The write has succeeded, so a failure of this read is not the call's.
    if let Some(key) = previous_of.filter(|_| result.existed && result.previous.is_none()) {
        let before = call.client().get_at(key, revision.saturating_sub(1)).await;
        result.previous = before.ok().and_then(|found| found.pair);
    }
    Ok(PutResponse {
        revision,
        existed: result.existed,
        previous: result.previous.map(Into::into),
    })
}

impl PutRequest {
    pub(crate) fn to_wire(&self) -> Result<wire::Put, InvalidRequest> {
        if self.ttl_ms > 0 && self.expires_at_ms > 0 {
            return Err(InvalidRequest::TtlAndExpiryTime);
        }
        Ok(wire::Put {
            key: range::key(&self.key)?,
            value: self.value.clone(),
            return_previous: self.return_previous,
            lease: self.lease,
            ttl_ms: self.ttl_ms,
            expires_at_ms: self.expires_at_ms,
            add: None,
            append: None,
        })
    }
}

impl DeleteRequest {
    pub(crate) fn to_wire(&self) -> Result<wire::Delete, InvalidRequest> {
        Ok(wire::Delete {
            key: range::key(&self.key)?,
            return_previous: self.return_previous,
        })
    }
}

impl From<wire::KeyValue> for KeyValue {
    fn from(pair: wire::KeyValue) -> Self {
        Self {
            key: pair.key,
            value: pair.value,
            create_revision: pair.create_revision,
            mod_revision: pair.mod_revision,
            version: pair.version,
            lease: pair.lease,
            expires_at_ms: pair.expires_at_ms,
            token: None,
        }
    }
}
