//! Requests that come alone: a host that is not the shard's home passes them on, once.

use std::sync::Arc;

use bytes::Bytes;
use client::proto::request::Op;
use client::proto::{Code, Mutation, Reply, Request, ShardRoute, UnaryRequest};
use godwit_budget::{Account, Exhausted, Stage};
use placement::ShardId;
use prost::Message;

use super::admission::submit;
use super::authorize::Guard;
use super::decoded::Decoded;
use super::replies::Replies;
use super::reply;
use super::spread::{Caller, deadline_of, refusal, spread};
use crate::host::{Host, MESSAGE_BYTES_MAX};

const NO_ANSWER: &str = "the shard's home did not answer";
const NO_KEY: &str = "no key to route by: set shard_id to open a session, or use godwit.store.v1.Store";
const NO_SESSION: &str = "a write through Kv.Call needs a session; godwit.store.v1.Store needs none";

/// Executes one request that came alone. Without a `gen` this host finds the shard and, if need be, asks its home.
pub(crate) async fn call(
    host: &Host,
    account: &Account,
    caller: &Arc<Caller>,
    mut request: Request,
) -> Reply {
    // What is to be refused must not be decoded for routing.
    if request.r#gen == 0 && (request.op.is_none() || refusal(host, &request).is_none()) {
        let map = host.map();
        let mutation = match &request.op {
            Some(Op::Mutation(encoded)) => Mutation::decode(encoded.clone()).ok(),
            _ => None,
        };
        if mutation.as_ref().is_some_and(|mutation| mutation.session == 0) {
            return reply::error(request.id, Code::Invalid, NO_SESSION);
        }
        if let Some(client::proto::mutation::Op::Transaction(it)) =
            mutation.as_ref().and_then(|it| it.op.as_ref())
            && it.has_client_scans()
        {
            let message = "a reverse scan or count in a transaction needs godwit.store.v1.Store";
            return reply::error(request.id, Code::Invalid, message);
        }
        let named_shard = || {
            map.route(ShardId(request.shard_id))
                .map(|route| route.start.clone())
        };
        let Some(key) = routed_key(&map.shards, &request, mutation.clone()).or_else(named_shard) else {
            return reply::error(request.id, Code::Invalid, NO_KEY);
        };
        let Some(route) = map.shard_of(&key) else {
            return reply::error(request.id, Code::Unavailable, "the cluster has no shards yet");
        };
        if let Some(foreign) = key_elsewhere(mutation.as_ref(), route) {
            let message =
                format!("a transaction lies in one shard, and {foreign:?} is in another than {key:?}");
            return reply::error(request.id, Code::Invalid, message);
        }
        (request.shard_id, request.r#gen) = (route.shard_id, route.r#gen);
        if let Some(mut mutation) = mutation {
            mutation.r#gen = route.r#gen;
            request.op = Some(Op::Mutation(mutation.encode_to_vec().into()));
        }
        let received = tokio::time::Instant::now();
        let here = execute_one(host, account, caller, request.clone()).await;
        let left = deadline_of(&request).saturating_sub(received.elapsed());
        request.deadline_ms = u32::try_from(left.as_millis() + 1).unwrap_or(u32::MAX);
        return match forward_to(&here) {
            Some(address) => forward(host, account, caller, Decoded::new(request), &address)
                .await
                .unwrap_or(here),
            None => here,
        };
    }
    execute_one(host, account, caller, request).await
}

async fn execute_one(host: &Host, account: &Account, caller: &Arc<Caller>, request: Request) -> Reply {
    let id = request.id;
    // The request stays queued if its call is cancelled.
    let memory = account
        .reserve(Stage::Request, size_of::<Request>() + request.encoded_len())
        .await
        .ok();
    let (replies, mut answers) = Replies::channel(account.clone());
    replies.unread().add(1);
    for part in spread(host, memory, caller, &replies, vec![request]) {
        submit(host, part);
    }
    drop(replies);
    let answer = answers.next().await.and_then(|mut frame| frame.replies.pop());
    answer.unwrap_or_else(|| reply::error(id, Code::Unavailable, "the host is stopping"))
}

fn forward_to(reply: &Reply) -> Option<String> {
    match &reply.result {
        Some(client::proto::reply::Result::Error(error)) if error.code() == Code::NotHome => {
            error.home.as_ref().map(|home| home.address.clone())
        }
        _ => None,
    }
}

/// Asks the shard's home, once: the request now names its shard, so it is not passed on again.
async fn forward(
    host: &Host,
    account: &Account,
    caller: &Caller,
    mut request: Decoded,
    address: &str,
) -> Option<Reply> {
    // The home trusts this host, so the caller's rights are applied here.
    let guard = Guard::new(host, &caller.actor);
    if let Some(refusal) = guard.refusal(&mut request) {
        return Some(refusal);
    }
    let hello = client::proto::Hello {
        cluster_id: host.cluster_id().unwrap_or_default(),
        user_id: caller.user.clone(),
        origin: caller.origin.clone(),
        proxied: true,
        ..Default::default()
    };
    let timeout = deadline_of(&request);
    let is_read = request.encoded().is_none();
    let id = request.id;
    let channel = host.channels().for_forwarding(address).ok()?;
    let mut kv =
        client::proto::kv_client::KvClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let call = kv.call(UnaryRequest {
        hello: Some(hello),
        request: Some(request.request),
    });
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(reply))
            if is_read
                && account
                    .try_reserve(Stage::Reply, reply.get_ref().encoded_len())
                    .is_err() =>
        {
            Some(reply::error(id, Code::Overloaded, Exhausted.to_string()))
        }
        Ok(Ok(reply)) => Some(guard.screen(reply.into_inner())),
        _ if is_read => Some(reply::error(id, Code::Unavailable, NO_ANSWER)),
        _ => Some(reply::error(id, Code::UnknownOutcome, NO_ANSWER)),
    }
}

fn routed_key(shards: &[ShardRoute], request: &Request, mutation: Option<Mutation>) -> Option<Bytes> {
    use client::proto::mutation::Op as Change;
    match request.op.as_ref()? {
        Op::Get(get) => Some(get.key.clone()),
        Op::Scan(scan) if scan.reverse => shards
            .iter()
            .rfind(|shard| scan.end.is_empty() || shard.start < scan.end)
            .map(|shard| shard.start.clone()),
        Op::Scan(scan) => Some(scan.start.clone()),
        Op::History(history) => Some(history.key.clone()),
        Op::Validate(validate) => validate.spans.first().map(|span| span.start.clone()),
        Op::Enqueue(enqueue) => Some(enqueue.key.clone()),
        Op::LeaseStatus(status) => Some(status.key.clone()),
        Op::Mutation(_) => match mutation?.op? {
            Change::Put(put) => Some(put.key),
            Change::Delete(delete) => Some(delete.key),
            Change::CompareAndSet(cas) => Some(cas.key),
            Change::Compact(compact) | Change::SkipRevisions(compact) => Some(compact.key),
            Change::GrantLease(grant) => Some(grant.key),
            Change::KeepLease(keep) => Some(keep.key),
            Change::RevokeLease(revoke) => Some(revoke.key),
            Change::Transaction(transaction) => transaction.keys().next().cloned(),
            Change::Step(step) => Some(step.key),
            Change::OpenSession(_) => None,
        },
    }
}

/// A key of a transaction that lies outside the route of its first.
fn key_elsewhere(mutation: Option<&Mutation>, route: &ShardRoute) -> Option<Bytes> {
    let Some(client::proto::mutation::Op::Transaction(transaction)) = &mutation?.op else {
        return None;
    };
    let inside = |key: &Bytes| *key >= route.start && (route.end.is_empty() || *key < route.end);
    transaction.keys().find(|key| !inside(key)).cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reverse_scan_goes_to_the_last_shard_of_its_range() {
        let shards = ["", "m"].map(|start| ShardRoute {
            start: start.into(),
            ..Default::default()
        });
        for (end, expected) in [("", "m"), ("n", "m"), ("m", "")] {
            let scan = client::proto::Scan {
                end: end.into(),
                reverse: true,
                ..Default::default()
            };
            let request = Request {
                op: Some(Op::Scan(scan)),
                ..Default::default()
            };
            assert_eq!(routed_key(&shards, &request, None), Some(Bytes::from(expected)));
        }
    }
}
