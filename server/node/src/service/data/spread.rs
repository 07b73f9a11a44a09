//! A frame's requests, spread over their shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::proto::request::Op;
use client::proto::{Code, Get, History, Reply, Request};
use godwit_http::budget::{Reservation, Stage};
use godwit_http::cost::Cost;
use placement::ShardId;
use prost::Message;

use super::frames::SCHEMA;
use super::replies::{Batch, Replies};
use super::reply;
use crate::host::Host;
use crate::metrics::RequestMetrics;
use crate::profiler::OriginId;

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
    /// The memory of `origin` and `user`, whose lengths the client chooses.
    pub(super) _names: Reservation,
}

/// Requests of one frame for one shard, and who waits for the answers.
pub(crate) struct Part {
    pub(in crate::service) shard: ShardId,
    pub(in crate::service) requests: Vec<Request>,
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
    pub(in crate::service) fn of(&self, requests: Vec<Request>) -> Self {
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
    fn detached(&self, request: &Request) -> Self {
        let mut part = self.of(vec![request.clone()]);
        let cost = Cost {
            bytes: request.encoded_len(),
            elements: 1,
        };
        if cost.bytes <= DETACHED_BYTES_MAX
            && let Ok(room) = self
                .replies
                .account()
                .try_reserve(Stage::Request, cost.memory_bytes())
            && let Ok(copy) = Request::decode(&request.encode_to_vec()[..])
        {
            (part.requests, part.room) = (vec![copy], Arc::new(room));
        }
        part
    }

    /// Bytes of mutations.
    pub(in crate::service) fn bytes(&self) -> u64 {
        let mutations = self.requests.iter().filter_map(|request| match &request.op {
            Some(Op::Mutation(mutation)) => Some(mutation.len() as u64),
            _ => None,
        });
        mutations.sum()
    }

    /// Answers and drops what is too late, and says how long the rest may take at most.
    pub(in crate::service) fn drop_late(&mut self) -> Duration {
        let passed = self.received.elapsed();
        let is_late = |request: &Request| deadline_of(request) <= passed;
        let late = self.requests.iter().filter(|request| is_late(request));
        let late = late.map(|request| {
            let answer = reply::error(request.id, Code::Deadline, "too late to begin");
            self.measured.note(request, &answer, passed);
            answer
        });
        self.replies.send(late.collect());
        self.requests.retain(|request| !is_late(request));
        let longest = self.requests.iter().map(deadline_of).max().unwrap_or_default();
        longest.saturating_sub(passed)
    }

    /// Answers every request; what fills a frame leaves before the next answer is made.
    pub(in crate::service) fn answer(&self, mut answer: impl FnMut(&Request) -> Reply) {
        self.answer_some(|request| Some(answer(request)));
    }

    /// The same, and returns a part of its own for each request that gets no answer now.
    pub(in crate::service) fn answer_some(
        &self,
        mut answer: impl FnMut(&Request) -> Option<Reply>,
    ) -> Vec<Self> {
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
        deferred
            .into_iter()
            .map(|at| self.detached(&self.requests[at]))
            .collect()
    }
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
    let measured = &host.metrics().requests;
    let Some(memory) = memory else {
        let refuse = |request| {
            let refusal = super::results::overloaded(request);
            measured.note(request, &refusal, Duration::ZERO);
            refusal
        };
        replies.send(requests.iter().map(refuse).collect());
        return Vec::new();
    };
    let mut by_shard: BTreeMap<u64, Vec<Request>> = BTreeMap::new();
    let mut refused = Vec::new();
    let guard = super::authorize::Guard::new(host, &caller.actor);
    for mut request in requests {
        if let Some(refusal) = refusal(host, &request).or_else(|| guard.refusal(&mut request)) {
            measured.note(&request, &refusal, received.elapsed());
            refused.push(refusal);
            continue;
        }
        by_shard.entry(request.shard_id).or_default().push(request);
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
