//! A frame's requests, spread over their shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::proto::request::Op;
use client::proto::{Code, Get, History, Reply, Request};
use placement::ShardId;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::replies::{Batch, Replies};
use super::reply;
use crate::host::Host;
use crate::metrics::RequestMetrics;
use crate::profiler::OriginId;

/// Requests without a deadline are given this one.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(10);
/// A permit stands for this many bytes.
const PERMIT_BYTES: u64 = 256;

/// Bytes of requests that were accepted and not yet answered.
#[derive(Clone)]
pub(crate) struct InFlight(Arc<Semaphore>);

impl InFlight {
    pub(crate) fn new(bytes_max: u64) -> Self {
        let permits = usize::try_from(bytes_max / PERMIT_BYTES).unwrap_or(Semaphore::MAX_PERMITS);
        Self(Arc::new(Semaphore::new(permits.clamp(1, Semaphore::MAX_PERMITS))))
    }

    fn admit(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let permits = bytes.div_ceil(PERMIT_BYTES).max(1);
        self.0
            .clone()
            .try_acquire_many_owned(u32::try_from(permits).ok()?)
            .ok()
    }
}

/// Who sends a request.
#[derive(Debug, Clone)]
pub(crate) struct Caller {
    /// Whose rights count. The other fields are statistics.
    pub(crate) actor: crate::security::Actor,
    /// The zone nearest to the client.
    pub(crate) origin: String,
    /// Its number, if this host counts already.
    pub(crate) origin_id: Option<OriginId>,
    /// The application's user.
    pub(crate) user: String,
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
    /// What the host has room for until they are answered; shared by the parts of this part.
    room: Arc<OwnedSemaphorePermit>,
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
            .map(|at| self.of(vec![self.requests[at].clone()]))
            .collect()
    }

    /// Answers reads, of which each may bring a page: nothing is read for a client that has gone, and no more for one that
    /// leaves too much unread.
    pub(in crate::service) fn answer_reads(
        &self,
        mut read: impl FnMut(&Request) -> Option<Reply>,
    ) -> Vec<Self> {
        if self.replies.is_closed() {
            return Vec::new();
        }
        let unread = self.replies.unread();
        self.answer_some(|request| match unread.is_long() {
            true => Some(reply::error(
                request.id,
                Code::Overloaded,
                "too many answers are unread",
            )),
            false => read(request),
        })
    }
}

pub(in crate::service) fn deadline_of(request: &Request) -> Duration {
    match request.deadline_ms {
        0 => DEADLINE_DEFAULT,
        millis => Duration::from_millis(u64::from(millis)),
    }
}

/// Spreads a frame's requests over their shards, and answers those that no shard would accept.
pub(crate) fn spread(
    host: &Host,
    in_flight: &InFlight,
    caller: &Arc<Caller>,
    replies: &Replies,
    requests: Vec<Request>,
) -> Vec<Part> {
    let received = tokio::time::Instant::now();
    let measured = &host.metrics().requests;
    let mut by_shard: BTreeMap<u64, (u64, Vec<Request>)> = BTreeMap::new();
    let mut refused = Vec::new();
    let guard = super::authorize::Guard::new(host, &caller.actor);
    for mut request in requests {
        if let Some(refusal) = refusal(host, &request).or_else(|| guard.refusal(&mut request)) {
            measured.note(&request, &refusal, received.elapsed());
            refused.push(refusal);
            continue;
        }
        let (bytes, requests) = by_shard.entry(request.shard_id).or_default();
        *bytes += request.encoded_len() as u64;
        requests.push(request);
    }
    let mut parts = Vec::with_capacity(by_shard.len());
    for (shard, (bytes, requests)) in by_shard {
        let Some(room) = in_flight.admit(bytes) else {
            for request in &requests {
                let refusal = overloaded(request);
                measured.note(request, &refusal, received.elapsed());
                refused.push(refusal);
            }
            continue;
        };
        parts.push(Part {
            shard: ShardId(shard),
            requests,
            received,
            caller: caller.clone(),
            replies: replies.clone(),
            measured: measured.clone(),
            room: Arc::new(room),
        });
    }
    replies.send(refused);
    parts
}

fn overloaded(request: &Request) -> Reply {
    reply::error(request.id, Code::Overloaded, "too much in flight on this host")
}

/// The answer to what no shard would accept.
fn refusal(host: &Host, request: &Request) -> Option<Reply> {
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
        Some(_) => return None,
    };
    Some(reply::error(request.id, code, message))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use client::proto::reply::Result as Answer;
    use client::proto::{GetResult, KeyValue};
    use futures_util::FutureExt;

    use super::*;
    use crate::metrics::Metrics;

    const READS: usize = 100;

    fn reads(replies: &Replies) -> Part {
        replies.unread().add(READS);
        let request = |id| Request {
            id,
            op: Some(Op::Get(Get::default())),
            ..Request::default()
        };
        let caller = Caller {
            actor: Default::default(),
            origin: String::new(),
            origin_id: None,
            user: String::new(),
        };
        Part {
            shard: ShardId(1),
            requests: (0..READS as u64).map(request).collect(),
            received: tokio::time::Instant::now(),
            caller: Arc::new(caller),
            replies: replies.clone(),
            measured: Metrics::new().requests,
            room: Arc::new(InFlight::new(PERMIT_BYTES).admit(1).expect("room for one")),
        }
    }

    /// A hundred times a megabyte, which exists once. Answers with how many were read.
    fn answer_with_much(part: &Part) -> usize {
        let value = Bytes::from(vec![0; 1 << 20]);
        let mut read = 0;
        part.answer_reads(|request| {
            read += 1;
            let pair = KeyValue {
                value: value.clone(),
                ..KeyValue::default()
            };
            let found = GetResult { pair: Some(pair) };
            Some(Reply {
                id: request.id,
                revision: 1,
                result: Some(Answer::Get(found)),
            })
        });
        read
    }

    /// Pages are much longer than what asks for them: one client could have a host keep more than it has memory.
    #[test]
    fn no_more_is_read_than_a_client_may_leave_unread() {
        let (replies, mut answers) = Replies::channel();
        let part = reads(&replies);
        let read = answer_with_much(&part);
        assert!((64..70).contains(&read), "{read} MiB were read");
        let mut told = Vec::new();
        while let Some(Some(frame)) = answers.next().now_or_never() {
            told.extend(frame.replies);
        }
        assert!(told.iter().map(|reply| reply.id).eq(0..READS as u64));
        let is_refused = |reply: &&Reply| matches!(reply.result, Some(Answer::Error(_)));
        assert_eq!(told.iter().filter(is_refused).count(), READS - read);

        assert!(answer_with_much(&reads(&replies)) > 0, "it has read everything");
        drop(answers);
        assert_eq!(answer_with_much(&part), 0, "the client has gone");
    }
}
