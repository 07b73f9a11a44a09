//! Answers on their way to one client.
//!
//! Whoever answers never waits for the client: a shard's turn answers many clients, and a slow one must not hold up the
//! rest. Instead a client that leaves answers unread is not read from any more, and its answers count against its share of
//! the memory budget until they are written.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use client::proto::{Reply, ServerFrame};
use godwit_budget::{Account, Reservation, Stage};
use prost::Message;
use tokio::sync::{Notify, mpsc};

/// Requests of one client that are unanswered, or whose answers are unread, beyond which no more are read.
const UNREAD_MAX: usize = 8 * 1024;
/// Batches of answers in one frame.
const FRAME_BATCHES_MAX: usize = 256;
/// Bytes of answers in one frame, but for an answer that is longer: clients refuse frames of 64 MiB.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// Answers that travel together: as many as a frame has room for, or one that is longer.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) replies: Vec<Reply>,
    bytes: usize,
    memory_bytes: usize,
    memory: Option<Reservation>,
}

impl Batch {
    /// An empty one, for so many answers.
    pub(crate) fn with_capacity(replies: usize) -> Self {
        Self {
            replies: Vec::with_capacity(replies),
            ..Self::default()
        }
    }

    /// Adds an answer. Those that it has no room beside are returned, to be sent before it.
    pub(crate) fn add(&mut self, reply: Reply) -> Option<Self> {
        let bytes = reply.encoded_len();
        let is_full = !self.replies.is_empty() && self.bytes + bytes > FRAME_BYTES_MAX;
        let full = is_full.then(|| std::mem::take(self));
        self.bytes += bytes;
        self.memory_bytes += super::results::memory_bytes(&reply, bytes);
        self.replies.push(reply);
        full
    }
}

/// Where answers go.
#[derive(Clone)]
pub(crate) struct Replies {
    queue: mpsc::UnboundedSender<Batch>,
    account: Account,
    unread: Unread,
}

impl Replies {
    /// A way for answers, and where they come out.
    pub(crate) fn channel(account: Account) -> (Self, Answers) {
        let (sender, queue) = mpsc::unbounded_channel();
        let unread = Unread::default();
        let answers = Answers {
            queue,
            kept: None,
            sending: Vec::new(),
            unread: unread.clone(),
        };
        (
            Self {
                queue: sender,
                account,
                unread,
            },
            answers,
        )
    }

    pub(crate) fn account(&self) -> &Account {
        &self.account
    }

    /// What this client has not read yet.
    pub(crate) fn unread(&self) -> &Unread {
        &self.unread
    }

    /// Whether the client has gone.
    pub(crate) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Answers. A client that has gone hears nothing.
    pub(crate) fn send(&self, replies: Vec<Reply>) {
        let mut batch = Batch::with_capacity(replies.len());
        for reply in replies {
            if let Some(full) = batch.add(reply) {
                self.push(full);
            }
        }
        self.push(batch);
    }

    /// Sends what travels together.
    pub(crate) fn push(&self, mut batch: Batch) {
        if !batch.replies.is_empty() {
            batch.replies.shrink_to_fit();
            batch.memory = Some(self.account.charge(Stage::Reply, batch.memory_bytes));
            drop(self.queue.send(batch));
        }
    }

    /// Asks the client to keep waiting, since bytes that its requests depend on are moving.
    pub(crate) fn report_progress(&self) {
        self.unread.0.has_progress.store(true, Ordering::Relaxed);
        self.sign_of_life();
    }

    /// Has a frame sent, whatever it holds.
    pub(crate) fn sign_of_life(&self) {
        if !self.unread.0.has_sign_of_life.swap(true, Ordering::Relaxed) {
            drop(self.queue.send(Batch::default()));
        }
    }
}

/// How much of what a client asked for is unanswered or unread.
#[derive(Clone, Default)]
pub(crate) struct Unread(Arc<Count>);

#[derive(Default)]
struct Count {
    requests: AtomicUsize,
    /// One is queued. More would pile up for a client that does not read.
    has_sign_of_life: AtomicBool,
    has_progress: AtomicBool,
    fewer: Notify,
}

impl Unread {
    /// Counts requests that were read.
    pub(crate) fn add(&self, requests: usize) {
        self.0.requests.fetch_add(requests, Ordering::Relaxed);
    }

    fn remove(&self, replies: usize) {
        self.0.requests.fetch_sub(replies, Ordering::Relaxed);
        self.0.has_sign_of_life.store(false, Ordering::Relaxed);
        self.0.fewer.notify_one();
    }

    /// Waits until the client may be read from.
    pub(crate) async fn room(&self) {
        while self.0.requests.load(Ordering::Relaxed) >= UNREAD_MAX {
            // A notification that comes before this one waits is kept for it: there is one who waits.
            self.0.fewer.notified().await;
        }
    }
}

/// Answers of one client that are to be sent.
pub(crate) struct Answers {
    queue: mpsc::UnboundedReceiver<Batch>,
    /// What the last frame had no room for.
    kept: Option<Batch>,
    /// The memory of the last frame, until the next is asked for.
    sending: Vec<Reservation>,
    unread: Unread,
}

impl Answers {
    /// As [`Self::next`], after other shards that are about to answer have done so: they share a system call.
    pub(crate) async fn next_batched(&mut self) -> Option<ServerFrame> {
        self.sending.clear();
        if self.kept.is_none() {
            let first = self.kept.insert(self.queue.recv().await?);
            if self.unread.0.requests.load(Ordering::Relaxed) > first.replies.len() {
                tokio::task::yield_now().await;
            }
        }
        self.next().await
    }

    /// As many as are ready and fit, in one frame; waits for some, and is `None` once there can be none any more.
    pub(crate) async fn next(&mut self) -> Option<ServerFrame> {
        self.sending.clear();
        let Batch {
            mut replies,
            mut bytes,
            memory,
            ..
        } = match self.kept.take() {
            Some(kept) => kept,
            None => self.queue.recv().await?,
        };
        self.sending.extend(memory);
        for _ in 1..FRAME_BATCHES_MAX {
            let Ok(batch) = self.queue.try_recv() else { break };
            if bytes + batch.bytes > FRAME_BYTES_MAX {
                self.kept = Some(batch);
                break;
            }
            bytes += batch.bytes;
            replies.extend(batch.replies);
            self.sending.extend(batch.memory);
        }
        self.unread.remove(replies.len());
        tracing::trace!(target: "godwit::steps", count = replies.len() as u64, "replies sent");
        Some(ServerFrame {
            replies,
            is_receiving: self.unread.0.has_progress.swap(false, Ordering::Relaxed),
            ..ServerFrame::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn channel() -> (Replies, Answers) {
        Replies::channel(godwit_budget::Budget::new(1 << 30, usize::MAX).open("", None))
    }

    fn replies(ids: std::ops::Range<u64>) -> Vec<Reply> {
        ids.map(|id| Reply {
            id,
            ..Reply::default()
        })
        .collect()
    }

    #[tokio::test]
    async fn what_is_ready_travels_together() {
        let (sender, mut answers) = channel();
        sender.unread().add(5);
        sender.send(Vec::new());
        sender.send(replies(0..2));
        sender.send(replies(2..5));
        let frame = answers.next().await.expect("a frame");
        let ids: Vec<u64> = frame.replies.iter().map(|reply| reply.id).collect();
        assert_eq!(ids, [0, 1, 2, 3, 4]);
        assert!(answers.next().now_or_never().is_none());
        sender.sign_of_life();
        assert!(answers.next().await.expect("a frame").replies.is_empty());
        drop(sender);
        assert!(answers.next().await.is_none());
    }

    #[tokio::test]
    async fn a_client_that_does_not_read_is_not_read_from() {
        let (sender, mut answers) = channel();
        let unread = sender.unread().clone();
        unread.add(UNREAD_MAX);
        assert!(unread.room().now_or_never().is_none());
        sender.send(replies(0..1));
        assert!(unread.room().now_or_never().is_none(), "the answer is unread");
        let waiting = tokio::spawn({
            let unread = unread.clone();
            async move { unread.room().await }
        });
        tokio::task::yield_now().await;
        answers.next().await.expect("a frame");
        waiting.await.expect("no panic");
    }

    /// A client refuses a frame that is too long, and all that it waits for on the same stream is lost.
    #[tokio::test]
    async fn long_answers_travel_in_several_frames() {
        let long = |id| Reply {
            id,
            result: Some(client::proto::reply::Result::Get(client::proto::GetResult {
                pair: Some(client::proto::KeyValue {
                    value: vec![0; FRAME_BYTES_MAX / 3].into(),
                    ..Default::default()
                }),
            })),
            ..Reply::default()
        };
        let (sender, mut answers) = channel();
        sender.unread().add(60);
        sender.send((0..20).map(long).collect());
        (20..60).for_each(|id| sender.send(vec![long(id)]));
        assert!(!sender.account().has_room(Stage::Reply), "too much is unread");
        let mut ids = Vec::new();
        while ids.len() < 60 {
            let frame = answers.next().await.expect("a frame");
            assert!(
                frame.encoded_len() <= FRAME_BYTES_MAX + 1_024,
                "{}",
                frame.encoded_len()
            );
            ids.extend(frame.replies.iter().map(|reply| reply.id));
        }
        assert_eq!(ids, (0..60).collect::<Vec<_>>());
        assert!(sender.account().has_room(Stage::Reply));
    }
}
