//! Locks and elections, built from transactions and watches.
//!
//! A contender creates `NAME/LEASE`, and holds the name once no older key is left under `NAME/`. Go clients
//! run this protocol themselves, so the keys must be the same.

use std::future::ready;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};

use super::{Caller, Messages};
use crate::Endpoint;
use crate::codec::{decode, encode};
use crate::error::Error;
use crate::pb::compare::{CompareTarget, TargetUnion};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::watch_request::RequestUnion;
use crate::pb::{self, request_op::Request as Op, response_op::Response};

/// Seconds, of the lease for a contender that brings none.
const DEFAULT_TTL: i64 = 60;

type Header = Option<pb::ResponseHeader>;

impl Caller {
    pub(super) async fn lock(&self, request: pb::LockRequest) -> Result<pb::LockResponse, Error> {
        let pb::LockRequest { name, lease } = request;
        let won = self
            .campaign(pb::CampaignRequest {
                name,
                lease,
                value: Bytes::new(),
            })
            .await?;
        Ok(pb::LockResponse {
            header: won.header,
            key: won.leader.unwrap_or_default().key,
        })
    }

    pub(super) async fn unlock(&self, request: pb::UnlockRequest) -> Result<pb::UnlockResponse, Error> {
        Ok(pb::UnlockResponse {
            header: self.call(deletion(request.key)).await?.header,
        })
    }

    pub(super) async fn campaign(&self, request: pb::CampaignRequest) -> Result<pb::CampaignResponse, Error> {
        // In a task, so that a client that leaves during the write is still withdrawn after it.
        let entered = tokio::spawn(self.clone().enter(request)).await;
        let mut contender = entered.map_err(|_| Error::TimedOut)??;
        let header = self.wait_until_first(&contender.key).await?;
        contender.withdraws = false;
        Ok(pb::CampaignResponse {
            header,
            leader: Some(contender.key.clone()),
        })
    }

    async fn enter(
        self,
        pb::CampaignRequest {
            name,
            mut lease,
            value,
        }: pb::CampaignRequest,
    ) -> Result<Contender, Error> {
        if lease == 0 {
            lease = self
                .call(pb::LeaseGrantRequest {
                    id: 0,
                    ttl: DEFAULT_TTL,
                })
                .await?
                .id;
        }
        let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        let mut own = pb::LeaderKey {
            key: [&name, suffix.as_bytes()].concat().into(),
            name,
            rev: 0,
            lease,
        };
        let get = Op::RequestRange(pb::RangeRequest {
            key: own.key.clone(),
            ..Default::default()
        });
        let create = pb::TxnRequest {
            failure: branch(get),
            ..if_exists(&own, put(&own, value.clone()))
        };
        let response = self.call(create).await?;
        let (revision, existing) = (revision_in(response.header), first_pair(response));
        own.rev = existing.as_ref().map_or(revision, |pair| pair.create_revision);
        if existing.as_ref().is_some_and(|pair| pair.value != value) {
            self.proclaim(pb::ProclaimRequest {
                leader: Some(own.clone()),
                value,
            })
            .await?;
        }
        // An existing key belongs to an earlier call, which may hold the name.
        Ok(Contender {
            caller: self,
            key: own,
            withdraws: existing.is_none(),
        })
    }

    async fn wait_until_first(&self, own: &pb::LeaderKey) -> Result<Header, Error> {
        let predecessor = pb::RangeRequest {
            max_create_revision: own.rev - 1,
            ..contender(&own.name, SortOrder::Descend)
        };
        loop {
            let response = self
                .call(if_exists(own, Op::RequestRange(predecessor.clone())))
                .await?;
            if !response.succeeded {
                return Err(Error::SessionExpired);
            }
            let header = response.header;
            let Some(ahead) = first_pair(response) else {
                return Ok(header);
            };
            self.changes(ahead.key, Bytes::new(), header).try_next().await?;
        }
    }

    /// The changes of a range after a response. Ends if they are compacted: the caller reads again.
    fn changes(
        &self,
        key: Bytes,
        range_end: Bytes,
        after: Header,
    ) -> BoxStream<'static, Result<pb::LeaderResponse, Error>> {
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: revision_in(after) + 1,
            ..Default::default()
        };
        let request = encode(&pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        });
        let each = |pb::WatchResponse { header, events, .. }| {
            stream::iter(events).map(move |event| Ok(pb::LeaderResponse { header, kv: event.kv }))
        };
        let responses = self.watch(stream::once(ready(Ok(request))).boxed());
        responses
            .and_then(|response| ready(decode::<pb::WatchResponse>(response)))
            .try_take_while(|response| ready(goes_on(response)))
            .map_ok(each)
            .try_flatten()
            .boxed()
    }

    pub(super) async fn proclaim(&self, request: pb::ProclaimRequest) -> Result<pb::ProclaimResponse, Error> {
        let own = request.leader.ok_or(Error::NoLeaderKey)?;
        let response = self.call(if_exists(&own, put(&own, request.value))).await?;
        response
            .succeeded
            .then_some(pb::ProclaimResponse {
                header: response.header,
            })
            .ok_or(Error::NotElected)
    }

    pub(super) async fn resign(&self, request: pb::ResignRequest) -> Result<pb::ResignResponse, Error> {
        let own = request.leader.ok_or(Error::NoLeaderKey)?;
        let response = self
            .call(if_exists(&own, Op::RequestDeleteRange(deletion(own.key.clone()))))
            .await?;
        Ok(pb::ResignResponse {
            header: response.header,
        })
    }

    pub(super) async fn leader(&self, request: pb::LeaderRequest) -> Result<pb::LeaderResponse, Error> {
        let mut first = self.call(contender(&request.name, SortOrder::Ascend)).await?;
        Ok(pb::LeaderResponse {
            header: first.header,
            kv: Some(first.kvs.pop().ok_or(Error::NobodyElected)?),
        })
    }

    pub(super) fn observe(self, request: pb::ObserveRequest) -> Messages {
        let terms = stream::repeat((self, request.name)).then(|(caller, name)| caller.observe_term(name));
        terms.try_flatten().boxed()
    }

    /// Waits for a leader, and returns its values until its key is deleted.
    async fn observe_term(self, name: Bytes) -> Result<Messages, Error> {
        let range = contender(&name, SortOrder::Ascend);
        let pb::RangeResponse {
            mut header, mut kvs, ..
        } = self.call(range.clone()).await?;
        if kvs.is_empty() {
            let entered = self
                .changes(range.key, range.range_end, header)
                .try_next()
                .await?;
            kvs.extend(entered.and_then(|change| change.kv));
            header = kvs
                .first()
                .and_then(|pair| self.store.header(pair.mod_revision.cast_unsigned()));
        }
        let Some(leader) = kvs.pop() else {
            return Ok(stream::empty().boxed());
        };
        let later = self.changes(leader.key.clone(), Bytes::new(), header);
        let values = stream::once(ready(Ok(pb::LeaderResponse {
            header,
            kv: Some(leader),
        })))
        .chain(later);
        let values = values
            .try_take_while(|change| ready(Ok(change.kv.as_ref().is_some_and(|pair| pair.version > 0))));
        Ok(values.map_ok(|response| encode(&response)).boxed())
    }
}

/// Deletes its key if the call ends before it has won, so that it does not block those behind it.
struct Contender {
    caller: Caller,
    key: pb::LeaderKey,
    withdraws: bool,
}

impl Drop for Contender {
    fn drop(&mut self) {
        if self.withdraws {
            let (caller, leader) = (self.caller.clone(), Some(self.key.clone()));
            // If this fails, the key goes with its lease.
            self.caller
                .store
                .front
                .host
                .spawn(async move { drop(caller.resign(pb::ResignRequest { leader }).await) });
        }
    }
}

fn goes_on(response: &pb::WatchResponse) -> Result<bool, Error> {
    match response.created && response.canceled {
        true => Err(tonic::Status::resource_exhausted(response.cancel_reason.clone()).into()),
        false => Ok(!response.canceled),
    }
}

/// The oldest or the youngest contender.
fn contender(name: &[u8], order: SortOrder) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        range_end: [name, b"0"].concat().into(),
        sort_target: SortTarget::Create.into(),
        sort_order: order.into(),
        limit: 1,
        ..Default::default()
    }
}

/// Does something if the key has the create revision `rev`; with 0, if it is absent.
fn if_exists(own: &pb::LeaderKey, then: Op) -> pb::TxnRequest {
    let created = pb::Compare {
        key: own.key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(own.rev)),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![created],
        success: branch(then),
        failure: Vec::new(),
    }
}

fn branch(op: Op) -> Vec<pb::RequestOp> {
    vec![pb::RequestOp { request: Some(op) }]
}

fn put(own: &pb::LeaderKey, value: Bytes) -> Op {
    Op::RequestPut(pb::PutRequest {
        key: own.key.clone(),
        value,
        lease: own.lease,
        ..Default::default()
    })
}

fn deletion(key: Bytes) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key,
        ..Default::default()
    }
}

fn revision_in(header: Header) -> i64 {
    header.unwrap_or_default().revision
}

fn first_pair(mut response: pb::TxnResponse) -> Option<pb::KeyValue> {
    match response.responses.pop()?.response? {
        Response::ResponseRange(mut range) => range.kvs.pop(),
        _ => None,
    }
}
