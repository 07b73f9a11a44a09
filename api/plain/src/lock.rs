//! Locks and elections. A holder is named by its token, and a waiter by its request id, so any host can continue.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use client::Lock;
use futures_util::StreamExt;
use futures_util::future::{Either, select};
use godwit_http::grpc::Messages;
use prost::Message;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

use crate::backend::{Call, Proxy};
use crate::error::{CallError, InvalidRequest};
use crate::heartbeat::Heartbeat;
use crate::proto::{
    HeldLock, Leader, LeaderRequest, LeaderResponse, LockKeepAliveResponse, LockRequest, LockResponse,
    ProclaimRequest, ProclaimResponse, UnlockResponse,
};
use crate::request_id;

/// A wait ends this long before the deadline at most, so that a distant caller too learns that it is still queued.
const WAIT_MARGIN_MAX: Duration = Duration::from_millis(500);

pub(crate) async fn acquire(call: Call, request: LockRequest) -> Result<LockResponse, CallError> {
    let mut lock = named(&call, &request.name)?.with_value(request.value);
    if request.ttl_ms > 0 {
        lock = lock.with_ttl(Duration::from_millis(request.ttl_ms));
    }
    let id = request_id::for_lock(&request.request_id, &request.name, call.user_name.as_deref())?;
    let (wait, left) = (request.wait_ms.map(Duration::from_millis), call.time_left());
    let limit = match wait {
        Some(wait) if wait < left => left,
        _ => left - (left / 10).min(WAIT_MARGIN_MAX),
    };
    let claim = Box::pin(timeout(limit, lock.claim_timed(id, wait)));
    // A claim that reaches no quorum runs out of time too, and its caller must not take that for a queue.
    let probe = Box::pin(async {
        sleep(limit / 4).await;
        named(&call, &request.name)?.leader().await?;
        Ok::<(), CallError>(())
    });
    let held = match select(claim, probe).await {
        Either::Left((Ok(held), _)) => held?,
        Either::Left((Err(_), probe)) => return Err(probe.await.err().unwrap_or(CallError::StillWaiting)),
        Either::Right((probed, claim)) => claim
            .await
            .map_err(|_| probed.err().unwrap_or(CallError::StillWaiting))??,
    };
    let (token, remaining) = held.unwrap_or_default();
    Ok(LockResponse {
        acquired: held.is_some(),
        token,
        remaining_ms: remaining.as_millis() as u64,
    })
}

pub(crate) async fn keep_alive(call: Call, held: HeldLock) -> Result<LockKeepAliveResponse, CallError> {
    named(&call, &held.name)?.renew(token(held.token)?).await?;
    Ok(LockKeepAliveResponse {})
}

pub(crate) async fn release(call: Call, held: HeldLock) -> Result<UnlockResponse, CallError> {
    let id = request_id::of_method("Unlock", &held.request_id, &held)?;
    let released = named(&call, &held.name)?
        .resign_once(token(held.token)?, id)
        .await?;
    Ok(UnlockResponse { released })
}

pub(crate) async fn proclaim(call: Call, request: ProclaimRequest) -> Result<ProclaimResponse, CallError> {
    let id = request_id::of(&request.request_id, &request)?;
    named(&call, &request.name)?
        .proclaim(token(request.token)?, request.value, id)
        .await?;
    Ok(ProclaimResponse {})
}

pub(crate) async fn leader(call: Call, request: LeaderRequest) -> Result<LeaderResponse, CallError> {
    let read = || async { Ok(response(named(&call, &request.name)?.leader().await?)) };
    Ok(call.read(read, Message::encoded_len).await?.0)
}

/// The encoded responses.
pub(crate) async fn observe(proxy: &Proxy, request: Request<LeaderRequest>) -> Result<Messages, Status> {
    let has_heartbeat = request.get_ref().heartbeat;
    let responses = proxy.stream(request, leaders).await?;
    Ok(match has_heartbeat {
        true => Heartbeat::OBSERVE.fill(responses),
        false => responses,
    })
}

/// The first is read here, so that a refusal fails the call itself.
async fn leaders(call: Call, request: LeaderRequest) -> Result<Messages, CallError> {
    let mut observer = named(&call, &request.name)?.observe();
    let first = futures_util::stream::iter([Ok(observer.next().await?)]);
    let responses = first.chain(observer.into_stream()).map(|leader| match leader {
        Ok(leader) => Ok(response(leader).encode_to_vec().into()),
        Err(error) => Err(CallError::from(error).into_stream_status()),
    });
    Ok(responses.boxed())
}

fn named(call: &Call, name: &Bytes) -> Result<Lock, InvalidRequest> {
    match name.is_empty() {
        true => Err(InvalidRequest::Missing("name")),
        false => Ok(call.client().lock(name.clone())),
    }
}

fn token(token: u64) -> Result<u64, InvalidRequest> {
    NonZeroU64::new(token)
        .map(u64::from)
        .ok_or(InvalidRequest::Missing("token"))
}

fn response(leader: Option<client::Leader>) -> LeaderResponse {
    let leader = leader.map(|client::Leader { token, value, .. }| Leader { token, value });
    LeaderResponse {
        leader,
        heartbeat: false,
    }
}
