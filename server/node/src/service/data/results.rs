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

use super::reads::serve_read;
use super::spread::{Part, deadline_of};
use super::{reply, waits};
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
    // For each read without an answer: the bytes that it needs, or `None` if it is locked.
    let (mut needs, mut spared) = (Vec::new(), Vec::<Reservation>::new());
    let deferred = part.answer_some(|request| {
        let has_room = account.has_room(Stage::Reply);
        // Reading thousands of pages only to drop them would hold up the shard.
        let is_paged = matches!(request.op, Some(Op::Scan(_) | Op::History(_)));
        if !has_room && is_paged && (matches!(needs.last(), Some(Some(_))) || is_long_scan(local, request)) {
            needs.push(Some(host.config().limits.scan_bytes_max as usize));
            return None;
        }
        let Some(reply) = read(request) else {
            needs.push(None);
            return None;
        };
        if !has_room {
            let bytes = memory_bytes(&reply, reply.encoded_len());
            spared.push(
                account
                    .try_reserve(Stage::Reply, bytes)
                    .inspect_err(|_| needs.push(Some(bytes)))
                    .ok()?,
            );
        }
        Some(reply)
    });
    let mut locked = Vec::new();
    for (part, need) in deferred.into_iter().zip(needs) {
        match need {
            Some(bytes) => host.spawn(read_with_room(host.clone(), local.clone(), part, bytes)),
            None => locked.push(part),
        }
    }
    locked
}

/// Reads only the start of the page.
fn is_long_scan(local: &LocalShard, request: &Request) -> bool {
    let Some(Op::Scan(scan)) = &request.op else {
        return false;
    };
    let end = (!scan.end.is_empty()).then_some(&scan.end[..]);
    let at = if scan.revision == 0 {
        local.store.revision()
    } else {
        scan.revision
    };
    let small = SMALL_BYTES / size_of::<KeyValue>();
    let pairs = if scan.limit == 0 {
        small
    } else {
        small.min(scan.limit as usize)
    };
    local
        .store
        .scan_at(&scan.start, end, pairs, SMALL_BYTES, at)
        .is_ok_and(|page| page.next.is_some() && page.pairs.len() != scan.limit as usize)
}

async fn read_with_room(host: Host, local: LocalShard, part: Part, bytes: usize) {
    let give_up_at = part.received + deadline_of(&part.requests[0]) / 2;
    let Ok(Ok(_room)) = timeout_at(give_up_at, part.replies.account().reserve(Stage::Reply, bytes)).await
    else {
        return part.answer(overloaded);
    };
    if !part.replies.is_closed() {
        let locked = part.answer_some(|request| serve_read(&host, &local, &part.caller, request));
        locked
            .iter()
            .for_each(|part| waits::serve_reads(&host, &local, part));
    }
}
