//! The task that moves the batches of an SDK watch into a response stream, for every kind of watch.
//!
//! A batch is queued only if it has room in the call's window. Otherwise the relay ends the SDK's watch, waits for room,
//! and opens it again after the last batch that was sent. So a backlog stays in the shards, and a relay that waits holds
//! no memory.

use std::future::ready;

use godwit_budget::{Account, Slot, Stage, Window};
use godwit_http::grpc::Messages;
use prost::Message;

use crate::error::CallError;
use crate::outbox::Outbox;

/// One kind of watch, and its position.
pub(crate) trait Source: Send + 'static {
    type Watch: Send + 'static;
    type Batch: Send;

    /// Opens a watch after the last batch that was sent.
    fn open(&mut self) -> impl Future<Output = Result<Self::Watch, CallError>> + Send;

    /// The memory that opening takes, if it reads the first batch.
    fn opening_bytes(&mut self) -> impl Future<Output = Result<Option<usize>, CallError>> + Send {
        ready(Ok(None))
    }

    fn next(
        &mut self,
        watch: &mut Self::Watch,
    ) -> impl Future<Output = Result<Next<Self::Batch>, CallError>> + Send;

    fn send(&mut self, batch: Self::Batch, room: Slot, outbox: &Outbox) -> impl Future<Output = ()> + Send;
}

/// What a watch has to tell. A batch comes with about its size, encoded.
pub(crate) enum Next<B> {
    Changes(B, usize),
    /// Any later batch replaces it, so it is dropped for lack of room.
    Progress(B, usize),
    /// The watch has to be opened again.
    Lapse,
}

pub(crate) struct Relay {
    window: Window,
    outbox: Outbox,
}

impl Relay {
    /// Also returns the response stream, for which it queues up to `bytes_max`.
    pub(crate) fn new(account: &Account, bytes_max: u64) -> (Self, Messages) {
        let (outbox, responses) = Outbox::new();
        let window = Window::new(account.clone(), Stage::Response, bytes_max);
        (Self { window, outbox }, responses)
    }

    /// Queues the first response, which has no events and needs no room.
    pub(crate) fn announce(&self, response: &impl Message) {
        self.outbox.push(response, None);
    }

    /// Waits for the room of a first batch.
    pub(crate) async fn reserve(&self, bytes: usize) -> Slot {
        self.window.reserve(bytes).await
    }

    /// Relays until the response stream is dropped, or ends it with an error. `room` is for the first changes.
    pub(crate) fn spawn<S: Source>(self, source: S, watch: S::Watch, room: Option<Slot>) {
        tokio::spawn(async move { self.outbox.fill(self.run(source, watch, room)).await });
    }

    async fn run<S: Source>(
        &self,
        mut source: S,
        mut watch: S::Watch,
        mut room: Option<Slot>,
    ) -> Result<!, CallError> {
        loop {
            let batch_bytes = self.forward(&mut source, watch, room).await?;
            self.window.drained().await;
            let bytes = source.opening_bytes().await?.unwrap_or(batch_bytes);
            room = Some(self.window.reserve(bytes).await);
            watch = source.open().await?;
        }
    }

    /// Sends batches until the watch lapses or one has no room. Returns the size of that one.
    async fn forward<S: Source>(
        &self,
        source: &mut S,
        mut watch: S::Watch,
        mut reserved: Option<Slot>,
    ) -> Result<usize, CallError> {
        loop {
            let (batch, room) = match source.next(&mut watch).await? {
                Next::Changes(batch, bytes) => {
                    match reserved.take().or_else(|| self.window.try_reserve(bytes)) {
                        Some(room) => (batch, room),
                        None => return Ok(bytes),
                    }
                }
                Next::Progress(batch, bytes) => match self.window.try_reserve(bytes) {
                    Some(room) => (batch, room),
                    None => continue,
                },
                Next::Lapse => return Ok(0),
            };
            source.send(batch, room, &self.outbox).await;
        }
    }
}
