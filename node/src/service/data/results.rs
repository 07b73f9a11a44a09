//! Memory for results, whose size a request does not show.
//!
//! A read without room is dropped, and repeated when there is some. A write cannot be repeated, so its
//! estimated results are reserved when it joins an entry.
//!
//! Reads that need the disk, and long scans, are repeated on a blocking thread under the same rule.

use client::proto::action_result::Result as Acted;
use client::proto::reply::Result as Answer;
use client::proto::request::Op;
use client::proto::{ActionResult, Code, KeyValue, Reply, Request};
use godwit_budget::{Exhausted, Reservation, SMALL_BYTES, Stage, Ticket};
use prost::Message;
use storage::shard::{ScanPage, from_memory};
use storage::slice::Slice;
use tokio::time::timeout_at;

use super::decoded::Decoded;
use super::reads::{scan_query, serve_read};
use super::spread::{Caller, Part, give_up_at};
use super::{contention, reply};
use crate::host::{Host, LocalShard};
use crate::machine::work;

/// Further pages of one frame go to blocking threads, even if they are short and cached.
const INLINE_PAGES_MAX: usize = 16;
/// Uncached gets of one frame that share a thread switch. More would wait for each other's disk reads.
const BLOCKING_GETS_MAX: usize = 8;
/// An uncached scan of so few pairs is read before its room is known, as a get is.
const SHORT_SCAN_PAIRS: u32 = 8;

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

/// Answers a read; `None`: it has to wait.
pub(super) type Serve = fn(&Host, &LocalShard, &Caller, &Request) -> Option<Reply>;

/// The reads that [`answer_reads`] has left.
#[derive(Default)]
pub(super) struct Unanswered {
    /// Each has one request, which waits for a lock.
    pub(super) locked: Vec<Part>,
    /// For [`answer_blocking`].
    pub(super) uncached: Vec<Part>,
}

/// Serves confirmed reads from memory, now or when there is room.
pub(super) fn answer_reads(
    host: &Host,
    local: &LocalShard,
    part: &Part,
    read: impl Fn(&Request) -> Option<Reply>,
) -> Unanswered {
    let mut left = Unanswered::default();
    if part.replies.is_closed() {
        return left;
    }
    let (mut room, mut uncached, mut pages) = (Room::of(host, local, part), Vec::new(), 0);
    part.answer_some(|request| {
        if room.defers_page(request) {
            return None;
        }
        pages += usize::from(is_paged(request));
        let is_tried = pages <= INLINE_PAGES_MAX || !is_paged(request);
        match is_tried.then(|| from_memory(|| read(request))).flatten() {
            Some(Some(reply)) => return room.admit(request, reply),
            Some(None) => left.locked.push(part.detached(request)),
            None if is_paged(request) => left.uncached.push(part.detached(request)),
            None => uncached.push(request.clone()),
        }
        None
    });
    left.uncached.extend(
        uncached
            .chunks(BLOCKING_GETS_MAX)
            .map(|gets| part.of(gets.to_vec())),
    );
    left
}

/// Serves confirmed reads on a blocking thread, in their user's turn. Returns those that wait for a lock.
pub(super) async fn answer_blocking(
    host: &Host,
    local: &LocalShard,
    part: Part,
    reserved: Option<Reservation>,
    serve: Serve,
) -> Vec<Part> {
    let (host, local, account) = (host.clone(), local.clone(), part.replies.account().clone());
    let answer = move |ticket: Ticket| async move {
        answer_in_turn(&host, &local, part, reserved, serve, ticket).await
    };
    account.in_turn(answer).await
}

async fn answer_in_turn(
    host: &Host,
    local: &LocalShard,
    part: Part,
    reserved: Option<Reservation>,
    serve: Serve,
    ticket: Ticket,
) -> Vec<Part> {
    let Ok(turn) = timeout_at(give_up_at(&part), ticket.turn()).await else {
        part.answer(overloaded);
        return Vec::new();
    };
    if part.replies.is_closed()
        || reserved.is_none() && Room::of(host, local, &part).defers_page(&part.requests[0])
    {
        return Vec::new();
    }
    let (owner, shard) = (host.clone(), local.clone());
    let read = move |slice: &mut Slice| {
        let answer = |request: &Decoded| serve(&owner, &shard, &part.caller, request);
        let replies = Vec::from_iter(part.requests.iter().map(answer));
        for reply in replies.iter().flatten() {
            slice.visit_many(keys_visited(reply), reply.encoded_len());
        }
        (replies, part)
    };
    let (replies, part) = work::with_turn(host.env(), turn, read).await;
    let (mut replies, mut room, mut locked) = (replies.into_iter(), Room::of(host, local, &part), Vec::new());
    part.answer_some(|request| match replies.next().flatten() {
        Some(reply) if reserved.is_some() => Some(reply),
        Some(reply) => room.admit(request, reply),
        None => {
            locked.push(part.detached(request));
            None
        }
    });
    locked
}

fn keys_visited(reply: &Reply) -> usize {
    match &reply.result {
        Some(Answer::Scan(page)) => page.pairs.len() * (1 + page.page_starts.len()) + page.count as usize,
        Some(Answer::History(history)) => history.versions.len(),
        Some(Answer::Validate(found)) => found.keys as usize,
        _ => 0,
    }
}

fn is_paged(request: &Request) -> bool {
    matches!(request.op, Some(Op::Scan(_) | Op::History(_)))
}

/// Finds room for the replies to one part, or has their reads repeated when there is some.
struct Room<'a> {
    host: &'a Host,
    local: &'a LocalShard,
    part: &'a Part,
    spared: Vec<Reservation>,
    is_short: bool,
}

impl<'a> Room<'a> {
    fn of(host: &'a Host, local: &'a LocalShard, part: &'a Part) -> Self {
        Self {
            host,
            local,
            part,
            spared: Vec::new(),
            is_short: false,
        }
    }

    /// Reading thousands of pages only to drop them would hold up the shard.
    fn defers_page(&mut self, request: &Decoded) -> bool {
        let is_deferred = is_paged(request)
            && !self.part.replies.account().has_room(Stage::Reply)
            && (self.is_short || is_long_scan(self.host, self.local, request));
        if is_deferred {
            self.defer(request, self.host.config().limits.scan_bytes_max as usize);
        }
        is_deferred
    }

    fn admit(&mut self, request: &Decoded, reply: Reply) -> Option<Reply> {
        let account = self.part.replies.account();
        if !account.has_room(Stage::Reply) {
            let bytes = memory_bytes(&reply, reply.encoded_len());
            let room = account.try_reserve(Stage::Reply, bytes);
            let room = room.inspect_err(|_| self.defer(request, bytes)).ok()?;
            self.spared.push(room);
        }
        Some(reply)
    }

    fn defer(&mut self, request: &Decoded, bytes: usize) {
        self.is_short = true;
        let (host, local) = (self.host.clone(), self.local.clone());
        self.host
            .spawn(read_with_room(host, local, self.part.detached(request), bytes));
    }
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
    let is_cut = |page: &ScanPage| page.next.is_some() && page.pairs.len() != scan.limit as usize;
    // Without its rows, only the limit bounds it.
    let may_be_long = || !(1..=SHORT_SCAN_PAIRS).contains(&scan.limit);
    let first = from_memory(|| matches!(local.store.scan_page(&query), Ok(Some(page)) if is_cut(&page)));
    !scan.count_only && first.unwrap_or_else(may_be_long)
}

/// Boxed, since it may start itself again.
fn read_with_room(host: Host, local: LocalShard, part: Part, bytes: usize) -> client::BoxFuture<()> {
    Box::pin(async move {
        let room = part.replies.account().reserve(Stage::Reply, bytes);
        let Ok(Ok(room)) = timeout_at(give_up_at(&part), room).await else {
            return part.answer(overloaded);
        };
        for locked in answer_blocking(&host, &local, part, Some(room), serve_read).await {
            contention::serve_reads(&host, &local, &locked);
        }
    })
}
