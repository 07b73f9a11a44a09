//! Get, Put, Delete and Scan.

use bytes::Bytes;
use client::grpc::PageBudget;
use client::proto::{self as wire, mutation, reply};
use godwit_http::budget::{Reservation, Stage};
use prost::Message;

use crate::backend::Call;
use crate::error::{CallError, InvalidRequest};
use crate::proto::{
    DeleteRequest, DeleteResponse, GetRequest, GetResponse, KeyValue, PutRequest, PutResponse, ScanRequest,
    ScanResponse,
};
use crate::{range, request_id};

const SCAN_LIMIT_DEFAULT: u32 = 1_000;

pub(crate) async fn get(call: Call, request: GetRequest) -> Result<GetResponse, CallError> {
    let key = range::key(&request.key)?;
    let read = || async {
        let found = match request.revision {
            0 => call.client().get(key.clone()).await?,
            revision => call.client().get_at(key.clone(), revision).await?,
        };
        Ok(GetResponse {
            pair: found.pair.map(Into::into),
            revision: found.revision,
        })
    };
    Ok(call.read(read, Message::encoded_len).await?.0)
}

pub(crate) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, CallError> {
    let op = mutation::Op::Put(request.to_wire()?);
    let id = request_id::of(&call, &request.request_id, &request).await?;
    write(&call, op, id, request.return_previous.then_some(request.key)).await
}

pub(crate) async fn delete(call: Call, request: DeleteRequest) -> Result<DeleteResponse, CallError> {
    let op = mutation::Op::Delete(request.to_wire()?);
    let id = request_id::of(&call, &request.request_id, &request).await?;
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

/// Reads shard after shard until the page is full, half of the time is used, or memory is short.
pub(crate) async fn scan(call: Call, request: ScanRequest) -> Result<ScanResponse, CallError> {
    let mut rest = match range::select(&request.prefix, &request.start, &request.end) {
        Err(InvalidRequest::EmptyRange) => return Ok(ScanResponse::default()),
        selected => selected?,
    };
    let mut wanted = if request.limit == 0 {
        SCAN_LIMIT_DEFAULT
    } else {
        request.limit
    };
    let (mut pairs, mut budget, reserve) = (Vec::new(), PageBudget::default(), call.time_left() / 2);
    let mut rooms = Vec::<Reservation>::new();
    loop {
        let read = || async {
            let mut page = call.client().scan_page(&rest, wanted).await?;
            request.project(&mut page);
            Ok::<_, CallError>(page)
        };
        let (mut page, room) = if pairs.is_empty() {
            call.read(read, page_bytes).await?
        } else {
            let page = read().await?;
            match call.account.try_reserve(Stage::Response, page_bytes(&page)) {
                Ok(room) => (page, room),
                Err(_) => {
                    return Ok(ScanResponse {
                        pairs,
                        next: rest.start,
                    });
                }
            }
        };
        rooms.push(room);
        let is_full = budget.truncate(&mut page);
        wanted = wanted.saturating_sub(page.pairs.len() as u32);
        pairs.extend(page.pairs.into_iter().map(KeyValue::from));
        if is_full || wanted == 0 || page.next.is_empty() || call.time_left() < reserve {
            return Ok(ScanResponse {
                pairs,
                next: page.next,
            });
        }
        rest.start = page.next;
    }
}

fn page_bytes(page: &wire::ScanResult) -> usize {
    page.pairs
        .iter()
        .map(|pair| pair.encoded_len() + size_of::<KeyValue>())
        .sum()
}

impl ScanRequest {
    /// Applies `keys_only`. Keys are copied, since a slice would keep the values' frame in memory.
    pub(crate) fn project(&self, page: &mut wire::ScanResult) {
        if self.keys_only {
            for pair in &mut page.pairs {
                (pair.key, pair.value) = (Bytes::copy_from_slice(&pair.key), Bytes::new());
            }
        }
    }
}

impl PutRequest {
    pub(crate) fn to_wire(&self) -> Result<wire::Put, InvalidRequest> {
        Ok(wire::Put {
            key: range::key(&self.key)?,
            value: self.value.clone(),
            return_previous: self.return_previous,
            lease: self.lease,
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
        }
    }
}
