//! One stream to one host: the SDK's data path.
//!
//! Operations put their request in the queue and wait for the reply with its id. A task sends all that is queued in one
//! frame, and what was queued meanwhile in the next: under load batches form by themselves, and a lone request is never
//! held back. The same task reads the replies, in whatever order they come.
//!
//! What must hold: every request in the queue or unanswered has exactly one waiter, and when the stream ends each of
//! them learns whether its request had been handed to the connection (its outcome is then unknown) or not (it was
//! certainly not executed). A link never comes back to life; the [`Pool`](crate::pool::Pool) replaces it.
//!
//! Back-pressure: at most `in_flight_max` requests are queued or unanswered; the next operation waits for a place.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, split},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot},
};
use tonic::transport::Channel;
use wire::{CLIENT_STREAM, Pulse, Reader, Writer};

use crate::{
    config::Limits,
    proto::{ClientFrame, Reply, Request, ServerFrame},
    relay::{self, Path},
    seam::within,
    setback::{Kind, Refusal, Setback},
    shared::Shared,
    tls::Rejection,
    transport::channel,
};

/// What a frame's requests may have before the host has said how much it takes.
const UNASKED_BYTES_MAX: usize = 64 << 10;
/// Longer than a host pauses between its reports of an upload.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// A frame with more bytes takes several round trips.
const LONG_FRAME_BYTES: usize = 16 << 10;
/// Round trips in which a host answers even if a packet is lost.
const ANSWER_ROUND_TRIPS: u32 = 3;
/// Round trips for which TCP may deliver nothing while it repairs a burst of losses.
const TRANSFER_ROUND_TRIPS: u32 = 8;
/// How a host of another cluster begins its refusal. The frame has no code for it.
const OTHER_CLUSTER: &str = "this is cluster ";

/// A stream to a host, from the decision to connect until it breaks.
pub(crate) struct Link {
    shared: Arc<Shared>,
    address: String,
    channel: Channel,
    room: Arc<Semaphore>,
    stop: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next_id: u64,
    /// In the order of their ids.
    queue: VecDeque<Queued>,
    /// By request id, so that they are told of the stream's end in the order of their requests.
    waiters: BTreeMap<u64, Waiter>,
    /// Who sends, while it waits for the queue to fill.
    sender: Option<Waker>,
    /// The host is to be asked for a sign of life.
    asks: bool,
    /// Of the connection, once there is one.
    pulse: Arc<Pulse>,
    /// Counts the progress that the pulse does not show: connecting, and what the host reports.
    advances: u64,
    /// When a long frame was last sent, or the host reported progress.
    uploaded_at: Option<Duration>,
    /// The quickest answer so far; zero before the greeting's.
    round_trip: Duration,
    /// The request that is being timed, and when it was sent.
    timed: Option<(u64, Duration)>,
    /// Replies in the last frame that had any.
    last_replies: usize,
    /// What a frame's requests may have, once the host has said so.
    requests_bytes_max: Option<usize>,
    closed: Option<Closed>,
}

struct Queued {
    request: Request,
    bytes: usize,
    /// When the operation ends, on the client's clock.
    deadline: Duration,
    /// How long the host may take once it has the request.
    limit: Duration,
}

struct Waiter {
    reply: oneshot::Sender<Result<Reply, Setback>>,
    /// The request has been handed to the connection.
    written: bool,
}

/// Why a stream ended.
#[derive(Debug, Clone)]
struct Closed {
    /// What it means for a request that had been sent.
    sent: Kind,
    cause: String,
}

impl Link {
    /// Starts connecting to `address`; requests may be queued at once.
    pub(crate) fn open(shared: &Arc<Shared>, address: &str) -> Result<Arc<Self>, Setback> {
        let link = Arc::new(Self {
            address: address.to_owned(),
            channel: channel(address, shared)?,
            room: Arc::new(Semaphore::new(shared.config.limits.in_flight_max)),
            stop: Notify::new(),
            state: Mutex::default(),
            shared: Arc::clone(shared),
        });
        shared.counters.connections.add(1);
        tokio::spawn(Arc::clone(&link).run());
        Ok(link)
    }

    /// A connection for unary calls, beside that of the stream; opened when it is first used.
    pub(crate) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.state().closed.is_some()
    }

    /// Ends the stream; what is unanswered learns of it.
    pub(crate) fn stop(&self) {
        self.stop.notify_one();
    }

    /// Waits for a place among the requests in flight.
    pub(crate) async fn place(&self) -> Result<OwnedSemaphorePermit, Setback> {
        match Arc::clone(&self.room).acquire_owned().await {
            Ok(permit) => Ok(permit),
            Err(_) => Err(self.refusal()),
        }
    }

    /// A place, if one is free now.
    pub(crate) fn free_place(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.room).try_acquire_owned().ok()
    }

    /// Queues a request of about `bytes` bytes that is worth answering until `deadline`, and within `limit` of
    /// being sent.
    pub(crate) fn enqueue(
        self: &Arc<Self>,
        place: OwnedSemaphorePermit,
        mut request: Request,
        bytes: usize,
        deadline: Duration,
        limit: Duration,
    ) -> Result<Ticket, Setback> {
        let (sender, reply) = oneshot::channel();
        let (id, sender) = {
            let mut state = self.state();
            if let Some(closed) = &state.closed {
                return Err(closed.setback(false));
            }
            state.next_id += 1;
            let id = state.next_id;
            request.id = id;
            state.queue.push_back(Queued {
                request,
                bytes,
                deadline,
                limit,
            });
            state.waiters.insert(
                id,
                Waiter {
                    reply: sender,
                    written: false,
                },
            );
            (id, state.sender.take())
        };
        tracing::trace!(target: "godwit::steps", count = 1_u64, "request queued");
        if let Some(waker) = sender {
            waker.wake();
        }
        Ok(Ticket {
            link: Arc::clone(self),
            id,
            reply,
            settled: false,
            _place: place,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of a link's state panics")
    }

    fn refusal(&self) -> Setback {
        match &self.state().closed {
            Some(closed) => closed.setback(false),
            None => Setback::host_failed("the stream is closing"),
        }
    }

    async fn run(self: Arc<Self>) {
        let closed = tokio::select! {
            biased;
            closed = self.exchange() => closed,
            () = self.stop.notified() => Closed::lost("this client closed the stream"),
        };
        self.close(closed);
    }

    async fn exchange(&self) -> Closed {
        let (stream, path) = match relay::connect(&self.address, &self.shared).await {
            Ok(connected) => connected,
            Err(error) if matches!(Rejection::find(&error), Some(Rejection::Credentials(_))) => {
                return Closed {
                    sent: Kind::Refused(Refusal::Denied),
                    cause: error.to_string(),
                };
            }
            Err(error) => return Closed::lost(format!("{}: {error}", self.address)),
        };
        let (source, sink) = split(stream);
        let reader = Reader::new(source, self.shared.config.limits.reply_bytes_max);
        let pulse = reader.pulse();
        self.state().pulse = Arc::clone(&pulse);
        self.state().advances += 1;
        let transport = &self.shared.config.transport;
        let (every, timeout) = (transport.keep_alive_interval, transport.keep_alive_timeout);
        let closed = tokio::select! {
            Err(error) = self.send(sink) => Closed::lost(error.to_string()),
            closed = self.read(reader) => closed,
            () = wire::silence(&pulse, every, every + timeout, |_| self.ask()) => Closed::lost("the host is silent"),
            () = relay::until_direct(&self.address, &self.shared), if path == Path::Relayed => {
                Closed::lost("the host no longer needs a relay")
            }
        };
        if self.state().requests_bytes_max.is_none() || closed.cause.starts_with(OTHER_CLUSTER) {
            relay::note_silence(&self.address, path, &self.shared);
        }
        closed
    }

    /// Sends what is queued, until the connection breaks.
    async fn send(&self, mut sink: impl AsyncWrite + Unpin) -> io::Result<()> {
        sink.write_u8(CLIENT_STREAM).await?;
        let mut writer = Writer::new(sink, usize::MAX);
        let mut origin = self.shared.origin.subscribe();
        // The host answers this before anything else.
        let mut frame = ClientFrame {
            hello: Some(self.shared.hello()),
            ..ClientFrame::default()
        };
        loop {
            writer.push(&frame).await?;
            writer.send().await?;
            poll_fn(|cx| self.poll_queue(cx)).await;
            if self.is_busy() {
                // Those whose answers came together ask again together: they go first, and share a frame.
                tokio::task::yield_now().await;
            }
            let hello = origin.has_changed().unwrap_or(false).then(|| {
                origin.mark_unchanged();
                self.shared.hello()
            });
            let asks = std::mem::take(&mut self.state().asks);
            let (requests, bytes) = self.take_requests();
            frame = ClientFrame {
                hello,
                requests,
                committing: Vec::new(),
            };
            // Renewals go ahead of a long frame, since later ones wait behind it.
            if asks || bytes > LONG_FRAME_BYTES {
                let committing = self.shared.committing.list();
                if !committing.is_empty() {
                    writer
                        .push(&ClientFrame {
                            committing,
                            ..ClientFrame::default()
                        })
                        .await?;
                }
            }
        }
    }

    async fn read(&self, mut reader: Reader<impl AsyncRead + Unpin>) -> Closed {
        let config = &self.shared.config;
        let greeted_at = config.clock.now();
        let greeting = within(&config.clock, config.transport.connect_timeout, reader.next());
        let Ok(mut next) = greeting.await else {
            return Closed::lost("no answer within the time limit for connecting");
        };
        self.state().round_trip = config.clock.now().saturating_sub(greeted_at);
        if let Ok(Some(ServerFrame {
            requests_bytes_max, ..
        })) = &next
        {
            self.take_limit(*requests_bytes_max);
        }
        let mut map_version = 0;
        loop {
            let frame: ServerFrame = match next {
                Ok(Some(frame)) => frame,
                Ok(None) => return Closed::lost("the host ended the stream"),
                Err(error) => return Closed::lost(error.to_string()),
            };
            if !frame.refused.is_empty() {
                return Closed::refused(frame.refused);
            }
            if frame.is_receiving {
                let mut state = self.state();
                state.advances += 1;
                state.uploaded_at = Some(config.clock.now());
            }
            let hints = &self.shared.hints;
            if frame.map_version > map_version {
                map_version = frame.map_version;
                hints.note_map(&self.address, map_version);
            }
            match frame.replies.is_empty() {
                true => hints.note_clock(&self.address, frame.clock_ms, config.clock.now()),
                false => self.settle(frame.replies),
            }
            next = reader.next().await;
        }
    }

    /// Takes note of what a frame's requests may have, 0 if the host does not say: what is longer was held back until now.
    fn take_limit(&self, requests_bytes_max: u64) {
        let sender = {
            let mut state = self.state();
            state.requests_bytes_max = Some(match requests_bytes_max {
                0 => usize::MAX,
                told => usize::try_from(told).unwrap_or(usize::MAX),
            });
            state.sender.take()
        };
        if let Some(waker) = sender {
            waker.wake();
        }
    }

    /// Has the host asked for a sign of life.
    pub(crate) fn ask(&self) {
        let sender = {
            let mut state = self.state();
            state.asks = true;
            state.sender.take()
        };
        if let Some(waker) = sender {
            waker.wake();
        }
    }

    /// Ends once the host has left a request for a sign of life unanswered for `patience`.
    pub(crate) async fn hangs(&self, patience: Duration) {
        loop {
            let before = self.received_bytes();
            self.ask();
            let answer = self.state().round_trip * ANSWER_ROUND_TRIPS;
            let patience = patience.max(answer).max(self.transfer_pause());
            self.shared.config.clock.sleep(patience).await;
            // Connecting has a timeout of its own.
            if self.received_bytes() == before && before > 0 {
                return;
            }
        }
    }

    /// Ends once no frame has been crossing the link for `length`. Until then a request or its reply may be on its
    /// way, or queued behind another.
    pub(crate) async fn stalls(&self, length: Duration) {
        let clock = &self.shared.config.clock;
        let mut moved_at = clock.now();
        loop {
            let due = moved_at.saturating_add(length.max(self.transfer_pause()));
            let left = due.saturating_sub(clock.now());
            if left.is_zero() {
                return;
            }
            let (bytes, advances) = (self.received_bytes(), self.state().advances);
            clock.sleep(left.min(PROGRESS_INTERVAL)).await;
            let state = self.state();
            if state.advances > advances
                || state.pulse.received_bytes() > bytes && state.pulse.is_within_message()
            {
                moved_at = clock.now();
            }
        }
    }

    fn received_bytes(&self) -> u64 {
        self.state().pulse.received_bytes()
    }

    /// The longest silence that a transfer in progress explains.
    fn transfer_pause(&self) -> Duration {
        let state = self.state();
        let (now, longer) = (
            self.shared.config.clock.now(),
            state.round_trip * TRANSFER_ROUND_TRIPS,
        );
        match state.pulse.is_within_message() || state.uploaded_at.is_some_and(|at| now < at + longer) {
            true => longer,
            false => Duration::ZERO,
        }
    }

    /// Hands each reply to its waiter. A reply nobody waits for any more is dropped.
    fn settle(&self, replies: Vec<Reply>) {
        tracing::trace!(target: "godwit::steps", count = replies.len() as u64, "replies received");
        let mut state = self.state();
        state.last_replies = replies.len();
        for reply in replies {
            if let Some((_, sent_at)) = state.timed.take_if(|(id, _)| *id <= reply.id) {
                let took = self.shared.config.clock.now().saturating_sub(sent_at);
                state.round_trip = state.round_trip.min(took);
            }
            if let Some(waiter) = state.waiters.remove(&reply.id) {
                // A receiver that is gone gave its operation up in this moment.
                let _ = waiter.reply.send(Ok(reply));
            }
        }
    }

    /// Tells everyone who still waits that the stream has ended.
    fn close(&self, closed: Closed) {
        tracing::debug!(cause = %closed.cause, "stream closed");
        let waiters = {
            let mut state = self.state();
            state.closed = Some(closed.clone());
            state.queue.clear();
            std::mem::take(&mut state.waiters)
        };
        self.room.close();
        for waiter in waiters.into_values() {
            let _ = waiter.reply.send(Err(closed.setback(waiter.written)));
        }
    }

    /// Stops waiting for request `id`. True: it had been handed to the connection. Otherwise it leaves the queue: its
    /// place among those in flight is free again, and where a connection takes nothing the queue would have no bound.
    fn forget(&self, id: u64) -> bool {
        let mut state = self.state();
        let waiter = state.waiters.remove(&id);
        let queued = state.queue.binary_search_by_key(&id, |queued| queued.request.id);
        if let Ok(place) = queued {
            state.queue.remove(place);
        }
        waiter.is_some_and(|waiter| waiter.written)
    }

    /// Waits until there is something to send.
    fn poll_queue(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = self.state();
        if state.asks || state.has_to_send() {
            return Poll::Ready(());
        }
        state.sender = Some(cx.waker().clone());
        Poll::Pending
    }

    /// Whether more than one request is queued or unanswered, or was just answered.
    fn is_busy(&self) -> bool {
        let state = self.state();
        state.waiters.len() > 1 || state.last_replies > 1
    }

    /// What the next frame holds, and its size. An empty one asks for a sign of life.
    fn take_requests(&self) -> (Vec<Request>, usize) {
        let mut state = self.state();
        let (requests, bytes) = state.take_frame(&self.shared.config.limits, self.shared.config.clock.now());
        tracing::trace!(target: "godwit::steps", count = requests.len() as u64, "frame sent");
        self.shared.counters.frames.add(1);
        self.shared.counters.requests.add(requests.len() as u64);
        (requests, bytes)
    }
}

impl State {
    /// Whether the next request may go: a long one waits until the host has said how long it may be.
    fn has_to_send(&self) -> bool {
        let next = self.queue.front();
        next.is_some_and(|queued| queued.bytes <= UNASKED_BYTES_MAX || self.requests_bytes_max.is_some())
    }

    /// Answers a request in the host's place, which could not even read it.
    fn refuse(&mut self, queued: &Queued, bytes_max: usize) {
        let cause = format!(
            "the request has {} bytes; the host's limit for a whole request is {bytes_max}",
            queued.bytes
        );
        if let Some(waiter) = self.waiters.remove(&queued.request.id) {
            let refusal = Setback::refused(Refusal::TooLarge, cause);
            // A receiver that is gone gave its operation up in this moment.
            let _ = waiter.reply.send(Err(refusal));
        }
    }

    /// Everything queued, up to the limits of one frame. What no frame may hold is refused.
    fn take_frame(&mut self, limits: &Limits, now: Duration) -> (Vec<Request>, usize) {
        let mut requests = Vec::with_capacity(self.queue.len().min(limits.frame_requests_max));
        let bytes_max = self.requests_bytes_max.unwrap_or(UNASKED_BYTES_MAX);
        let frame_bytes_max = limits.frame_bytes_max.min(bytes_max);
        let mut bytes = 0;
        while requests.len() < limits.frame_requests_max && self.has_to_send() {
            let Some(queued) = self.queue.pop_front() else {
                break;
            };
            if bytes > 0 && bytes + queued.bytes > frame_bytes_max {
                self.queue.push_front(queued);
                break;
            }
            if queued.bytes > bytes_max {
                self.refuse(&queued, bytes_max);
                continue;
            }
            // Without a waiter, the host has answered what it was not asked.
            let Some(waiter) = self.waiters.get_mut(&queued.request.id) else {
                continue;
            };
            waiter.written = true;
            bytes += queued.bytes;
            self.timed.get_or_insert((queued.request.id, now));
            requests.push(queued.stamped(now));
        }
        if bytes > LONG_FRAME_BYTES {
            self.uploaded_at = Some(now);
        }
        (requests, bytes)
    }
}

impl Queued {
    /// The request with the time that is left to it now that it is sent.
    fn stamped(self, now: Duration) -> Request {
        let left = self.deadline.saturating_sub(now).min(self.limit).as_millis();
        let deadline_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
        Request {
            deadline_ms,
            ..self.request
        }
    }
}

impl Closed {
    fn lost(cause: impl Into<String>) -> Self {
        Self {
            sent: Kind::Unknown,
            cause: cause.into(),
        }
    }

    /// Nothing was executed. One of another cluster at the host's address is no reason to give up: the host may be elsewhere,
    /// or come back.
    fn refused(cause: String) -> Self {
        Self {
            sent: Kind::HostFailed,
            cause,
        }
    }

    fn setback(&self, written: bool) -> Setback {
        match self.sent {
            Kind::Unknown if !written => Setback::host_failed(&self.cause),
            _ => Setback::new(self.sent.clone(), &self.cause),
        }
    }
}

/// The claim to one reply. Dropping it gives the request up.
pub(crate) struct Ticket {
    link: Arc<Link>,
    id: u64,
    reply: oneshot::Receiver<Result<Reply, Setback>>,
    settled: bool,
    _place: OwnedSemaphorePermit,
}

impl Ticket {
    /// Waits for the reply, or for the stream's end.
    pub(crate) async fn reply(&mut self) -> Result<Reply, Setback> {
        let delivery = (&mut self.reply).await;
        self.settled = true;
        delivery.unwrap_or_else(|_| Err(Setback::new(Kind::Unknown, "the stream was dropped")))
    }

    /// Stops waiting; says what that makes of the request.
    pub(crate) fn give_up(mut self) -> Setback {
        self.settled = true;
        match self.link.forget(self.id) {
            true => Setback::new(Kind::Unknown, "no answer within the time limit"),
            false => Setback::host_failed("not sent within the time limit"),
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !self.settled {
            self.link.forget(self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        config::ClientConfig,
        seam::{BoxFuture, ByteStream, Connector},
    };

    /// Opens nothing, and never says so.
    struct Nowhere;

    impl Connector for Nowhere {
        fn connect(&self, _: &str) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
            Box::pin(std::future::pending())
        }
    }

    #[tokio::test]
    async fn what_is_given_up_before_it_is_sent_leaves_the_queue() {
        let mut config = ClientConfig::new(["nowhere:1"]);
        config.connector = Arc::new(Nowhere);
        let link = Link::open(&Shared::new(config), "nowhere:1").unwrap();
        let enqueue = || {
            let place = link.free_place().unwrap();
            let ticket = link.enqueue(place, Request::default(), 1, Duration::MAX, Duration::MAX);
            ticket.unwrap()
        };
        let (first, second, third) = (enqueue(), enqueue(), enqueue());
        drop(second);
        assert_eq!(first.give_up().kind, Kind::HostFailed);
        let state = link.state();
        let left = state.queue.iter().map(|queued| queued.request.id);
        assert_eq!(left.collect::<Vec<_>>(), [third.id]);
    }
}
