//! Memory for results, whose size a request does not show.
//!
//! A read without room is dropped, and repeated when there is some. A write cannot be repeated, so its
//! estimated results are reserved when it joins an entry.

use client::proto::action_result::Result as Acted;
use client::proto::reply::Result as Answer;
use client::proto::request::Op;
use client::proto::{ActionResult, Code, KeyValue, Reply, Request};
use godwit_http::budget::{Exhausted, Reservation, SMALL_BYTES, Stage};
use prost::Message;
use tokio::time::timeout_at;

use super::reads::{scan_query, serve_read};
use super::spread::{Part, give_up_at};
use super::{contention, reply};
use crate::host::{Host, LocalShard};

/// The memory of a reply of `encoded_bytes`, which is held both decoded and encoded while it is sent.
pub(super) fn memory_bytes(reply: &Reply, encoded_bytes: usize) -> usize {
    let of_action = |action: &ActionResult| match &action.result {
        Some(Acted::Scan(page)) => 1 + page.pairs.len(),
        _ => 1,
    };
    let pairs = match &reply.result {
        Some(Answer::Scan(page)) => page.pairs.len(),
        Some(Answer::History(history)) => history.versions.len(),
        Some(Answer::Lease(lease)) => lease.keys.len(),
        Some(Answer::Transaction(transaction)) => transaction.results.iter().map(of_action).sum(),
        _ => 0,
    };
    2 * encoded_bytes + size_of::<Reply>() + pairs * size_of::<KeyValue>()
}

pub(super) fn overloaded(request: &Request) -> Reply {
    reply::error(request.id, Code::Overloaded, Exhausted.to_string())
}

/// Serves confirmed reads, now or when there is room. Returns those for which `read` has no answer yet.
pub(super) fn answer_reads(
    host: &Host,
    local: &LocalShard,
    part: &Part,
    read: impl Fn(&Request) -> Option<Reply>,
) -> Vec<Part> {
    if part.replies.is_closed() {
        return Vec::new();
    }
    let account = part.replies.account();
    let (mut locked, mut spared, mut is_short) = (Vec::new(), Vec::<Reservation>::new(), false);
    part.answer_some(|request| {
        let retry = |bytes| {
            let part = part.detached(request);
            host.spawn(read_with_room(host.clone(), local.clone(), part, bytes));
        };
        let has_room = account.has_room(Stage::Reply);
        // Reading thousands of pages only to drop them would hold up the shard.
        let is_paged = matches!(request.op, Some(Op::Scan(_) | Op::History(_)));
        if !has_room && is_paged && (is_short || is_long_scan(host, local, request)) {
            is_short = true;
            retry(host.config().limits.scan_bytes_max as usize);
            return None;
        }
        let Some(reply) = read(request) else {
            locked.push(part.detached(request));
            return None;
        };
        if !has_room {
            let bytes = memory_bytes(&reply, reply.encoded_len());
            let room = account.try_reserve(Stage::Reply, bytes);
            is_short |= room.is_err();
            spared.push(room.inspect_err(|_| retry(bytes)).ok()?);
        }
        Some(reply)
    });
    locked
}

/// Reads only the start of the page.
fn is_long_scan(host: &Host, local: &LocalShard, request: &Request) -> bool {
    let Some(Op::Scan(scan)) = &request.op else {
        return false;
    };
    let mut query = scan_query(host, request, scan);
    query.at = query.at.or(Some(local.store.revision()));
    query.limit = query.limit.min(SMALL_BYTES / size_of::<KeyValue>());
    query.bytes_max = query.bytes_max.min(SMALL_BYTES);
    !scan.count_only
        && matches!(local.store.scan_page(&query), Ok(Some(page)) if page.next.is_some() && page.pairs.len() != scan.limit as usize)
}

async fn read_with_room(host: Host, local: LocalShard, part: Part, bytes: usize) {
    let room = part.replies.account().reserve(Stage::Reply, bytes);
    let Ok(Ok(_room)) = timeout_at(give_up_at(&part), room).await else {
        return part.answer(overloaded);
    };
    if !part.replies.is_closed() {
        part.answer_some(|request| {
            let reply = serve_read(&host, &local, &part.caller, request);
            if reply.is_none() {
                contention::serve_reads(&host, &local, &part);
            }
            reply
        });
    }
}
