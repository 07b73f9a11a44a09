//! What one client's watches are told, on its way there.
//!
//! It is a window on the memory budget. Whoever tells many clients offers, and goes on where there is no room; whoever tells one
//! waits for room. Room comes back when HTTP/2 takes a frame, which it does as fast as the client reads.
//!
//! Where a watch starts, and that it is over, is said whether there is room or not. A client that leaves many such answers
//! unread gets none to its next call before it has read some.

use std::sync::Arc;

use client::proto::watch_reply::Reply;
use client::proto::{Error, Event, WatchEnded, WatchReplies, WatchReply, WatchStarted};
use futures_util::{Stream, stream};
use godwit_http::budget::{Account, Slot, Stage, Window};
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

/// Replies in one frame, at most.
const FRAME_REPLIES_MAX: usize = 256;
/// Starts and ends that a client may leave unread before its next call waits.
const ANSWERS_MAX: usize = 4 * 1024;
/// What a reply takes beside its encoded length, in bytes, roughly.
const REPLY_OVERHEAD_BYTES: usize = 128;

/// The way to one client.
#[derive(Debug, Clone)]
pub(crate) struct Outbox {
    queue: mpsc::UnboundedSender<Queued>,
    window: Window,
    /// Places for what is always said.
    answers: Arc<Semaphore>,
}

#[derive(Debug)]
struct Queued {
    reply: WatchReply,
    /// Given back when the reply leaves.
    _room: Option<Slot>,
    _place: Option<OwnedSemaphorePermit>,
}

/// Where the replies come out.
pub(crate) struct Outgoing(mpsc::UnboundedReceiver<Queued>);

impl Outbox {
    /// A way with room for `bytes_max` bytes; a single larger reply has room when there is nothing else.
    pub(crate) fn new(account: Account, bytes_max: u64) -> (Self, Outgoing) {
        let (queue, outgoing) = mpsc::unbounded_channel();
        let outbox = Self {
            queue,
            window: Window::new(account, Stage::Reply, bytes_max),
            answers: Arc::new(Semaphore::new(ANSWERS_MAX)),
        };
        (outbox, Outgoing(outgoing))
    }

    /// Sends if there is room; false: there is none, or the client has gone.
    pub(crate) fn offer(&self, reply: WatchReply) -> bool {
        self.try_reserve(Self::cost(&reply))
            .is_some_and(|room| self.send(reply, room))
    }

    pub(crate) fn account(&self) -> &Account {
        self.window.account()
    }

    pub(crate) fn try_reserve(&self, bytes: usize) -> Option<Slot> {
        self.window.try_reserve(bytes)
    }

    /// Waits for room; `None`: the client has gone.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<Slot> {
        tokio::select! {
            biased;
            () = self.queue.closed() => None,
            room = self.window.reserve(bytes) => Some(room),
        }
    }

    /// False: the client has gone.
    pub(crate) fn send(&self, reply: WatchReply, room: Slot) -> bool {
        self.queue
            .send(Queued {
                reply,
                _room: Some(room),
                _place: None,
            })
            .is_ok()
    }

    /// Waits until the client may be answered another call; false: it has gone.
    pub(crate) async fn may_answer(&self) -> bool {
        tokio::select! {
            () = self.queue.closed() => false,
            place = self.answers.acquire() => place.is_ok(),
        }
    }

    /// Says where a watch starts; small, and one a call, so it needs no room.
    pub(crate) fn started(&self, id: u64, revision: u64) {
        self.answer(id, Reply::Started(WatchStarted { revision }));
    }

    /// Says that a watch is over; small, and one a watch or a call, so it needs no room.
    pub(crate) fn ended(&self, id: u64, error: Error, oldest: u64) {
        let error = Some(error);
        self.answer(id, Reply::Ended(WatchEnded { error, oldest }));
    }

    /// Takes a place if there is one: watches that all end at once may need more.
    fn answer(&self, id: u64, reply: Reply) {
        let place = self.answers.clone().try_acquire_owned().ok();
        let reply = Some(reply);
        drop(self.queue.send(Queued {
            reply: WatchReply { id, reply },
            _room: None,
            _place: place,
        }));
    }

    /// Completes when the client has gone.
    pub(crate) async fn gone(&self) {
        self.queue.closed().await;
    }

    /// The memory of a queued reply.
    pub(crate) fn cost(reply: &WatchReply) -> usize {
        let events = match &reply.reply {
            Some(Reply::Events(page)) => page.events.len(),
            _ => 0,
        };
        reply.encoded_len() + REPLY_OVERHEAD_BYTES + events * size_of::<Event>()
    }

    #[cfg(test)]
    pub(super) fn with_own_budget(bytes_max: u64) -> (Self, Outgoing) {
        Self::new(
            godwit_http::budget::Budget::new(0, usize::MAX).open("", None),
            bytes_max,
        )
    }
}

/// The frames for a client: as many replies in each as are ready.
pub(crate) fn replies(outgoing: Outgoing) -> impl Stream<Item = Result<WatchReplies, Status>> {
    stream::unfold(outgoing.0, |mut queue| async move {
        let mut ready = Vec::new();
        if queue.recv_many(&mut ready, FRAME_REPLIES_MAX).await == 0 {
            return None;
        }
        let replies = ready.into_iter().map(|queued| queued.reply).collect();
        Some((Ok(WatchReplies { replies }), queue))
    })
}

#[cfg(test)]
mod tests {
    use client::proto::WatchEvents;
    use futures_util::{FutureExt, StreamExt};

    use super::*;

    fn told(id: u64) -> WatchReply {
        let events = WatchEvents {
            events: Vec::new(),
            revision: 1,
        };
        WatchReply {
            id,
            reply: Some(Reply::Events(events)),
        }
    }

    #[tokio::test]
    async fn a_full_way_takes_no_offer_and_has_room_once_it_is_read() {
        let (outbox, outgoing) = Outbox::with_own_budget(300);
        let mut frames = std::pin::pin!(replies(outgoing));
        assert!(outbox.offer(told(1)) && outbox.offer(told(2)));
        assert!(!outbox.offer(told(3)), "no room for a third");
        outbox.started(4, 9);
        assert!(outbox.reserve(100).now_or_never().is_none());
        let frame = frames.next().await.unwrap().unwrap();
        let ids: Vec<u64> = frame.replies.iter().map(|reply| reply.id).collect();
        assert_eq!(ids, [1, 2, 4]);
        assert!(outbox.reserve(100).await.is_some());
    }

    #[test]
    fn who_leaves_many_answers_unread_gets_no_other() {
        let (outbox, outgoing) = Outbox::with_own_budget(300);
        let mut frames = std::pin::pin!(replies(outgoing));
        for id in 0..ANSWERS_MAX as u64 {
            assert_eq!(outbox.may_answer().now_or_never(), Some(true));
            outbox.started(id, 9);
        }
        assert_eq!(outbox.may_answer().now_or_never(), None);
        outbox.ended(0, Error::default(), 0);
        let mut told = 0;
        while let Some(Some(frame)) = frames.next().now_or_never() {
            told += frame.unwrap().replies.len();
        }
        assert_eq!(told, ANSWERS_MAX + 1, "a watch ends all the same");
        assert_eq!(outbox.may_answer().now_or_never(), Some(true));
    }

    #[tokio::test]
    async fn a_client_that_has_gone_is_noticed() {
        let (outbox, outgoing) = Outbox::with_own_budget(1);
        assert!(outbox.offer(told(1)), "larger than the way, which is empty");
        let waiting = outbox.reserve(100);
        drop(outgoing);
        assert!(waiting.await.is_none());
        assert!(!outbox.offer(told(3)));
    }
}
