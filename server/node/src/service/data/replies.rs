//! Answers on their way to one client.
//!
//! Whoever answers never waits for the client: a shard's turn answers many clients, and a slow one must not hold up the
//! rest. Instead a client that leaves answers unread is not read from any more, and what it still wants to read is refused.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use client::proto::{Reply, ServerFrame};
use prost::Message;
use tokio::sync::{Notify, mpsc};

/// Requests of one client that are unanswered, or whose answers are unread, beyond which no more are read.
const UNREAD_MAX: usize = 8 * 1024;
/// Bytes of unread answers beyond which no more requests are read, and reads are refused.
const UNREAD_BYTES_MAX: usize = 64 << 20;
/// Batches of answers in one frame.
const FRAME_BATCHES_MAX: usize = 256;
/// Bytes of answers in one frame, but for an answer that is longer: clients refuse frames of 64 MiB.
const FRAME_BYTES_MAX: usize = 4 << 20;

/// Answers that travel together: as many as a frame has room for, or one that is longer.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) replies: Vec<Reply>,
    bytes: usize,
}

impl Batch {
    /// An empty one, for so many answers.
    pub(crate) fn with_capacity(replies: usize) -> Self {
        Self {
            replies: Vec::with_capacity(replies),
            bytes: 0,
        }
    }

    /// Adds an answer. Those that it has no room beside are returned, to be sent before it.
    pub(crate) fn add(&mut self, reply: Reply) -> Option<Self> {
        let bytes = reply.encoded_len();
        let is_full = !self.replies.is_empty() && self.bytes + bytes > FRAME_BYTES_MAX;
        let full = is_full.then(|| std::mem::take(self));
        self.bytes += bytes;
        self.replies.push(reply);
        full
    }
}

/// Where answers go.
#[derive(Clone)]
pub(crate) struct Replies {
    queue: mpsc::UnboundedSender<Batch>,
    unread: Unread,
}

impl Replies {
    /// A way for answers, and where they come out.
    pub(crate) fn channel() -> (Self, Answers) {
        let (sender, queue) = mpsc::unbounded_channel();
        let unread = Unread::default();
        let answers = Answers {
            queue,
            kept: None,
            unread: unread.clone(),
        };
        (
            Self {
                queue: sender,
                unread,
            },
            answers,
        )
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
    pub(crate) fn push(&self, batch: Batch) {
        if !batch.replies.is_empty() {
            self.unread.0.bytes.fetch_add(batch.bytes, Ordering::Relaxed);
            drop(self.queue.send(batch));
        }
    }

    /// Has a frame sent, whatever it holds.
    pub(crate) fn sign_of_life(&self) {
        drop(self.queue.send(Batch::default()));
    }
}

/// How much of what a client asked for is unanswered or unread.
#[derive(Clone, Default)]
pub(crate) struct Unread(Arc<Count>);

#[derive(Default)]
struct Count {
    requests: AtomicUsize,
    /// Of answers that are on their way.
    bytes: AtomicUsize,
    fewer: Notify,
}

impl Unread {
    /// Counts requests that were read.
    pub(crate) fn add(&self, requests: usize) {
        self.0.requests.fetch_add(requests, Ordering::Relaxed);
    }

    fn remove(&self, replies: usize, bytes: usize) {
        self.0.requests.fetch_sub(replies, Ordering::Relaxed);
        self.0.bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.0.fewer.notify_one();
    }

    /// Whether the answers on their way are so long that no more should be read from the store.
    pub(crate) fn is_long(&self) -> bool {
        self.0.bytes.load(Ordering::Relaxed) >= UNREAD_BYTES_MAX
    }

    /// Waits until the client may be read from.
    pub(crate) async fn room(&self) {
        while self.0.requests.load(Ordering::Relaxed) >= UNREAD_MAX || self.is_long() {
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
    unread: Unread,
}

impl Answers {
    /// As [`Self::next`], after other shards that are about to answer have done so: they share a system call.
    pub(crate) async fn next_batched(&mut self) -> Option<ServerFrame> {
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
        let Batch {
            mut replies,
            mut bytes,
        } = match self.kept.take() {
            Some(kept) => kept,
            None => self.queue.recv().await?,
        };
        for _ in 1..FRAME_BATCHES_MAX {
            let Ok(batch) = self.queue.try_recv() else { break };
            if bytes + batch.bytes > FRAME_BYTES_MAX {
                self.kept = Some(batch);
                break;
            }
            bytes += batch.bytes;
            replies.extend(batch.replies);
        }
        self.unread.remove(replies.len(), bytes);
        tracing::trace!(target: "godwit::steps", count = replies.len() as u64, "replies sent");
        Some(ServerFrame {
            replies,
            ..ServerFrame::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn replies(ids: std::ops::Range<u64>) -> Vec<Reply> {
        ids.map(|id| Reply {
            id,
            ..Reply::default()
        })
        .collect()
    }

    #[tokio::test]
    async fn what_is_ready_travels_together() {
        let (sender, mut answers) = Replies::channel();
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
        let (sender, mut answers) = Replies::channel();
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
        let (sender, mut answers) = Replies::channel();
        sender.unread().add(60);
        sender.send((0..20).map(long).collect());
        (20..60).for_each(|id| sender.send(vec![long(id)]));
        assert!(
            sender.unread().room().now_or_never().is_none(),
            "too much is unread"
        );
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
        assert!(sender.unread().room().now_or_never().is_some());
    }
}
