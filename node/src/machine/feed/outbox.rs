//! What one client's watches are told, on its way there.
//!
//! It is a window on the memory budget. Whoever tells many clients offers, and goes on where there is no room; whoever tells one
//! waits for room. Room comes back when HTTP/2 takes a frame, which it does as fast as the client reads.
//!
//! Where a watch starts, and that it is over, is said whether there is room or not. A client that leaves many such answers
//! unread gets none to its next call before it has read some.

use std::sync::Arc;

use bytes::Bytes;
use client::grpc::MESSAGE_BYTES_MAX;
use client::proto::watch_reply::Reply;
use client::proto::{Error, WatchEnded, WatchEvents, WatchReply, WatchStarted};
use futures_util::{Stream, stream};
use godwit_budget::{Account, Slot, Stage, Window};
use godwit_http::grpc::append_in_slices;
use prost::Message;
use storage::slice;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tonic::Status;

use super::fan_out::{Listener, REPLY_OVERHEAD_BYTES, Share};
use super::page::{View, begin_field};

/// Replies in one frame, at most.
const FRAME_REPLIES_MAX: usize = 256;
/// Starts and ends that a client may leave unread before its next call waits.
const ANSWERS_MAX: usize = 4 * 1024;
/// Watches that catch up at once. More would keep the window full, and those that have arrived would fall behind again.
const READERS_MAX: usize = 4;

/// The way to one client.
#[derive(Debug, Clone)]
pub(crate) struct Outbox {
    queue: mpsc::UnboundedSender<Queued>,
    window: Window,
    /// Places for what is always said.
    answers: Arc<Semaphore>,
    readers: Arc<Semaphore>,
}

#[derive(Debug)]
enum Queued {
    Reply {
        reply: WatchReply,
        /// Given back when the reply leaves.
        _room: Option<Slot>,
        _place: Option<OwnedSemaphorePermit>,
    },
    Events {
        id: u64,
        share: Share,
        revision: u64,
        /// Of a divided reply: the parts that have left.
        sent_parts: usize,
    },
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
            readers: Arc::new(Semaphore::new(READERS_MAX)),
        };
        (outbox, Outgoing(outgoing))
    }

    /// Sends if there is room; false: there is none, or the client has gone.
    pub(crate) fn offer(&self, reply: WatchReply) -> bool {
        let room = self
            .window
            .try_reserve(reply.encoded_len() + REPLY_OVERHEAD_BYTES);
        room.is_some_and(|room| {
            let queued = Queued::Reply {
                reply,
                _room: Some(room),
                _place: None,
            };
            self.queue.send(queued).is_ok()
        })
    }

    pub(crate) fn account(&self) -> &Account {
        self.window.account()
    }

    pub(super) fn listener(&self, after: u64, view: View) -> Listener {
        Listener {
            after,
            view,
            window: self.window.clone(),
            stream: Arc::as_ptr(&self.answers).addr(),
        }
    }

    /// Waits until a watch that is behind may reserve and read a page.
    pub(crate) async fn admit_reader(&self) -> OwnedSemaphorePermit {
        let permit = self.readers.clone().acquire_owned().await;
        permit.expect("the semaphore is never closed")
    }

    /// Waits for room; `None`: the client has gone.
    pub(crate) async fn reserve(&self, bytes: usize) -> Option<Slot> {
        tokio::select! {
            biased;
            () = self.queue.closed() => None,
            room = self.window.reserve(bytes) => Some(room),
        }
    }

    /// Sends the events of whole revisions up to `revision`. They are dropped if the client has gone.
    pub(crate) fn send_events(&self, id: u64, share: Share, revision: u64) {
        drop(self.queue.send(Queued::Events {
            id,
            share,
            revision,
            sent_parts: 0,
        }));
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
        drop(self.queue.send(Queued::Reply {
            reply: WatchReply { id, reply },
            _room: None,
            _place: place,
        }));
    }

    /// Completes when the client has gone.
    pub(crate) async fn gone(&self) {
        self.queue.closed().await;
    }

    #[cfg(test)]
    pub(super) fn with_own_budget(bytes_max: u64) -> (Self, Outgoing) {
        Self::new(
            godwit_budget::Budget::new(0, usize::MAX).open("", None),
            bytes_max,
        )
    }
}

impl Queued {
    /// Appends it, or its next part, to an encoded `WatchReplies`. Returns the number of its events, and what is left.
    async fn encode(mut self, frame: &mut Vec<u8>) -> (usize, Option<Self>) {
        let (id, excerpt, revision, sent_parts) = match &mut self {
            Self::Reply { reply, .. } => {
                prost::encoding::message::encode(1, &*reply, frame);
                return (0, None);
            }
            Self::Events {
                id,
                share,
                revision,
                sent_parts,
            } => (*id, &share.excerpt, *revision, sent_parts),
        };
        let (mut events, mut following) = (excerpt.bytes(), None);
        if events.len() > MESSAGE_BYTES_MAX {
            let parts = excerpt.parts();
            let start = sent_parts.checked_sub(1).map_or(0, |last| parts[last].1);
            events = &events[start..parts[*sent_parts].1];
            *sent_parts += 1;
            following = parts.get(*sent_parts).map(|part| part.0);
        }
        let head = WatchReply { id, reply: None };
        let tail = WatchEvents {
            events: Vec::new(),
            revision: following.map_or(revision, |next| next - 1),
        };
        let events_len = events.len() + tail.encoded_len();
        let reply_len = head.encoded_len() + 1 + prost::length_delimiter_len(events_len) + events_len;
        frame.reserve(1 + prost::length_delimiter_len(reply_len) + reply_len);
        begin_field(1, reply_len, frame);
        head.encode(&mut *frame).expect("a vector grows");
        begin_field(3, events_len, frame);
        append_in_slices(frame, events).await;
        tail.encode(&mut *frame).expect("a vector grows");
        let count = excerpt.count();
        (count, following.is_some().then_some(self))
    }
}

/// The frames for a client, each an encoded `WatchReplies`: as many replies in each as are ready, up to a slice.
/// A reply that exceeds a frame leaves in parts, and keeps its room until the last.
pub(crate) fn replies(outgoing: Outgoing) -> impl Stream<Item = Result<Bytes, Status>> {
    stream::unfold(
        (outgoing.0, None::<Queued>),
        move |(mut queue, rest)| async move {
            let first = match rest {
                Some(rest) => rest,
                None => queue.recv().await?,
            };
            let (mut frame, mut count) = (Vec::new(), 1);
            let (mut events, mut rest) = first.encode(&mut frame).await;
            while rest.is_none()
                && count < FRAME_REPLIES_MAX
                && events < slice::KEYS_MAX
                && frame.len() < slice::BYTES_MAX
                && let Ok(queued) = queue.try_recv()
            {
                let (more, left) = queued.encode(&mut frame).await;
                (events, count, rest) = (events + more, count + 1, left);
            }
            Some((Ok(Bytes::from(frame)), (queue, rest)))
        },
    )
}

#[cfg(test)]
mod tests {
    use client::proto::{Event, KeyValue, WatchReplies};
    use futures_util::{FutureExt, StreamExt};

    use super::super::page::{Heading, Pace, Page};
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
        let frame = WatchReplies::decode(frames.next().await.unwrap().unwrap()).unwrap();
        let ids: Vec<u64> = frame.replies.iter().map(|reply| reply.id).collect();
        assert_eq!(ids, [1, 2, 4]);
        assert!(outbox.reserve(100).await.is_some());
    }

    #[tokio::test]
    async fn shared_events_arrive_whole_and_a_frame_ends_with_a_slice_of_them() {
        let (outbox, outgoing) = Outbox::with_own_budget(1 << 20);
        let pair = Some(KeyValue {
            key: "k".into(),
            ..KeyValue::default()
        });
        let event = |pair, previous| Event {
            pair,
            previous,
            previous_omitted: false,
        };
        let heading = Heading {
            key: b"k",
            revision: 7,
            is_deletion: true,
        };
        let mut page = Page::default();
        for _ in 0..slice::KEYS_MAX / 2 {
            page.push(heading, &event(pair.clone(), None), &event(None, pair.clone()));
        }
        let view = View {
            field: 1,
            with_previous: true,
            with_puts: true,
            with_deletions: true,
        };
        for id in 0..3 {
            let excerpt = page.whole(view, &mut Pace::new(outbox.account())).await;
            outbox.send_events(id, Share::alone(excerpt, outbox.reserve(1).await.unwrap()), 7);
        }
        let reply = |id| WatchReply {
            id,
            reply: Some(Reply::Events(WatchEvents {
                events: vec![event(pair.clone(), pair.clone()); page.count()],
                revision: 7,
            })),
        };
        let mut frames = std::pin::pin!(replies(outgoing));
        for expected in [vec![reply(0), reply(1)], vec![reply(2)]] {
            let frame = WatchReplies::decode(frames.next().await.unwrap().unwrap()).unwrap();
            assert_eq!(frame.replies, expected);
        }
    }

    #[tokio::test]
    async fn a_huge_revision_leaves_in_parts_and_keeps_its_room_until_the_last() {
        let event = Event {
            pair: Some(KeyValue {
                value: vec![1_u8; 900 << 10].into(),
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        let heading = Heading {
            key: b"k",
            revision: 7,
            is_deletion: false,
        };
        let mut page = Page::default();
        for _ in 0..6 {
            page.push(heading, &event, &Event::default());
        }
        let view = View {
            field: 1,
            with_previous: false,
            with_puts: true,
            with_deletions: true,
        };
        let (outbox, outgoing) = Outbox::with_own_budget(1);
        let excerpt = page.whole(view, &mut Pace::new(outbox.account())).await;
        outbox.send_events(1, Share::alone(excerpt, outbox.reserve(1).await.unwrap()), 9);
        let mut frames = std::pin::pin!(replies(outgoing));
        for (count, revision) in [(2, 6), (2, 6), (2, 9)] {
            assert!(outbox.reserve(1).now_or_never().is_none());
            let frame = WatchReplies::decode(frames.next().await.unwrap().unwrap()).unwrap();
            let events = vec![event.clone(); count];
            assert!(frame.replies[0].reply == Some(Reply::Events(WatchEvents { events, revision })));
        }
        assert!(outbox.reserve(1).await.is_some());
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
            told += WatchReplies::decode(frame.unwrap()).unwrap().replies.len();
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
