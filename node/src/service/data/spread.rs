//! A frame's requests, spread over their shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::proto::request::Op;
use client::proto::{Code, Get, History, Reply, Request};
use godwit_budget::{Reservation, Stage};
use godwit_control::profiler::OriginId;
use godwit_http::cost::Cost;
use placement::ShardId;
use prost::Message;

use super::decoded::Decoded;
use super::frames::SCHEMA;
use super::replies::{Batch, Replies};
use super::reply;
use crate::host::Host;
use crate::metrics::RequestMetrics;

/// Requests without a deadline are given this one.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// Room for the longest key.
const DETACHED_BYTES_MAX: usize = 8 << 10;

/// Who sends a request.
#[derive(Debug)]
pub(crate) struct Caller {
    /// Whose rights count. The other fields are statistics.
    pub(crate) actor: crate::security::Actor,
    /// The zone nearest to the client.
    pub(crate) origin: String,
    /// Its number, if this host counts already.
    pub(crate) origin_id: Option<OriginId>,
    /// The application's user.
    pub(crate) user: String,
    /// A front end of some host times its requests.
    pub(crate) is_proxied: bool,
    /// The memory of `origin` and `user`, whose lengths the client chooses.
    pub(super) _names: Reservation,
}

/// Requests of one frame for one shard, and who waits for the answers.
pub(crate) struct Part {
    pub(in crate::service) shard: ShardId,
    pub(in crate::service) requests: Vec<Decoded>,
    pub(in crate::service) received: tokio::time::Instant,
    pub(in crate::service) caller: Arc<Caller>,
    pub(in crate::service) replies: Replies,
    /// Where its answers are counted.
    measured: Arc<RequestMetrics>,
    /// The memory of its frame, held until all requests of that are answered.
    room: Arc<Reservation>,
}

impl Part {
    /// The same with other requests.
    pub(in crate::service) fn of(&self, requests: Vec<Decoded>) -> Self {
        Self {
            requests,
            caller: self.caller.clone(),
            replies: self.replies.clone(),
            measured: self.measured.clone(),
            room: self.room.clone(),
            ..*self
        }
    }

    /// A part for one request that has to wait. A short one is copied, so that it does not keep its whole frame.
    pub(super) fn detached(&self, request: &Decoded) -> Self {
        let mut part = self.of(vec![request.clone()]);
        let cost = Cost {
            bytes: request.encoded_len(),
            elements: 1,
        };
        if cost.bytes <= DETACHED_BYTES_MAX
            && let Ok(room) = self
                .replies
                .account()
                .try_reserve(Stage::Request, cost.memory_bytes() + request.list_bytes())
            && let Ok(copy) = Request::decode(&request.encode_to_vec()[..])
        {
            (part.requests, part.room) = (vec![Decoded::new(copy)], Arc::new(room));
        }
        part
    }

    /// Bytes of mutations.
    pub(in crate::service) fn bytes(&self) -> u64 {
        let mutations = self.requests.iter().filter_map(Decoded::encoded);
        mutations.map(|encoded| encoded.len() as u64).sum()
    }

    /// Takes out the requests that match, if there are any.
    pub(super) fn split_off(&mut self, matches: impl Fn(&Decoded) -> bool) -> Option<Self> {
        let taken = Vec::from_iter(self.requests.extract_if(.., |request| matches(request)));
        (!taken.is_empty()).then(|| self.of(taken))
    }

    /// Answers and takes out the requests for which there is a refusal.
    pub(super) fn refuse(&mut self, mut refusal: impl FnMut(&Decoded) -> Option<Reply>) {
        let mut refusals = Vec::new();
        self.requests.retain(|request| {
            let Some(reply) = refusal(request) else {
                return true;
            };
            self.measured.note(request, &reply, self.received.elapsed());
            crate::trace::served(request, self.received.elapsed());
            refusals.push(reply);
            false
        });
        self.replies.send(refusals);
    }

    /// Answers and drops what is too late, and says how long the rest may take at most.
    pub(in crate::service) fn drop_late(&mut self) -> Duration {
        let passed = self.received.elapsed();
        let late = |id| reply::error(id, Code::Deadline, "too late to begin");
        self.refuse(|request| (deadline_of(request) <= passed).then(|| late(request.id)));
        let longest = self.requests.iter().map(|request| deadline_of(request)).max();
        longest.unwrap_or_default().saturating_sub(passed)
    }

    /// Answers every request; what fills a frame leaves before the next answer is made.
    pub(in crate::service) fn answer(&self, mut answer: impl FnMut(&Request) -> Reply) {
        self.answer_some(|request| Some(answer(request)));
    }

    /// The same, but the caller takes over each request that gets no answer now.
    pub(super) fn answer_some(&self, mut answer: impl FnMut(&Decoded) -> Option<Reply>) {
        let (mut unanswered, mut deferred) = (self.requests.iter().enumerate(), Vec::new());
        let mut send = |batch: Batch, deferred: &[usize]| {
            let answered = unanswered
                .by_ref()
                .filter(|(at, _)| deferred.binary_search(at).is_err());
            let took = self.received.elapsed();
            for (reply, (_, request)) in batch.replies.iter().zip(answered) {
                self.measured.note(request, reply, took);
                crate::trace::served(request, took);
            }
            self.replies.push(batch);
        };
        let mut batch = Batch::with_capacity(self.requests.len());
        for (at, request) in self.requests.iter().enumerate() {
            let Some(reply) = answer(request) else {
                deferred.push(at);
                continue;
            };
            if let Some(full) = batch.add(reply) {
                send(full, &deferred);
            }
        }
        send(batch, &deferred);
    }
}

/// Answers and drops what is too late, and says how long the rest may take at most.
pub(super) fn in_time(mut parts: Vec<Part>) -> (Vec<Part>, Duration) {
    let longest = parts.iter_mut().map(Part::drop_late).max().unwrap_or_default();
    parts.retain(|part| !part.requests.is_empty());
    (parts, longest)
}

/// When a waiting part is refused, so that its client has time to retry.
pub(super) fn give_up_at(part: &Part) -> tokio::time::Instant {
    part.received + deadline_of(&part.requests[0]) / 2
}

pub(in crate::service) fn deadline_of(request: &Request) -> Duration {
    match request.deadline_ms {
        0 => DEADLINE_DEFAULT,
        millis => Duration::from_millis(u64::from(millis)),
    }
}

/// Spreads a frame's requests over their shards, and answers those that no shard would accept. Without `memory`
/// all are refused.
pub(crate) fn spread(
    host: &Host,
    memory: Option<Reservation>,
    caller: &Arc<Caller>,
    replies: &Replies,
    requests: Vec<Request>,
) -> Vec<Part> {
    let received = tokio::time::Instant::now();
    let measured = match caller.is_proxied {
        true => &host.metrics().proxied_requests,
        false => &host.metrics().requests,
    };
    let Some(mut memory) = memory else {
        let refuse = |request| {
            let refusal = super::results::overloaded(request);
            measured.note(request, &refusal, Duration::ZERO);
            refusal
        };
        replies.send(requests.iter().map(refuse).collect());
        return Vec::new();
    };
    let mut by_shard: BTreeMap<u64, Vec<Decoded>> = BTreeMap::new();
    let mut refused = Vec::new();
    let guard = super::authorize::Guard::new(host, &caller.actor);
    let mut refuse = |request: &Request, refusal| {
        measured.note(request, &refusal, received.elapsed());
        refused.push(refusal);
    };
    let assured_bytes = 2 * memory.bytes();
    for request in requests {
        if let Some(refusal) = refusal(host, &request) {
            refuse(&request, refusal);
            continue;
        }
        let mut request = Decoded::new(request);
        match guard.refusal(&mut request) {
            Some(refusal) => refuse(&request, refusal),
            None if grow(&mut memory, request.list_bytes(), assured_bytes) => {
                by_shard.entry(request.shard_id).or_default().push(request)
            }
            None => refuse(&request, super::results::overloaded(&request)),
        }
    }
    let (mut parts, room) = (Vec::with_capacity(by_shard.len()), Arc::new(memory));
    for (shard, requests) in by_shard {
        parts.push(Part {
            shard: ShardId(shard),
            requests,
            received,
            caller: caller.clone(),
            replies: replies.clone(),
            measured: measured.clone(),
            room: room.clone(),
        });
    }
    replies.send(refused);
    parts
}

/// Always succeeds up to `assured_bytes` in total, since a frame alone may fill its client's share.
fn grow(memory: &mut Reservation, bytes: usize, assured_bytes: usize) -> bool {
    match memory.bytes() + bytes {
        _ if bytes == 0 => {}
        total if total <= assured_bytes => memory.resize(total),
        _ => return memory.try_grow(bytes).is_ok(),
    }
    true
}

/// The answer to what no shard would accept.
pub(super) fn refusal(host: &Host, request: &Request) -> Option<Reply> {
    let limits = &host.config().limits;
    let (code, message) = match &request.op {
        None => (
            Code::Unimplemented,
            "an operation this host does not know".to_owned(),
        ),
        Some(Op::Get(Get { key, .. }) | Op::History(History { key, .. })) if key.is_empty() => {
            (Code::Invalid, "a key must not be empty".to_owned())
        }
        Some(Op::Mutation(mutation)) if mutation.len() as u64 > limits.batch_bytes_max => (
            Code::TooLarge,
            format!("a request may have {} bytes", limits.batch_bytes_max),
        ),
        Some(Op::Mutation(mutation)) => (
            Code::TooLarge,
            SCHEMA.check("godwit.v1.Mutation", mutation).err()?.to_string(),
        ),
        Some(_) => return None,
    };
    Some(reply::error(request.id, code, message))
}
