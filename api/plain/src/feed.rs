//! The streams that resume from a token, and their `from_start`: a reset, the current pairs, and then the changes.
//!
//! The pairs come from the scan calls, which reserve their memory, and a page is read only when the stream has taken
//! the one before. Compaction at any point starts the copy again.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use godwit_budget::{Reservation, Stage};
use godwit_http::failure::Reason;
use godwit_http::grpc::Messages;
use prost::Message;
use tonic::{Request, Status};

use crate::backend::{Call, Proxy};
use crate::error::CallError;
use crate::heartbeat::Heartbeat;

/// The pairs in one response at most.
pub(crate) const PAGE_PAIRS: u32 = crate::outbox::RESPONSE_EVENTS_MAX as u32;
/// Keeps a copy that is compacted each time from spinning.
const RESTART_PAUSE: Duration = Duration::from_millis(100);

/// The request of such a stream.
pub(crate) trait Feed: Message + Default + Clone + 'static {
    fn wants_copy(&self) -> bool;

    fn has_position(&self) -> bool;

    fn heartbeat(&self) -> Heartbeat;

    /// The encoded response that tells the client to discard its copy.
    fn reset(opening: Opening) -> Vec<u8>;

    /// Reads current pairs. The default cursor is that of the first page.
    fn page(self, call: Call, cursor: Cursor) -> BoxFuture<'static, Result<Page, CallError>>;

    /// The same request from a cursor's position.
    fn at(self, position: Bytes) -> Self;

    /// The encoded changes. The first response has a token and no events.
    fn changes(
        self,
        call: Call,
        opening: Opening,
        bytes_max: u64,
    ) -> BoxFuture<'static, Result<Messages, CallError>>;
}

/// Whether a response is the first of its stream. Changes that begin later follow a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opening {
    First,
    Later,
}

#[derive(Default)]
pub(crate) struct Cursor {
    /// Where the changes that the first page lacks begin.
    pub(crate) position: Bytes,
    /// The start of the next page; empty after the last.
    pub(crate) next: Bytes,
}

impl Cursor {
    /// Copies `next`, since a slice would keep the frame of its page in memory.
    pub(crate) fn new(position: Bytes, next: &[u8]) -> Self {
        let next = Bytes::copy_from_slice(next);
        Self { position, next }
    }
}

pub(crate) struct Page {
    /// Encoded, with a PUT event for each pair.
    pub(crate) response: Vec<u8>,
    pub(crate) cursor: Cursor,
}

enum State {
    /// The first page has been read, so a refusal does not cost the client its copy.
    Begun(Opening, Page, Reservation),
    /// With its memory, if it has to wait for the stream.
    Read(Page, Option<Reservation>),
    Copying(Cursor),
    Following(Messages),
    Compacted,
}

impl State {
    fn begun(call: &Call, opening: Opening, page: Page) -> Self {
        let room = call.account.charge(Stage::Response, page.response.len());
        Self::Begun(opening, page, room)
    }
}

struct Copier<F> {
    feed: F,
    call: Call,
    bytes_max: u64,
}

/// The encoded responses, with heartbeats.
pub(crate) async fn open<F: Feed>(proxy: &Proxy, request: Request<F>) -> Result<Messages, Status> {
    let heartbeat = request.get_ref().heartbeat();
    Ok(heartbeat.fill(open_quiet(proxy, request).await?))
}

/// The same without heartbeats.
pub(crate) async fn open_quiet<F: Feed>(proxy: &Proxy, request: Request<F>) -> Result<Messages, Status> {
    let bytes_max = proxy.backend.watch_bytes_max;
    Box::pin(proxy.stream(request, move |call, feed| begin(call, feed, bytes_max))).await
}

async fn begin<F: Feed>(call: Call, feed: F, bytes_max: u64) -> Result<Messages, CallError> {
    if !feed.wants_copy() {
        return feed.changes(call, Opening::First, bytes_max).await;
    }
    let resumed = match feed.has_position() {
        true => Some(
            feed.clone()
                .changes(call.clone(), Opening::First, bytes_max)
                .await,
        ),
        false => None,
    };
    let state = match resumed {
        Some(Ok(changes)) => State::Following(changes),
        Some(Err(error)) if error.reason() != Reason::Compacted => return Err(error),
        _ => {
            let page = feed.clone().page(call.clone(), Cursor::default()).await?;
            State::begun(&call, Opening::First, page)
        }
    };
    // Its slices would keep the request's frame in memory.
    let feed = F::decode(feed.encode_to_vec().as_slice()).unwrap_or(feed);
    let copier = Copier {
        feed,
        call,
        bytes_max,
    };
    let responses = stream::try_unfold((copier, state), |(copier, state)| async move {
        let (response, state) = copier.next(state).await?;
        Ok::<_, Status>(Some((response, (copier, state))))
    });
    Ok(responses.boxed())
}

impl<F: Feed> Copier<F> {
    async fn next(&self, mut state: State) -> Result<(Bytes, State), Status> {
        loop {
            state = match self.step(state).await {
                Ok((Some(response), state)) => return Ok((response, state)),
                Ok((None, state)) => state,
                Err(status) if Reason::Compacted.explains(&status) => State::Compacted,
                Err(status) => return Err(status),
            };
        }
    }

    async fn step(&self, state: State) -> Result<(Option<Bytes>, State), Status> {
        Ok(match state {
            State::Begun(opening, page, room) => {
                (Some(F::reset(opening).into()), State::Read(page, Some(room)))
            }
            State::Read(Page { response, cursor }, _room) => (
                (!response.is_empty()).then(|| Bytes::from(response)),
                State::Copying(cursor),
            ),
            State::Copying(cursor) if cursor.next.is_empty() => {
                let feed = self.feed.clone().at(cursor.position);
                let changes = feed
                    .changes(self.call.renewed(), Opening::Later, self.bytes_max)
                    .await;
                (
                    None,
                    State::Following(changes.map_err(CallError::into_stream_status)?),
                )
            }
            State::Copying(cursor) => (None, State::Read(self.page(cursor).await?, None)),
            State::Following(mut changes) => {
                let response = changes.next().await;
                let response = response.ok_or_else(|| Status::unavailable("the host is stopping"))??;
                (Some(response), State::Following(changes))
            }
            State::Compacted => {
                tokio::time::sleep(RESTART_PAUSE).await;
                (
                    None,
                    State::begun(&self.call, Opening::Later, self.page(Cursor::default()).await?),
                )
            }
        })
    }

    async fn page(&self, cursor: Cursor) -> Result<Page, Status> {
        let page = self.feed.clone().page(self.call.renewed(), cursor).await;
        page.map_err(CallError::into_stream_status)
    }
}
